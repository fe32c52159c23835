//! Changes of a history that break a line of the guarantees about time, repeats or dead letters.

use serde_json::json;

use super::book::renumber;
use super::mutations::{insert, nth};
use crate::check::neighbours::ROUND_TRIP;
use crate::history::{Actor, Kind, Record};

const SECOND_NS: u64 = 1_000_000_000;

/// A request with this word is answered after 7 s, during a pause of a node that is not its own.
pub(super) fn hold_up(all: &mut Vec<Record>, number: usize, word: &str) -> bool {
    let Some(at) =
        nth(all, number, |record| record.f == word && record.kind == Kind::Ok && is_before_healing(all, record))
    else {
        return false;
    };
    let other = (all[at].node.unwrap_or(0) + 1) % 3;
    let fault = |f, time| {
        let value = json!({"id": "pause-1", "targets": [other], "effective": true});
        Record { time, ..Record::new(Actor::Nemesis, Kind::Info, f, value) }
    };

    all[at..].iter_mut().for_each(|record| record.time += 7 * SECOND_NS);
    all.insert(at + 1, fault("pause-stop", all[at].time));
    insert(all, at, fault("pause-start", all[at - 1].time))
}

fn is_before_healing(all: &[Record], record: &Record) -> bool {
    all.iter().any(|other| other.value["phase"] == "heal" && other.time > record.time + SECOND_NS / 2)
}

/// A bystander's connection is closed, though nothing is wrong with its node.
pub(super) fn turn_away(all: &mut [Record]) -> bool {
    let mut served = all.iter_mut().filter(|record| record.f == ROUND_TRIP && record.kind == Kind::Ok);
    let Some(record) = served.nth(4) else { return false };
    record.kind = Kind::Fail;
    true
}

/// A message goes to a second consumer while the first one, which stays, still holds it.
pub(super) fn take_back(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = nth(all, number, |record| record.f == "dequeue" && record.value["acquired"] == 0) else {
        return false;
    };
    all[at].value["consumer"] = json!(997);
    let mut again = all[at].clone();
    again.value["consumer"] = json!(998);
    again.value["redelivered"] = json!(true);
    again.value["acquired"] = json!(1);
    insert(all, at + 1, again)
}

/// A dead letter arrives once more, as a message of its own.
pub(super) fn copy_dead_letter(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = nth(all, number, |record| record.value["deaths"].is_array()) else { return false };
    let copy = all[at].clone();
    insert(all, at + 2, copy)
}

/// A dead letter's consumer never acknowledges it, and yet its queue is empty in the end.
pub(super) fn abandon_dead_letter(all: &mut Vec<Record>, number: usize) -> bool {
    remove(all, number, |record| record.f == "ack" && record.value["queue"] == 1)
}

/// Takes one such record out.
pub(super) fn remove(all: &mut Vec<Record>, number: usize, is_it: impl Fn(&Record) -> bool) -> bool {
    let Some(at) = nth(all, number, is_it) else { return false };
    all.remove(at);
    renumber(all);
    true
}

/// Has one such record twice.
pub(super) fn repeat(all: &mut Vec<Record>, number: usize, is_it: impl Fn(&Record) -> bool) -> bool {
    let Some(at) = nth(all, number, is_it) else { return false };
    let copy = all[at].clone();
    insert(all, at + 1, copy)
}

/// A stream's last message is missing from a final replay.
pub(super) fn truncate_replay(all: &mut [Record]) -> bool {
    let replay = all.iter_mut().find(|record| record.f == "replay");
    replay.and_then(|record| record.value["entries"].as_array_mut()?.pop()).is_some()
}
