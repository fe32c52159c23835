//! Whether a workload did what it is for. A run in which it did not is inconclusive, however clean its history is.

use crate::check::faults::Faults;
use crate::check::outcome::CheckResult;
use crate::history::{Kind, Record};

/// `maxlen` cannot occur: at-least-once dead-lettering needs a source that refuses publishes at its limit.
const DEATH_REASONS: [&str; 3] = ["rejected", "expired", "delivery_limit"];

/// A dead letter of each reason was delivered.
pub(crate) fn death_reasons(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    for reason in DEATH_REASONS {
        let deaths = records.iter().filter_map(|record| record.value["deaths"].as_array()).flatten();
        let count = deaths.filter(|death| death["reason"] == reason).count();
        outcome.tell(reason, count);
        if count == 0 {
            outcome.unsure(format!("no dead letter had the reason {reason}"));
        }
    }
    outcome
}

/// A member change succeeded. The one that the workload always makes on the healed cluster does not count.
pub(crate) fn member_changes(records: &[&Record], faults: &Faults) -> CheckResult {
    let healed = faults.phase("heal").unwrap_or(u64::MAX);
    let changes = records.iter().filter(|record| record.f == "member" && record.kind == Kind::Ok);
    let count = changes.filter(|record| record.time < healed).count();

    let mut outcome = CheckResult::new();
    outcome.tell("changes", count);
    if count == 0 {
        outcome.unsure("no member change succeeded while clients worked");
    }
    outcome
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::outcome::Validity;
    use crate::history::Actor;

    #[test]
    fn a_run_that_lacks_any_death_reason_is_inconclusive() {
        let dead =
            |reason| Record::new(Actor::Process(1), Kind::Ok, "dequeue", json!({"deaths": [{"reason": reason}]}));
        let [a, b, c] = &DEATH_REASONS.map(dead);
        assert_eq!(death_reasons(&[a, b, c]).valid, Validity::Valid);
        for two in [[a, b], [a, c], [b, c]] {
            assert_eq!(death_reasons(&two).valid, Validity::Unknown);
        }
    }

    #[test]
    fn only_a_member_change_that_succeeded_before_the_healing_counts() {
        let faults = Faults { phases: [("heal".to_owned(), 5)].into(), ..Faults::default() };
        let verdict = |kind, time| {
            let record = Record { time, ..Record::new(Actor::Process(1), kind, "member", json!({})) };
            member_changes(&[&record], &faults).valid
        };
        assert_eq!(verdict(Kind::Ok, 4), Validity::Valid);
        assert_eq!(verdict(Kind::Fail, 4), Validity::Unknown);
        assert_eq!(verdict(Kind::Ok, 6), Validity::Unknown);
    }
}
