//! A queue's counts and consumers, for listings.

use super::command::Mode;
use super::messages::Pending;
use super::state::Queue;
use crate::consumer::{ConsumerId, ConsumerKey, ConsumerMeta};

/// A queue's counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Overview {
    /// All messages.
    pub messages: u64,
    /// Messages that wait for a consumer, or behind another message of their group.
    pub ready: u64,
    /// Ready messages that a consumer held before.
    pub ready_returned: u64,
    /// Ready messages that were never held and have a high priority: 5 and above.
    pub ready_high: u64,
    /// Messages that are not ready before their time.
    pub delayed: u64,
    /// Messages that are dead and kept until they have arrived elsewhere. Not among `messages`.
    pub dead: u64,
    /// Messages that a consumer holds.
    pub unacked: u64,
    /// Bytes of all bodies.
    pub bytes: u64,
    /// Bytes of ready bodies.
    pub bytes_ready: u64,
    /// Bytes of held bodies.
    pub bytes_unacked: u64,
    /// Bytes of the bodies of dead messages that are kept.
    pub bytes_dead: u64,
    /// Consumers that are neither cancelled, cut off nor timed out.
    pub consumers: u64,
    /// Sessions that have published.
    pub publishers: u64,
    /// When the queue was last used or lost a consumer, ms.
    pub last_active_ms: u64,
}

/// The counts of delays, deduplication and groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GateCounts {
    /// Delayed messages that have never been ready.
    pub scheduled: u64,
    /// Groups with a message in the queue.
    pub groups: u64,
    /// Messages behind another one of their group.
    pub blocked: u64,
    /// Deduplication keys that are known.
    pub keys: u64,
    /// Publishes that were dropped for their key, ever.
    pub duplicates: u64,
    /// Keys that were forgotten early for lack of room, ever.
    pub evictions: u64,
}

/// A consumer as it is listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerInfo {
    /// The consumer's session and tag.
    pub id: ConsumerId,
    /// The consumer's short name in later commands.
    pub key: ConsumerKey,
    /// How it gets credit.
    pub mode: Mode,
    /// Its priority.
    pub priority: i32,
    /// Its acknowledgement mode, arguments and user.
    pub meta: ConsumerMeta,
    /// Whether it may get messages.
    pub status: ConsumerStatus,
    /// How many messages it holds.
    pub num_checked_out: usize,
}

/// Whether a consumer may get messages, and why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerStatus {
    /// It gets messages in turn with the others.
    Up,
    /// It is the single active consumer.
    SingleActive,
    /// Another one is the active one.
    Waiting,
    /// Its node cannot be reached.
    Suspected,
    /// It held messages too long and has not settled them.
    TimedOut,
}

impl Queue {
    /// The ready messages: those that were requeued, then the bands by descending priority.
    pub fn peek(&self) -> impl Iterator<Item = super::Delivered> + '_ {
        let ready = self.messages.returns().iter().cloned().chain(self.messages.bands().messages());
        ready.map(|message| super::consumer::unnumbered(&message))
    }

    /// The messages that wait for something other than a consumer: to be forwarded, for their group, for a retry, and
    /// for their time, in this order.
    pub fn peek_waiting(&self) -> impl Iterator<Item = super::Delivered> + '_ {
        let forwarded = self.dlx.iter().take_while(|_| self.forwards()).map(|(_, message)| message.clone());
        let gates = || self.messages.gates().into_iter();
        let blocked = gates().flat_map(|gates| gates.groups.messages().map(|pending| gates.groups.message(pending)));
        let blocked = blocked.chain(gates().flat_map(|gates| gates.optional.fair.messages().cloned()));
        let scheduled = gates().flat_map(|gates| &gates.scheduled).map(Pending::message);
        let waiting = forwarded.chain(blocked).chain(self.messages.delayed().values().cloned()).chain(scheduled);
        self.peek_released().chain(waiting.map(|message| super::consumer::unnumbered(&message)))
    }

    /// The counts of version 4.
    pub fn gate_counts(&self) -> GateCounts {
        self.messages.gates().map_or_else(GateCounts::default, |gates| GateCounts {
            scheduled: gates.scheduled.len() as u64,
            groups: gates.groups.len() + gates.optional.fair.len(),
            blocked: gates.blocked(),
            keys: gates.keys.len(),
            duplicates: gates.keys.duplicates,
            evictions: gates.keys.evictions,
        })
    }

    /// Ready messages by priority, the highest first, without those that were held before.
    pub fn ready_by_priority(&self) -> impl Iterator<Item = (u8, u64)> + '_ {
        self.messages.bands().lengths()
    }

    /// When the first and the last delayed message get ready, ms.
    pub fn delayed_until(&self) -> Option<(u64, u64)> {
        let retries = || self.messages.delayed().keys().map(|(at, _)| *at);
        let scheduled =
            || self.messages.gates().into_iter().flat_map(|gates| &gates.scheduled).map(|m| m.not_before_ms);
        let first = retries().take(1).chain(scheduled().take(1)).min();
        first.zip(retries().next_back().max(scheduled().next_back()))
    }

    /// The numbers of ready messages and of attached consumers.
    pub fn ready_and_consumers(&self) -> (u64, u64) {
        (
            self.messages.ready() + self.gate_counts().blocked,
            self.consumers.iter().filter(|c| c.attached()).count() as u64,
        )
    }

    /// The counts now.
    pub fn overview(&self) -> Overview {
        let totals = self.messages.totals();
        let gated = self.gate_counts();
        let ready = self.messages.ready() + gated.blocked;
        let (dead, bytes_dead) = self.listed_dead_letters();
        Overview {
            messages: self.messages.waiting() + totals.held,
            ready,
            ready_returned: self.messages.returns().len() as u64,
            ready_high: self.messages.bands().high(),
            delayed: self.messages.delayed().len() as u64 + gated.scheduled,
            dead,
            unacked: totals.held,
            bytes: self.messages.waiting_bytes() + totals.held_bytes,
            bytes_ready: totals.ready_bytes + self.messages.gates().map_or(0, |gates| gates.blocked_bytes()),
            bytes_unacked: totals.held_bytes,
            bytes_dead,
            consumers: self.consumers.iter().filter(|c| c.counts()).count() as u64,
            publishers: self.sessions.iter().filter(|(_, s)| s.enqueuer.is_some()).count() as u64,
            last_active_ms: self.last_active_ms,
        }
    }

    /// Whether a consumer could get another message at once by settling one.
    pub fn has_more_for(&self, key: crate::ConsumerKey) -> bool {
        (self.messages.ready() > 0 && self.consumers.get(key).is_some_and(|consumer| consumer.attached()))
            || self.gate_counts().blocked > 0
    }

    /// All messages that the queue holds, dead letters included.
    pub fn message_count(&self) -> u64 {
        self.messages.waiting() + self.messages.totals().held + self.dlx.len() + self.outbox.len()
    }

    /// The attached consumers in the order in which they came.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerInfo> + '_ {
        let attached = self.consumers.iter().filter(|c| c.attached());
        attached.map(|c| ConsumerInfo {
            id: c.common.id.clone(),
            key: c.common.key,
            mode: c.mode,
            priority: c.common.priority,
            meta: c.meta.clone(),
            status: match c {
                _ if c.suspected.is_some() => ConsumerStatus::Suspected,
                _ if !c.timed_out.is_empty() => ConsumerStatus::TimedOut,
                _ if c.waiting => ConsumerStatus::Waiting,
                _ if self.config.single_active => ConsumerStatus::SingleActive,
                _ => ConsumerStatus::Up,
            },
            num_checked_out: c.held.len(),
        })
    }
}
