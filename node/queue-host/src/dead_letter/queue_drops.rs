//! Counts, for each queue, the messages that left it unconsumed and reached no other queue.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_cluster::clock::now_ms;
use warren_proto::ids::GroupId;

/// The drops of one queue for one reason.
#[derive(Debug, Clone, Copy, Default)]
pub struct DropCount {
    /// How many messages.
    pub messages: u64,
    /// The cluster time of the last drop, in ms.
    pub last_at_ms: u64,
}

impl DropCount {
    pub(crate) fn add(&mut self, messages: u64) {
        if messages > 0 {
            *self = DropCount { messages: self.messages + messages, last_at_ms: now_ms() };
        }
    }
}

/// The messages that this node has dropped from each queue, or on their way to it. Listings show the reasons by name.
#[derive(Default)]
pub struct QueueDrops(Mutex<FxHashMap<GroupId, BTreeMap<&'static str, DropCount>>>);

impl QueueDrops {
    /// Counts dropped messages for a queue.
    pub fn add(&self, queue: GroupId, reason: &'static str, messages: u64) {
        if messages > 0 {
            self.0.lock().entry(queue).or_default().entry(reason).or_default().add(messages);
        }
    }

    /// All drops, by queue and reason.
    pub fn list(&self) -> Vec<(GroupId, &'static str, DropCount)> {
        let queues = self.0.lock();
        queues.iter().flat_map(|(queue, drops)| drops.iter().map(move |(why, count)| (*queue, *why, *count))).collect()
    }

    /// Forgets the queues that no longer exist.
    pub fn retain(&self, exists: impl Fn(GroupId) -> bool) {
        self.0.lock().retain(|queue, _| exists(*queue));
    }
}
