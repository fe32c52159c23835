//! Redeliveries with a reason, and without one.

use serde_json::{Value as Json, json};

use super::recorded::{refs, told_by};
use crate::conditions::Conditions;
use crate::faults::Faults;
use crate::outcome::Validity;
use crate::record::Kind;
use crate::repeats;

/// What the consumer on a node does with the only message.
fn on(node: u64, f: &'static str, acquired: u64) -> (u64, Kind, &'static str, Json) {
    (node, Kind::Ok, f, json!({"queue": 0, "value": "1-1", "consumer": node, "acquired": acquired}))
}

#[test]
fn a_message_is_taken_only_from_a_consumer_that_gave_it_up_or_whose_node_was_hit() {
    let verdict = |between: Vec<(u64, Kind, &'static str, Json)>| {
        let history = told_by(&[vec![on(0, "dequeue", 0)], between, vec![on(1, "dequeue", 1)]].concat());
        repeats::check(&refs(&history), 3, &Conditions::of(3, &history, &Faults::of(&history))).valid
    };
    let kill = |node: usize| (99, Kind::Info, "kill-start", json!({"id": "kill-1", "targets": [node]}));

    for reason in [on(0, "nack", 0), on(0, "end", 0), kill(0)] {
        assert_eq!(verdict(vec![reason]), Validity::Valid);
    }
    for no_reason in [vec![], vec![on(0, "ack", 0)], vec![on(2, "end", 0)], vec![kill(2)]] {
        assert_eq!(verdict(no_reason), Validity::Invalid);
    }
}
