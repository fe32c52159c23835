//! A queue's counts and consumers, for listings.

use warren_proto::ids::NodeId;

use super::consumer::Consumer;
use super::state::Machine;
use crate::consumer::{ConsumerId, ConsumerKey, ConsumerMeta};

/// A queue's counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Overview {
    /// All messages.
    pub messages: u64,
    /// Messages that no consumer holds.
    pub ready: u64,
    /// Ready messages that a consumer held before.
    pub ready_returned: u64,
    /// Messages that a consumer holds.
    pub unacked: u64,
    /// Bytes of all bodies.
    pub bytes: u64,
    /// Bytes of ready bodies.
    pub bytes_ready: u64,
    /// Bytes of held bodies.
    pub bytes_unacked: u64,
    /// Attached consumers.
    pub consumers: u64,
    /// Sessions that have published.
    pub publishers: u64,
    /// When the queue was created, asked for a message, or lost a consumer, ms.
    pub last_active_ms: u64,
}

/// A consumer as it is listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerInfo {
    /// The consumer's session and tag.
    pub id: ConsumerId,
    /// The consumer's short name in later commands.
    pub key: ConsumerKey,
    /// How many messages it may hold; 0 = any number.
    pub prefetch: u32,
    /// Its priority.
    pub priority: i32,
    /// Whether it is the only one.
    pub exclusive: bool,
    /// Its acknowledgement mode, arguments and user.
    pub meta: ConsumerMeta,
    /// Whether its node cannot be reached.
    pub cut_off: bool,
    /// How many messages it holds.
    pub num_checked_out: usize,
}

impl Machine {
    /// The ready messages in the order in which they will leave.
    pub fn peek(&self) -> impl Iterator<Item = super::Entry> {
        self.messages.iter()
    }

    /// The numbers of ready messages and of attached consumers.
    pub fn ready_and_consumers(&self) -> (u64, u64) {
        (self.messages.ready(), self.attached)
    }

    /// The number of attached consumers whose sessions are on `node`.
    pub fn consumers_on(&self, node: NodeId) -> u64 {
        let keys = self.consumers.of_node(node).into_iter();
        keys.filter(|key| self.consumers.get(*key).is_some_and(Consumer::attached)).count() as u64
    }

    /// An upper bound on the ready messages that are marked as redelivered, or wait ahead of such a message of their
    /// priority. A mirrored queue takes all of them over as requeued ones, which need more memory.
    pub fn ready_up_to_last_marked(&self) -> u64 {
        self.messages.up_to_last_marked()
    }

    /// The counts now.
    pub fn overview(&self) -> Overview {
        let totals = self.messages.totals();
        let ready = self.messages.ready();
        Overview {
            messages: ready + totals.held.messages,
            ready,
            ready_returned: self.messages.returned(),
            unacked: totals.held.messages,
            bytes: totals.ready.bytes + totals.held.bytes,
            bytes_ready: totals.ready.bytes,
            bytes_unacked: totals.held.bytes,
            consumers: self.attached,
            publishers: self.sessions.iter().filter(|(_, s)| s.enqueuer.is_some()).count() as u64,
            last_active_ms: self.last_active_ms,
        }
    }

    /// The attached consumers in the order in which they came.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerInfo> + '_ {
        self.consumers.iter().filter(|c| Consumer::attached(c)).map(|c| ConsumerInfo {
            id: c.common.id.clone(),
            key: c.common.key,
            prefetch: c.prefetch,
            priority: c.common.priority,
            exclusive: c.exclusive,
            meta: c.meta.clone(),
            cut_off: c.cut_off,
            num_checked_out: c.held.len(),
        })
    }
}
