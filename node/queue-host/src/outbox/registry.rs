//! What this node's workers last reported, and the way to reach them. Reading it wakes no queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_queues::outbox::OutboxKind;

use super::MissingRoute;

/// A request to discard the waiting letters. The reply is their number.
pub(super) type Discard = oneshot::Sender<u64>;

/// An outbox that does not drain.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// The route that the oldest message without one lacks.
    pub missing_route: Option<Arc<MissingRoute>>,
}

#[derive(Debug, Clone)]
pub(super) struct Status {
    pub group: GroupId,
    pub kind: OutboxKind,
    pub messages: u64,
    /// Since when the outbox has been stalled, and at which target. There is no target if its letters lack a route.
    pub stalled: Option<(Instant, Option<GroupId>)>,
    pub missing_route: Option<Arc<MissingRoute>>,
    /// Stopping the node now could lose or repeat a message.
    pub is_busy: bool,
}

#[derive(Default)]
struct Workers {
    next_key: u64,
    all: BTreeMap<u64, Status>,
    /// Has the same keys as `all`.
    discards: BTreeMap<u64, mpsc::Sender<Discard>>,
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
    /// The requests for the worker.
    pub discards: mpsc::Receiver<Discard>,
}

impl Registry {
    pub(super) fn register(&self, group: GroupId) -> Registration {
        let mut workers = self.0.lock();
        let key = workers.next_key;
        workers.next_key += 1;
        let kind = OutboxKind::Letters;
        workers.all.insert(key, Status { group, kind, messages: 0, stalled: None, missing_route: None, is_busy: true });
        let (sender, discards) = mpsc::channel(1);
        workers.discards.insert(key, sender);
        Registration { workers: Arc::clone(&self.0), key, discards }
    }

    /// Asks the worker for a queue's dead letters or held messages to discard those that wait. `None` if there is no
    /// such worker, or it has yet to take an earlier request.
    pub(super) fn discard(&self, group: GroupId) -> Option<oneshot::Receiver<u64>> {
        let workers = self.0.lock();
        // Take the newest worker, because an earlier one may still be ending.
        let (key, _) =
            workers.all.iter().rfind(|(_, status)| status.group == group && status.kind == OutboxKind::Letters)?;
        let (request, discarded) = oneshot::channel();
        workers.discards.get(key)?.try_send(request).ok()?;
        Some(discarded)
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
                missing_route: status.missing_route.clone(),
            })
        };
        self.0.lock().all.values().filter_map(stalled).filter(|stalled| stalled.duration >= min).collect()
    }
}

impl Registration {
    pub fn report(&self, status: Status) {
        let mut workers = self.workers.lock();
        let messages = status.messages;
        let before = workers.all.insert(self.key, status).map_or(0, |before| before.messages);
        workers.messages = workers.messages - before + messages;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut workers = self.workers.lock();
        let before = workers.all.remove(&self.key).map_or(0, |before| before.messages);
        workers.messages -= before;
        workers.discards.remove(&self.key);
    }
}
