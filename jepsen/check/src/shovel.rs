//! Every confirmed message is delivered by the shovel's destination, at least once.

use std::collections::BTreeMap;

use super::outcome::CheckResult;
use super::spans::{number, text};
use super::undrained::Undrained;
use crate::record::{Kind, Record};

/// Checks a history in which clients publish to queue 0, and a shovel moves its messages to queue 1.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut deliveries = BTreeMap::<&str, u64>::new();
    let mut confirmed = Vec::new();
    for record in records.iter().filter(|record| record.is_client()) {
        let value = text(&record.value, "value");
        match (record.f.as_str(), record.kind) {
            ("enqueue", Kind::Invoke) => _ = deliveries.entry(value).or_default(),
            ("enqueue", Kind::Ok) => confirmed.push((value, record.index)),
            ("dequeue", Kind::Ok) if number(&record.value, "queue") == Some(1) => match deliveries.get_mut(value) {
                Some(count) => *count += 1,
                None => outcome.wrong(format!("message {value} is delivered and was never published"), record.index),
            },
            _ => {}
        }
    }
    if confirmed.is_empty() {
        outcome.unsure("no publish was confirmed");
    }
    if let Some(undrained) = Undrained::of(records) {
        let missing = confirmed.iter().filter(|(value, _)| deliveries.get(value) == Some(&0));
        undrained.report(missing.count() as u64, &mut outcome);
        return outcome;
    }

    for (value, index) in confirmed {
        let count = deliveries.get(value).copied().unwrap_or(0);
        outcome.add("oks", 1);
        outcome.add("duplicated", u64::from(count > 1));
        outcome.add("lost", u64::from(count == 0));
        if count == 0 {
            outcome.wrong(format!("message {value} did not reach the destination"), index);
        }
    }
    outcome
}
