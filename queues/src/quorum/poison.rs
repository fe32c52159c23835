//! Poison messages, from version 10.
//!
//! A consumer that ends fails all the messages that it holds, although one of them at most has crashed it. A message to
//! which that keeps happening is a *suspect*. A consumer that gets a suspect gets nothing else until it has settled it,
//! so only the culprit goes on failing.
//!
//! A queue that [keeps poison messages](super::Config::keeps_poison) has no limit that removes the culprit. It delays
//! each further retry, and then puts the message behind the others.

use super::config::Config;
use super::consumer::Consumer;
use super::messages::{Message, When};
use super::state::Queue;

/// How long a message waits after each failure beyond [`Config::DEFAULT_DELIVERY_LIMIT`].
pub(super) const POISON_PAUSE_MS: u64 = 1_000;
/// The crashes in a row that make a message a suspect. One is routine: a deployment ends its consumers too.
pub(super) const SUSPECT_CRASHES: u8 = 2;
/// How long a consumer is left alone with a new suspect. There is a bound because some consumers settle nothing until
/// they have a whole batch. It doubles with each further crash, so that it soon outlasts a job that crashes slowly.
const MIN_ISOLATION_MS: u64 = 2_000;
/// The isolation grows to about a minute, which a consumer that never settles a suspect loses at each of its starts.
const MAX_DOUBLINGS: u8 = 5;

/// The last suspect that a consumer was left alone with. It has no effect once the consumer no longer holds that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Isolation {
    pub msg_id: u64,
    /// `NEVER` once the time has run out. The consumer then gets messages as usual, also other suspects.
    pub until: When,
}

impl Config {
    /// For how long a consumer gets nothing else after this message. `None` unless the message is a suspect.
    #[inline]
    pub(super) fn isolation_ms(&self, message: &Message) -> Option<u64> {
        let crashes = message.crashes();
        if crashes == 0 || !self.finds_culprits() {
            return None;
        }

        // A low limit leaves no room for a second crash.
        let is_last_try = self.delivery_limit.is_some_and(|limit| message.delivery_count >= limit);
        let doublings = crashes.saturating_sub(SUSPECT_CRASHES).min(MAX_DOUBLINGS);
        (crashes >= SUSPECT_CRASHES || is_last_try).then_some(MIN_ISOLATION_MS << doublings)
    }

    /// False if the owner has turned the delivery limit off, and in a mirrored queue.
    pub(super) fn finds_culprits(&self) -> bool {
        self.delivery_limit.is_some() || self.keeps_poison
    }
}

impl Consumer {
    #[inline]
    fn isolation_in_force(&self) -> Option<Isolation> {
        let is_held = |msg_id: u64| self.held.iter_from(msg_id).next().is_some_and(|(id, _)| id == msg_id);
        self.isolation.as_deref().copied().filter(|isolation| is_held(isolation.msg_id))
    }

    /// Until when it gets no messages, because it holds a suspect.
    #[inline]
    pub fn isolated_until(&self) -> Option<u64> {
        self.isolation_in_force()?.until.get()
    }

    /// Leaves it alone with the message that it has just been given, unless it has held an earlier suspect for too long.
    pub fn isolate(&mut self, until: When) {
        if self.isolation_in_force().is_none() {
            self.isolation = Some(Box::new(Isolation { msg_id: self.held.next_id() - 1, until }));
        }
    }
}

impl Queue {
    /// Lets the consumers go on whose isolation has run out.
    pub(super) fn end_isolations(&mut self, now_ms: u64) {
        let ended = self.consumers.iter().filter(|c| c.isolated_until().is_some_and(|until| until <= now_ms));
        let ended: Vec<_> = ended.map(|consumer| consumer.common.key).collect();
        for key in ended {
            if let Some(isolation) = self.consumers.get_mut(key).and_then(|consumer| consumer.isolation.as_mut()) {
                isolation.until = When::NEVER;
            }
            self.consumers.reschedule(key);
        }
    }

    /// How many messages the queue keeps retrying beyond the default delivery limit, for lack of a dead-letter exchange.
    pub fn poison_messages(&self) -> u64 {
        self.messages.poison_len()
    }

    /// Lists the poison messages anew. This reads each message outside the packed bands.
    pub(super) fn find_poison(&mut self) {
        let candidates = self.unpacked().take_while(|_| self.config.keeps_poison);
        let poison = candidates.filter(|message| message.is_poison()).map(|message| message.reference).collect();
        self.messages.set_poison(poison);
    }
}
