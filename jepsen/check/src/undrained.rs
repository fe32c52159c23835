//! A final drain that gave up. Its queues may still hold the messages that are missing, so those are not called lost.

use crate::outcome::CheckResult;
use crate::record::Record;

/// The word of a workload's record that its drain gave up, and the name of the count by which a checker says so.
///
/// The record's error is the reason. Its value says whether the host `stalled` for so long that the drain did not have
/// its time, and how many messages each queue still `held`, as far as that is known.
pub const UNDRAINED: &str = "undrained";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Undrained<'a>(&'a Record);

impl<'a> Undrained<'a> {
    pub fn of(records: &[&'a Record]) -> Option<Self> {
        records.iter().copied().rfind(|record| record.f == UNDRAINED).map(Undrained)
    }

    /// The most messages that a queue can still hold.
    pub fn most_held(self, queue: u64) -> u64 {
        self.0.value["held"][queue as usize].as_u64().unwrap_or(u64::MAX)
    }

    /// Reports that losses are unknown. Unless the host stalled, the cluster owed the `missing` messages by now.
    pub fn report(self, missing: u64, outcome: &mut CheckResult) {
        let why = self.0.error.as_deref().unwrap_or_default();
        outcome.tell(UNDRAINED, 1);
        outcome.add("undelivered", missing);
        outcome.unsure(format!("the final drain did not finish, so losses are unknown ({why})"));
        if missing > 0 && self.0.value["stalled"] != true {
            outcome.wrong(format!("the final drain did not get {missing} confirmed messages ({why})"), self.0.index);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::dead_letter::{self, Strategy};
    use crate::record::{Actor, Kind};
    use crate::{Faults, Validity, queue_records, shovel};

    /// The verdict and the losses of each checker, for three confirmed messages that never came.
    fn verdicts(drain: Value) -> [(Validity, u64); 3] {
        let mut history = Vec::new();
        for value in ["1-1", "1-2", "1-3"] {
            for kind in [Kind::Invoke, Kind::Ok] {
                history.push(Record::new(Actor::Process(1), kind, "enqueue", json!({"queue": 0, "value": value})));
            }
        }
        history.push(Record::new(Actor::Process(2), Kind::Info, UNDRAINED, drain));

        let records: Vec<&Record> = history.iter().collect();
        let outcomes = [
            queue_records::total_queue(&records, &Faults::of(&history)),
            dead_letter::check(&records, Strategy::ExactlyOnce),
            shovel::check(&records),
        ];
        outcomes.map(|outcome| (outcome.valid, outcome.count("lost")))
    }

    #[test]
    fn a_drain_that_stalls_cut_short_proves_no_loss() {
        assert_eq!(verdicts(json!({"stalled": true, "held": [3]})), [(Validity::Unknown, 0); 3]);
        assert_eq!(verdicts(json!({"stalled": true})), [(Validity::Unknown, 0); 3]);
    }

    #[test]
    fn a_queue_that_withholds_messages_on_a_calm_host_fails() {
        assert_eq!(verdicts(json!({"stalled": false, "held": [3]})), [(Validity::Invalid, 0); 3]);
    }

    #[test]
    fn no_stall_excuses_more_missing_messages_than_their_queue_holds() {
        assert_eq!(verdicts(json!({"stalled": true, "held": [1]}))[0], (Validity::Invalid, 2));
        assert_eq!(verdicts(json!({"stalled": true, "held": [0]}))[0], (Validity::Invalid, 3));
    }
}
