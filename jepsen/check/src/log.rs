//! A stream has one value at each offset and each value at one offset. A read has no gaps, and a final replay has all
//! that was confirmed or read before it.

use std::collections::{BTreeMap, BTreeSet};

use crate::outcome::CheckResult;
use crate::record::{Kind, Record};

fn entries(record: &Record) -> Vec<(u64, &str)> {
    let pairs = record.value["entries"].as_array().into_iter().flatten();
    pairs.filter_map(|pair| pair[0].as_u64().zip(pair[1].as_str())).collect()
}

/// Judges the records `enqueue`, `poll` and `replay`.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut sent = BTreeSet::<&str>::new();
    let mut owed = BTreeSet::<&str>::new();
    let mut lost = BTreeSet::<&str>::new();
    let mut values = BTreeMap::new();
    let mut offsets = BTreeMap::new();
    for record in records {
        let read = entries(record);
        for &(offset, value) in &read {
            let known = (*offsets.entry(value).or_insert(offset), *values.entry(offset).or_insert(value));
            if known != (offset, value) {
                outcome.wrong(
                    format!("{value} is at {offset}, which had {}; it was at {}", known.1, known.0),
                    record.index,
                );
            } else if !sent.contains(value) {
                outcome.wrong(format!("{value} at {offset} was never published"), record.index);
            }
        }
        for pair in read.windows(2).filter(|pair| pair[0].0 + 1 != pair[1].0) {
            outcome.wrong(format!("offset {} follows {}", pair[1].0, pair[0].0), record.index);
        }
        let read: BTreeSet<&str> = read.into_iter().map(|(_, value)| value).collect();
        match (record.f.as_str(), record.kind) {
            ("enqueue", Kind::Invoke) => sent.extend(record.value["value"].as_str()),
            ("enqueue", Kind::Ok) => owed.extend(record.value["value"].as_str()),
            ("poll", _) => owed.extend(read),
            ("replay", Kind::Ok) => {
                outcome.add("replays", 1);
                for value in owed.difference(&read) {
                    lost.insert(*value);
                    outcome.wrong(format!("{value} is lost"), record.index);
                }
            }
            ("replay", _) => outcome.unsure("a final replay failed"),
            _ => {}
        }
    }
    outcome.tell("lost", lost.len());
    outcome.add("offsets", values.len() as u64);
    if owed.is_empty() || outcome.count("replays") == 0 {
        outcome.unsure("nothing was confirmed and replayed");
    }
    outcome
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::Validity;
    use crate::record::Actor;

    fn verdict_for(polled: Value, replayed: Value) -> Validity {
        let record = |kind, f, value| Record::new(Actor::Process(1), kind, f, value);
        let history = [
            record(Kind::Invoke, "enqueue", json!({"value": "a"})),
            record(Kind::Ok, "enqueue", json!({"value": "a"})),
            record(Kind::Invoke, "enqueue", json!({"value": "b"})),
            record(Kind::Ok, "poll", json!({"entries": polled})),
            record(Kind::Ok, "replay", json!({"entries": replayed})),
        ];
        check(&history.each_ref()).valid
    }

    #[test]
    fn divergence_loss_duplicates_gaps_and_inventions_are_found() {
        assert_eq!(verdict_for(json!([[1, "b"]]), json!([[0, "a"], [1, "b"]])), Validity::Valid);
        assert_eq!(verdict_for(json!([[0, "b"]]), json!([[0, "a"], [1, "b"]])), Validity::Invalid);
        assert_eq!(verdict_for(json!([[1, "b"]]), json!([[0, "a"]])), Validity::Invalid);
        assert_eq!(verdict_for(json!([]), json!([[0, "b"]])), Validity::Invalid);
        for second in [json!([1, "a"]), json!([2, "b"]), json!([1, "c"])] {
            assert_eq!(verdict_for(json!([]), json!([[0, "a"], second])), Validity::Invalid);
        }
    }
}
