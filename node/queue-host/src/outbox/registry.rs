//! What this node's workers last reported. Reading it wakes no queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_queues::outbox::OutboxKind;

/// An outbox that does not drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stalled {
    /// Its queue, which may be deleted.
    pub group: GroupId,
    /// Which of the queue's outboxes does not drain.
    pub kind: OutboxKind,
    /// The number of messages in the outbox.
    pub messages: u64,
    /// For how long some of them have not moved.
    pub duration: Duration,
    /// The queue that has taken nothing for that long; `None` if the messages have no route.
    pub target: Option<GroupId>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Status {
    pub group: GroupId,
    pub kind: OutboxKind,
    pub messages: u64,
    /// Since when the outbox has been stalled, and at which target. There is no target if its letters lack a route.
    pub stalled: Option<(Instant, Option<GroupId>)>,
    /// Stopping the node now could lose or repeat a message.
    pub is_busy: bool,
}

#[derive(Default)]
struct Workers {
    next_key: u64,
    all: BTreeMap<u64, Status>,
    /// The number of messages in the outboxes of all workers.
    messages: u64,
}

/// The workers of this node.
#[derive(Default)]
pub(crate) struct Registry(Arc<Mutex<Workers>>);

/// A worker's entry, until it is dropped.
pub(super) struct Registration {
    workers: Arc<Mutex<Workers>>,
    key: u64,
}

impl Registry {
    pub(super) fn register(&self, group: GroupId) -> Registration {
        let mut workers = self.0.lock();
        let key = workers.next_key;
        workers.next_key += 1;
        workers.all.insert(key, Status { group, kind: OutboxKind::Letters, messages: 0, stalled: None, is_busy: true });
        Registration { workers: Arc::clone(&self.0), key }
    }

    /// The messages in all outboxes.
    pub fn messages(&self) -> u64 {
        self.0.lock().messages
    }

    /// The queues whose outboxes have messages, and how many.
    pub fn backlogs(&self) -> Vec<(GroupId, u64)> {
        let mut backlogs = BTreeMap::<GroupId, u64>::new();
        for status in self.0.lock().all.values().filter(|status| status.messages > 0) {
            *backlogs.entry(status.group).or_default() += status.messages;
        }
        backlogs.into_iter().collect()
    }

    /// How many workers a stopping node should wait for.
    pub fn busy(&self) -> usize {
        self.0.lock().all.values().filter(|status| status.is_busy).count()
    }

    pub fn workers_of(&self, group: GroupId) -> usize {
        self.0.lock().all.values().filter(|status| status.group == group).count()
    }

    pub fn stalled(&self, min: Duration) -> Vec<Stalled> {
        let stalled = |status: &Status| {
            let (since, target) = status.stalled?;
            Some(Stalled {
                group: status.group,
                kind: status.kind,
                messages: status.messages,
                duration: since.elapsed(),
                target,
            })
        };
        self.0.lock().all.values().filter_map(stalled).filter(|stalled| stalled.duration >= min).collect()
    }
}

impl Registration {
    pub fn report(&self, status: Status) {
        let mut workers = self.workers.lock();
        let before = workers.all.insert(self.key, status).map_or(0, |before| before.messages);
        workers.messages = workers.messages - before + status.messages;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut workers = self.workers.lock();
        let before = workers.all.remove(&self.key).map_or(0, |before| before.messages);
        workers.messages -= before;
    }
}
