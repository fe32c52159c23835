//! The state of one consumer of a quorum queue: its life cycle, its credit and the messages that it holds.

use std::collections::BTreeSet;

use warren_proto::ids::MachineVersion;

use super::command::Mode;
use super::effects::Delivered;
use super::messages::{Message, When};
use super::poison::Isolation;
use super::version::MV9;
use crate::checked_out::CheckedOut;
use crate::consumer::ConsumerMeta;
use crate::consumers::{ConsumerCommon, Schedulable};
use crate::defect::{Defect, broken};
use crate::msg_ids::Run;
use crate::withholding::Withholding;

/// The timeout of a mirrored queue's consumer that has no other, about a century. A message's deadline is the only record
/// of when it was delivered, which a classic queue shows in listings and needs when it is given a timeout.
pub(super) const ENDLESS_TIMEOUT_MS: u64 = 100 * 365 * 86_400_000;

/// Whether a consumer stands for a subscription or for one `basic.get`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// An attach: messages are pushed to it.
    Subscription,
    /// A dequeue: it holds one message, and is removed once the message is settled.
    Dequeue,
}

/// A consumer's place in its life cycle. Timeouts and lost nodes are tracked beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Up,
    /// Single active: gets no more, and makes way for one of a higher priority when what it holds is settled.
    Quiescing,
    /// It gets no more messages, and is removed once it has settled those that it holds.
    Cancelled,
}

/// Whether a consumer's timeout changes with the queue's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeoutSource {
    /// The consumer asked for its timeout, attached before version 9, or was handed over by a classic queue of 0.10.
    Fixed,
    /// The consumer has the queue's timeout, or its node's default while the queue has none.
    Queue { default_ms: Option<u64> },
}

impl TimeoutSource {
    pub fn new(version: MachineVersion, own_ms: Option<u64>, default_ms: Option<u64>) -> Self {
        if version >= MV9 && own_ms.is_none() { TimeoutSource::Queue { default_ms } } else { TimeoutSource::Fixed }
    }
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub common: ConsumerCommon,
    pub kind: Kind,
    pub mode: Mode,
    pub meta: ConsumerMeta,
    pub lifecycle: Lifecycle,
    /// Single active: whether it waits for its turn to be the active one.
    pub waiting: bool,
    /// Since when its node cannot be reached.
    pub suspected: Option<u64>,
    /// How long it may hold a message, in ms.
    pub timeout_ms: Option<u64>,
    pub timeout_source: TimeoutSource,
    /// The ids of deliveries that timed out and were requeued. The consumer gets no messages until it has settled them.
    pub timed_out: BTreeSet<u64>,
    pub held: CheckedOut<Message>,
    /// Credit left, if it grants its own.
    pub granted: u32,
    /// Messages given to it, a serial number, if it grants its own credit.
    pub delivery_count: u32,
    /// Whether it asked to give up credit that it cannot use, and has not been told yet.
    pub drain: bool,
    /// The deliveries that the session has not written out yet. It is set only for a consumer of a mirrored queue that
    /// has no prefetch limit.
    pub unsent: Option<u32>,
    /// Only a mirrored queue withholds its consumers.
    pub withholding: Withholding,
    /// From version 10: while it is attached, a quorum queue takes no other consumer.
    pub is_exclusive: bool,
    /// From version 10. It is boxed because few consumers ever have one.
    pub isolation: Option<Box<Isolation>>,
}

impl Consumer {
    /// How many messages it may be given now.
    pub fn credit(&self) -> u32 {
        match (self.kind, self.lifecycle) {
            (Kind::Subscription, Lifecycle::Up | Lifecycle::Quiescing) => match self.mode.window() {
                Some(window) => {
                    let window = window.saturating_add(u32::from(broken(Defect::PrefetchOverrun)));
                    window.saturating_sub(self.in_flight())
                }
                None => self.granted,
            },
            (Kind::Dequeue, _) | (_, Lifecycle::Cancelled) => 0,
        }
    }

    /// The messages that count against the consumer's window. `unsent` is capped at the number held, because a message
    /// that is requeued in transit is never reported as sent.
    pub fn in_flight(&self) -> u32 {
        u32::try_from(self.held.len()).unwrap_or(u32::MAX).min(self.unsent.unwrap_or(u32::MAX))
    }

