//! The online migration: in the end every node uses the Raft store, says so, and has what the legacy store held.

use serde_json::json;

use crate::outcome::CheckResult;
use crate::record::Record;
use crate::spans::spans;

/// Objects in the legacy store before the first attempt.
pub const PRELOADED: usize = 2000;

/// Checks the final `store` read of each node.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    outcome.tell("failed-attempts", spans(records, &["enable"]).iter().filter(|call| !call.is_ok()).count());
    let reads = spans(records, &["store"]);
    if reads.is_empty() || reads.iter().any(|read| !read.is_ok()) {
        outcome.unsure("not every node reported its store");
    }
    let expected = json!({"store": "raft", "flag": "enabled", "objects": PRELOADED});
    for read in reads.iter().filter(|read| read.is_ok()).map(|read| read.last()) {
        if read.value != expected {
            outcome.wrong(format!("a node ended with {} instead of {expected}", read.value), read.index);
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Validity;

    fn verdict_for(store: &str, flag: &str, objects: usize) -> Validity {
        let value = json!({"store": store, "flag": flag, "objects": objects});
        let record = |index: u64, kind: &str| -> Record {
            let fields =
                json!({"index": index, "time": index, "type": kind, "process": 0, "f": "store", "value": value});
            serde_json::from_value(fields).unwrap()
        };
        check(&[&record(0, "invoke"), &record(1, "ok")]).valid
    }

    #[test]
    fn a_node_that_stayed_behind_or_lost_an_object_is_found() {
        assert_eq!(verdict_for("raft", "enabled", PRELOADED), Validity::Valid);
        assert_eq!(verdict_for("legacy", "enabled", PRELOADED), Validity::Invalid);
        assert_eq!(verdict_for("raft", "disabled", PRELOADED), Validity::Invalid);
        assert_eq!(verdict_for("raft", "enabled", PRELOADED - 1), Validity::Invalid);
        assert_eq!(check(&[]).valid, Validity::Unknown);
    }
}
