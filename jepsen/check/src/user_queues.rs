//! The queues of the user's definitions: which would not outlast the loss of a node, and what the loaded ones lost.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::availability::{self, Queues};
use crate::conditions::Conditions;
use crate::faults::Faults;
use crate::outcome::CheckResult;
use crate::record::{Kind, Record};
use crate::spans::{number, text};

/// The workload that the records of the load name.
pub const WORKLOAD: &str = "definitions";
/// The record whose value lists every [`UserQueue`].
pub const LISTING: &str = "user-queues";

/// A queue of the user's, as the test cluster has it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserQueue {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// `classic`, `quorum` or `stream`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it was declared durable.
    pub durable: bool,
    /// Whether its last consumer's end deletes it.
    pub auto_delete: bool,
    /// How many nodes of the test cluster have it.
    pub replicas: usize,
    /// How many nodes its policy names for its mirrors. Those are nodes of the real cluster, which the test lacks.
    pub named_replicas: Option<usize>,
    /// Whether it is a classic queue without mirrors, and so has no Raft log.
    pub is_plain_classic: bool,
    /// Whether the nodes sync classic queues before they confirm, as they do unless the configuration turns that off.
    pub syncs_classic: bool,
    /// What its owner lets it remove.
    pub limits: Limits,
    /// The number under which the history has the load on it, if it was loaded.
    pub load: Option<u64>,
    /// Whether it or a queue with the same arguments and policies was loaded.
    pub is_covered: bool,
}

/// The rules by which a queue may remove or refuse messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// The age at which a message may go, alone or with its queue, in ms.
    pub age_ms: Option<u64>,
    /// Whether the queue is deleted when nobody uses it.
    pub expires: bool,
    /// The fewest of the load's messages that may fill it.
    pub length: Option<u64>,
    /// Whether it refuses publishes when it is full, instead of dropping its oldest messages.
    pub refuses: bool,
    /// How often a message may be returned.
    pub deliveries: Option<u64>,
    /// Whether a returned message waits before it is delivered again.
    pub delays_retries: bool,
}

impl UserQueue {
    /// Why it would not outlast the loss of a node, if it would not.
    pub fn risk(&self) -> Option<&'static str> {
        match self.named_replicas.unwrap_or(self.replicas) {
            0 | 1 if self.is_plain_classic && !self.durable => {
                Some("is transient and on one node: even a restart of that node loses its messages")
            }
            0 | 1 => Some("is on one node: it is unavailable while that node is down, and lost with its disk"),
            2 => Some("has two replicas and needs both: it is unavailable while either node is down"),
            _ => None,
        }
    }

    /// Whether a fault of this run may have cost it confirmed messages, within the guarantees.
    fn may_lose(&self, faults: &Faults) -> bool {
        let happened =
            |names: &[&str]| faults.all.iter().any(|fault| names.iter().any(|name| fault.nemesis.starts_with(name)));
        let lost_its_disk = self.replicas < 3 && (happened(&["wipe"]) || !faults.departures.is_empty());
        let lost_its_tail = self.is_plain_classic && !self.syncs_classic && happened(&["power-loss", "disk-"]);
        let was_deleted = self.is_plain_classic && !self.durable && !faults.all.is_empty();
        lost_its_disk || lost_its_tail || was_deleted
    }
}

/// The user's queues, if the history has any.
pub fn listed(history: &[Record]) -> Option<Vec<UserQueue>> {
    let listing = history.iter().find(|record| record.f == LISTING && !record.is_client())?;
    Vec::deserialize(&listing.value).ok()
}

/// The name of the count of a loaded queue's lost messages.
pub fn lost_count(load: u64) -> String {
    format!("lost-in-queue-{load}")
}

/// The name of the count of a loaded queue's missing messages that its limits or a failed drain may explain.
pub fn unjudged_count(load: u64) -> String {
    format!("unjudged-in-queue-{load}")
}

/// Every confirmed message is delivered unless a rule of its queue may have removed it, and a replicated queue delivers
/// no second copy. What an unreplicated queue loses within the guarantees is counted, and is no violation.
pub fn check(queues: &[UserQueue], records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    for queue in queues {
        let Some(load) = queue.load else { continue };
        let own = of_queue(records, load);
        let delivered = deliveries(queue, &own, &mut outcome);
        let removals = Removals::of(&queue.limits, &own, records);
        if removals.is_none() {
            outcome.unsure(format!("{} could not be drained", title(queue)));
        }

        let mut asked = BTreeMap::new();
        for &record in own.iter().filter(|record| record.f == "enqueue") {
            let value = text(&record.value, "value");
            let publish: &Record = asked.entry(value).or_insert(record);
            outcome.add("oks", u64::from(record.kind == Kind::Ok));
            if record.kind != Kind::Ok || delivered.contains(value) {
                continue;
            }

            if removals.as_ref().is_none_or(|removals| removals.may_include(publish)) {
                outcome.add(&unjudged_count(load), 1);
                continue;
            }

            outcome.add("lost", 1);
            outcome.add(&lost_count(load), 1);
            if !queue.may_lose(faults) {
                outcome.wrong(format!("{}: message {value} is lost", title(queue)), publish.index);
            }
        }
    }
    if outcome.count("oks") == 0 {
        outcome.unsure("none of the imported queues confirmed a publish");
    }
    outcome
}