    /// Whether it can be removed: it gets no more messages, and holds none.
    pub fn finished(&self) -> bool {
        self.held.is_empty() && (self.kind == Kind::Dequeue || self.lifecycle == Lifecycle::Cancelled)
    }

    /// Whether it is neither cut off nor timed out.
    pub fn is_responsive(&self) -> bool {
        self.suspected.is_none() && (self.timed_out.is_empty() || broken(Defect::TimedOutServed))
    }

    /// Whether it counts as a consumer of the queue.
    pub fn counts(&self) -> bool {
        self.attached() && self.is_responsive()
    }

    /// Whether it is a subscription that has not been cancelled.
    pub fn attached(&self) -> bool {
        self.kind == Kind::Subscription && self.lifecycle != Lifecycle::Cancelled
    }

    /// Notes the late settlement of messages that a timeout has taken from it.
    pub fn timed_out_settled(&mut self, run: &Run) {
        let end = run.start.saturating_add(run.count);
        while let Some(id) = self.timed_out.range(run.start..end).next().copied() {
            self.timed_out.remove(&id);
        }
    }

    /// When a consumer that is cut off loses its messages and claims. A single active consumer has this deadline even if it holds
    /// none, since it must make way for another.
    pub fn disconnected_deadline(&self, timeout_ms: u64, single_active: bool, has_claims: bool) -> Option<u64> {
        let since_ms = self.suspected?;
        let waits = !self.held.is_empty() || has_claims || (single_active && self.attached() && !self.waiting);
        waits.then(|| since_ms.saturating_add(timeout_ms))
    }

    /// Adopts the queue's new timeout, unless this consumer's timeout is fixed. As in a classic queue, the timeout of a
    /// held message counts from its delivery. The delivery time is derived from the old deadline, so for a message
    /// without a deadline the timeout counts from now.
    pub fn follow_timeout(&mut self, queue_ms: Option<u64>, now_ms: u64) {
        let TimeoutSource::Queue { default_ms } = self.timeout_source else { return };
        let new_ms = queue_ms.or(default_ms);
        let old_ms = std::mem::replace(&mut self.timeout_ms, new_ms);

        for message in self.held.values_mut() {
            let delivered_ms = message.deadline.get().zip(old_ms).and_then(|(due, old_ms)| due.checked_sub(old_ms));
            message.deadline = When::from(new_ms.map(|new_ms| delivered_ms.unwrap_or(now_ms).saturating_add(new_ms)));
        }
    }

    /// Hands it a message.
    pub fn assign(&mut self, mut message: Message, deadline: When) -> Delivered {
        message.deadline = deadline;
        self.unsent = self.unsent.map(|_| self.in_flight().saturating_add(1));
        if self.kind == Kind::Subscription && self.mode.window().is_none() {
            self.granted = self.granted.saturating_sub(1);
            self.delivery_count = self.delivery_count.wrapping_add(1);
        }
        let delivered = Delivered { msg_id: self.held.next_id(), ..unnumbered(&message) };
        self.held.push(message);
        delivered
    }
}

impl Schedulable for Consumer {
    fn common(&self) -> &ConsumerCommon {
        &self.common
    }

    fn common_mut(&mut self) -> &mut ConsumerCommon {
        &mut self.common
    }

    fn can_receive(&self) -> bool {
        let up = self.lifecycle == Lifecycle::Up
            || (self.lifecycle == Lifecycle::Quiescing && broken(Defect::QuiescingServed));
        let is_held_back = self.withholding.is_in_force() || self.has_full_window();
        up && !self.waiting && !is_held_back && self.is_responsive() && self.credit() > 0
    }
}

/// A message as the host sees it, with a message id of 0.
pub(super) fn unnumbered(message: &Message) -> Delivered {
    Delivered {
        msg_id: 0,
        reference: message.reference,
        acquired_count: message.acquired_count,
        delivery_count: message.total_delivery_count(),
        size: message.size,
        annotations: message.annotations().cloned(),
    }
}

/// A message as the host sees it.
pub(super) fn delivered(msg_id: u64, message: &Message) -> Delivered {
    Delivered { msg_id, ..unnumbered(message) }
}
