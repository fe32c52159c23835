//! Counts, for each queue, the messages that left it unconsumed and reached no other queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_cluster::clock::now_ms;
use warren_cluster::metadata::Observer;
use warren_metastore::records::{Delta, Queue};
use warren_proto::ids::GroupId;
use warren_queues::outbox::SourceName;

use crate::queue_rpc::registry::Sessions;

/// The drops of one queue for one reason.
#[derive(Debug, Clone, Copy, Default)]
pub struct DropCount {
    /// How many messages.
    pub messages: u64,
    /// The cluster time of the last drop, in ms.
    pub last_at_ms: u64,
}

/// A queue as the history of drops describes it.
#[derive(Debug, Clone)]
pub struct DroppingQueue {
    /// The queue's virtual host.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub name: Arc<str>,
    /// Whether the queue belongs to one client, so that there may be any number of its kind.
    pub is_temporary: bool,
}

impl From<&Queue> for DroppingQueue {
    fn from(queue: &Queue) -> Self {
        let is_temporary = warren_cluster::events::is_temporary(queue);
        DroppingQueue { vhost: Arc::clone(&queue.vhost), name: Arc::clone(&queue.name), is_temporary }
    }
}

/// The drops of one queue since the history last collected them.
#[derive(Debug, Default)]
pub struct NewDrops {
    /// Describes the queue in case it has been deleted, and the metadata no longer does.
    pub queue: Option<DroppingQueue>,
    /// The number of messages by reason.
    pub messages: BTreeMap<&'static str, u64>,
}

/// The messages that this node has dropped from each queue, or on their way to it. Listings show the reasons by name.
#[derive(Default)]
pub struct QueueDrops(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    totals: FxHashMap<GroupId, BTreeMap<&'static str, DropCount>>,
    new: FxHashMap<GroupId, NewDrops>,
}

impl QueueDrops {
    /// Counts dropped messages for a queue.
    pub fn add(&self, queue: GroupId, reason: &'static str, messages: u64) {
        self.add_named(queue, None, reason, messages);
    }

    /// Like [`add`](Self::add), for an outbox, which can outlast its queue and then alone knows the `name`.
    pub(crate) fn add_named(&self, queue: GroupId, name: Option<&SourceName>, reason: &'static str, messages: u64) {
        if messages == 0 {
            return;
        }

        let mut tables = self.0.lock();
        let total = tables.totals.entry(queue).or_default().entry(reason).or_default();
        *total = DropCount { messages: total.messages + messages, last_at_ms: now_ms() };

        let new = tables.new.entry(queue).or_default();
        *new.messages.entry(reason).or_default() += messages;
        if let (None, Some(name)) = (&new.queue, name) {
            new.queue =
                Some(DroppingQueue { vhost: (*name.vhost).into(), name: (*name.queue).into(), is_temporary: false });
        }
    }

    /// All drops, by queue and reason.
    pub fn list(&self) -> Vec<(GroupId, &'static str, DropCount)> {
        let queues = &self.0.lock().totals;
        queues.iter().flat_map(|(queue, drops)| drops.iter().map(move |(why, count)| (*queue, *why, *count))).collect()
    }

    /// Takes the drops since the last call.
    pub fn take_new(&self) -> FxHashMap<GroupId, NewDrops> {
        std::mem::take(&mut self.0.lock().new)
    }

    /// Forgets the totals of the queues that no longer exist.
    pub fn retain(&self, exists: impl Fn(GroupId) -> bool) {
        self.0.lock().totals.retain(|queue, _| exists(*queue));
    }
}

/// Keeps the name of a queue that is deleted before the history has collected its drops.
pub struct DeletedQueueNames(pub Arc<Sessions>);

impl Observer for DeletedQueueNames {
    fn queue_changed(&self, delta: &Delta<Queue>) {
        if let Some(queue) = delta.removed()
            && let Some(new) = self.0.queue_drops().0.lock().new.get_mut(&queue.group)
        {
            new.queue = Some(DroppingQueue::from(&queue.record));
        }
    }
}