/// Tells which of a queue's missing messages its limits may have removed.
struct Removals<'a> {
    limits: &'a Limits,
    /// The publishes that count for its length, by their records' indexes.
    arrivals: Vec<u64>,
    /// A dead letter can arrive long after its publish.
    gets_dead_letters: bool,
    /// The ends of its consumers, by their records' indexes.
    ends: Vec<u64>,
    /// The index of a publish and its delivery, for as long as the queue kept its order.
    in_order: Vec<(u64, &'a Record)>,
    drained: &'a Record,
}

impl<'a> Removals<'a> {
    /// `None` if the queue was not drained. `all` has the records of the other queues too.
    fn of(limits: &'a Limits, own: &[&'a Record], all: &[&'a Record]) -> Option<Self> {
        let drained = own.iter().find(|record| record.f == "drain" && record.kind == Kind::Ok)?;
        let ends: Vec<u64> = own.iter().filter(|record| record.f == "end").map(|record| record.index).collect();

        // Messages of other queues count for the length of one that gets dead letters.
        let is_publish = |record: &&&Record| record.f == "enqueue" && record.kind == Kind::Invoke;
        let gets_dead_letters = own.iter().any(|record| !record.value["deaths"].is_null());
        let sources = if gets_dead_letters { all } else { own };
        let arrivals = sources.iter().filter(is_publish).map(|record| record.index).collect();

        // Later messages can pass one that waits for a retry, or that went to a consumer whose client has given up.
        let is_in_order =
            |record: &&&Record| !limits.delays_retries && ends.first().is_none_or(|end| record.index < *end);
        let published: BTreeMap<&str, u64> =
            own.iter().filter(is_publish).map(|record| (text(&record.value, "value"), record.index)).collect();
        let in_order = own
            .iter()
            .take_while(is_in_order)
            .filter(|record| record.f == "dequeue" && record.value["deaths"].is_null())
            .filter_map(|&record| Some((*published.get(text(&record.value, "value"))?, record)))
            .collect();
        Some(Removals { limits, arrivals, gets_dead_letters, ends, in_order, drained })
    }

    /// A message had gone by the time a later one was delivered, so only what happened until then can excuse it.
    fn may_include(&self, publish: &Record) -> bool {
        let passed = self.in_order.iter().find(|(published, _)| *published > publish.index);
        let gone = passed.map_or(self.drained, |(_, delivery)| delivery);
        let is_behind = |index: &&u64| **index < gone.index && (**index > publish.index || self.gets_dead_letters);
        let later = self.arrivals.iter().filter(is_behind).count() as u64;
        let returns = self.ends.iter().filter(|end| **end > publish.index).count() as u64;

        let limits = self.limits;
        limits.age_ms.is_some_and(|ms| (gone.time - publish.time) / 1_000_000 >= ms)
            || limits.length.is_some_and(|length| !limits.refuses && later >= length)
            || limits.deliveries.is_some_and(|limit| returns > limit)
    }
}

/// The messages that a queue delivered. Reports second copies on the way.
fn deliveries<'a>(queue: &UserQueue, own: &[&'a Record], outcome: &mut CheckResult) -> BTreeSet<&'a str> {
    let mut delivered = BTreeSet::new();
    let mut unmarked = BTreeSet::new();
    for record in own.iter().filter(|record| record.f == "dequeue") {
        let value = text(&record.value, "value");
        delivered.insert(value);

        // A retry loop brings a message back as a dead letter, and a stream is read again after a failure.
        let is_first = record.value["redelivered"] == false && record.value["deaths"].is_null();
        if is_first && !unmarked.insert(value) && !queue.is_plain_classic && queue.kind != "stream" {
            outcome.wrong(format!("{}: message {value} comes for the first time again", title(queue)), record.index);
        }
    }
    delivered
}

/// Each loaded queue that is meant to outlast a node confirms again within the time of a failover.
pub fn failovers(queues: &[UserQueue], records: &[&Record], conditions: &Conditions, faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    for queue in queues {
        // A full queue refuses publishes, and one that has expired is gone until its publisher declares it again.
        let may_be_away = queue.limits.refuses || queue.limits.expires;
        let Some(load) = queue.load.filter(|_| queue.replicas >= 3 && !may_be_away) else { continue };
        let judged = Queues { replicas: queue.replicas, may_refuse: false };
        let found = availability::failovers(&of_queue(records, load), judged, conditions, faults);

        outcome.add("queues", 1);
        for example in found.examples {
            outcome.wrong(example.what.replacen(&format!("queue {load}"), &title(queue), 1), example.at);
        }
    }
    outcome
}

fn of_queue<'a>(records: &[&'a Record], load: u64) -> Vec<&'a Record> {
    records.iter().filter(|record| number(&record.value, "queue") == Some(load)).copied().collect()
}

/// A queue's name for a sentence. Control characters are escaped, since the sentence may reach a terminal.
pub fn title(queue: &UserQueue) -> String {
    format!("queue {:?} in {:?}", queue.name, queue.vhost)
}
