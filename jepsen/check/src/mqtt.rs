//! MQTT delivery to one subscriber or group: no acknowledged message is lost, none with QoS 2 is repeated, and none is
//! invented.

use std::collections::BTreeSet;

use crate::outcome::CheckResult;
use crate::record::Record;

/// Checks the records `publish`, `acknowledged` and `receive`, whose values have `message` and `qos`, and `drained`.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let all = |f: &'static str| {
        records.iter().filter(move |record| record.f == f).map(|record| (record.value["message"].to_string(), record))
    };
    let published: BTreeSet<String> = all("publish").map(|(message, _)| message).collect();
    let mut received = BTreeSet::new();
    for (message, record) in all("receive") {
        match (published.contains(&message), received.insert(message.clone())) {
            (false, _) => outcome.wrong(format!("{message} was never published"), record.index),
            (true, false) if record.value["qos"] == 2 => {
                outcome.wrong(format!("{message} was repeated with QoS 2"), record.index)
            }
            (true, false) => outcome.add("repeated-with-qos-1", 1),
            (true, true) => outcome.add("received", 1),
        }
    }
    if all("drained").next().is_none() || all("acknowledged").next().is_none() {
        outcome.unsure("nothing was acknowledged, or the session was not drained");
        return outcome;
    }
    for (message, record) in all("acknowledged").filter(|(message, _)| !received.contains(message)) {
        outcome.add("lost", 1);
        outcome.wrong(format!("{message} was acknowledged and lost"), record.index);
    }
    outcome
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::outcome::Validity;
    use crate::record::{Actor, Kind};

    #[test]
    fn a_loss_is_invalid_and_a_repeat_is_with_qos_2() {
        for (qos, receipts, valid) in [(1, 0, false), (1, 2, true), (2, 1, true), (2, 2, false)] {
            let steps = ["publish", "acknowledged", "drained"].into_iter().chain(vec!["receive"; receipts]);
            let records: Vec<_> =
                steps.map(|f| Record::new(Actor::Nemesis, Kind::Ok, f, json!({"message": "m", "qos": qos}))).collect();
            let expected = if valid { Validity::Valid } else { Validity::Invalid };
            assert_eq!(check(&records.iter().collect::<Vec<_>>()).valid, expected, "QoS {qos}, {receipts} receipts");
        }
    }
}
