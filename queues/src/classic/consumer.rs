//! The state of one consumer of a classic queue.

use super::config::ConsumerTimeout;
use super::entry::Entry;
use super::event::Assigned;
use crate::checked_out::CheckedOut;
use crate::consumer::ConsumerMeta;
use crate::consumers::{ConsumerCommon, Schedulable};
use crate::withholding::Withholding;

/// Messages on their way to a consumer that has no prefetch limit or does not acknowledge, at most.
pub const UNSENT_WINDOW: u32 = 2000;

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
    /// It gets no more messages, and is removed once it has settled those that it holds.
    Cancelled,
}

/// The flow control that bounds a consumer's deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryWindow {
    /// A limit on its unsettled messages.
    Held(u32),
    /// The number of deliveries that its session has not written out yet, up to [`UNSENT_WINDOW`].
    Unsent(u32),
    /// Link credit, as in AMQP 1.0.
    Credit { credit: u32, delivery_count: u32 },
}

impl DeliveryWindow {
    pub fn new(prefetch: u32, ack: bool) -> Self {
        match (prefetch, ack) {
            (_, false) => DeliveryWindow::Held(UNSENT_WINDOW),
            (0, true) => DeliveryWindow::Unsent(0),
            (n, true) => DeliveryWindow::Held(n),
        }
    }
}

/// A message that a consumer holds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Held {
    pub entry: Entry,
    pub since_ms: u64,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub common: ConsumerCommon,
    pub kind: Kind,
    pub window: DeliveryWindow,
    pub prefetch: u32,
    pub exclusive: bool,
    pub meta: ConsumerMeta,
    pub lifecycle: Lifecycle,
    /// Whether its node cannot be reached.
    pub cut_off: bool,
    /// Whether it waits behind a single active consumer.
    pub waiting: bool,
    pub withholding: Withholding,
    pub timeout: ConsumerTimeout,
    pub held: CheckedOut<Held>,
}

impl Consumer {
    /// How many messages it may be given now.
    pub fn credit(&self) -> u32 {
        match (self.kind, self.lifecycle, self.window) {
            _ if self.cut_off || self.waiting || self.withholding.is_in_force() => 0,
            (Kind::Dequeue, _, _) | (_, Lifecycle::Cancelled, _) => 0,
            (_, _, DeliveryWindow::Held(limit)) => {
                limit.saturating_sub(u32::try_from(self.held.len()).unwrap_or(u32::MAX))
            }
            (_, _, DeliveryWindow::Unsent(unsent)) => UNSENT_WINDOW.saturating_sub(unsent),
            (_, _, DeliveryWindow::Credit { credit, .. }) => credit,
        }
    }

    /// Stops deliveries to the consumer while its node is unreachable, and resets its count of unsent deliveries.
    pub fn cut_off(&mut self) {
        self.cut_off = true;
        if let DeliveryWindow::Unsent(unsent) = &mut self.window {
            *unsent = 0;
        }
    }

    /// Whether it counts as a consumer of the queue.
    pub fn attached(&self) -> bool {
        self.kind == Kind::Subscription && self.lifecycle == Lifecycle::Up
    }

    /// Whether it can be removed: it gets no more messages, and holds none.
    pub fn finished(&self) -> bool {
        self.held.is_empty() && !self.attached()
    }

    /// Hands it a message.
    pub fn assign(&mut self, entry: Entry, now_ms: u64) -> Assigned {
        if let DeliveryWindow::Unsent(unsent) = &mut self.window {
            *unsent = unsent.saturating_add(1);
        } else if let DeliveryWindow::Credit { credit, delivery_count } = &mut self.window {
            *credit = credit.saturating_sub(1);
            *delivery_count = delivery_count.wrapping_add(1);
        }
        Assigned { msg_id: self.held.push(Held { entry, since_ms: now_ms }), entry }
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
        self.credit() > 0
    }
}
