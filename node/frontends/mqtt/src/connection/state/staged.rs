//! What a connection holds back until its next commit: the work of one read of the socket, at most.

use warren_broker::session::confirms::Token;
use warren_broker::{PublishOptions, QueuedMessage, Route, Settlement};
use warren_proto::message::Message;

use crate::retained::{Update, Updates};

/// Copies of staged publishes, one for each queue, at which the batch ends.
const MAX_STAGED_COPIES: usize = 8192;
/// The same for a client that is gone or replaced. Its successor waits for each commit, so there should be few.
const MAX_FINAL_COPIES: usize = 1 << 20;

#[derive(Default)]
pub struct Staged {
    work: Work,
    /// The number of queues in the routes of all staged publishes.
    copies: usize,
    needs_owner: bool,
}

/// What a commit carries out, in the order of these fields.
#[derive(Default)]
pub struct Work {
    pub retained: Updates,
    pub publishes: Vec<(Route, QueuedMessage, PublishOptions)>,
    /// By delivery tag.
    pub settlements: Vec<(u64, Settlement)>,
}

impl Staged {
    pub fn is_full(&self) -> bool {
        self.copies >= MAX_STAGED_COPIES
    }

    pub fn is_overfull(&self) -> bool {
        self.copies >= MAX_FINAL_COPIES
    }

    pub fn retain(&mut self, message: Message, token: Option<Token>) {
        self.work.retained.entry(message.mqtt_key().to_owned()).or_default().push(Update { message, token });
    }

    #[inline]
    pub fn has_retained(&self) -> bool {
        !self.work.retained.is_empty()
    }

    pub fn publish(&mut self, route: &Route, message: QueuedMessage, options: PublishOptions) {
        self.copies += route.queues.len();
        self.work.publishes.push((route.clone(), message, options));
    }

    pub fn settle(&mut self, delivery_tag: u64, settlement: Settlement) {
        self.work.settlements.push((delivery_tag, settlement));
    }

    /// Whether the session's record is to be saved even if it is unchanged. That write fails if another connection has
    /// taken the session.
    #[inline]
    pub fn needs_owner(&self) -> bool {
        self.needs_owner
    }

    pub fn set_needs_owner(&mut self, needs_owner: bool) {
        self.needs_owner = needs_owner;
    }

    /// Hands everything to a commit, and begins the next batch.
    pub fn take(&mut self) -> Work {
        let Staged { work, copies, .. } = std::mem::take(self);
        debug_assert_eq!(copies, work.publishes.iter().map(|(route, ..)| route.queues.len()).sum::<usize>());
        work
    }
}
