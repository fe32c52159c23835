//! Poison messages, from version 10.
//!
//! A consumer that ends fails all the messages that it holds, although one of them at most has crashed it. A message to
//! which that keeps happening is a *suspect*. A consumer that gets a suspect gets nothing else until it has settled it,
//! so only the culprit goes on failing.
//!
//! From version 11, a consumer may hold a *window* of messages while any of them is a suspect. As in TCP's slow start,
//! the window begins at 1 and grows by 1 with each suspect that the consumer settles, so it doubles in each round. A
//! culprit ends its consumer, and the successor begins at 1 again. A message on its last try never shares a window.
//!
//! A queue that [keeps poison messages](super::Config::keeps_poison) has no limit that removes the culprit. It delays
//! each further retry, and then puts the message behind the others.

use super::config::Config;
use super::consumer::Consumer;
use super::messages::{Message, When};
use super::state::Queue;
use crate::msg_ids::Run;

/// How long a message waits after each failure beyond [`Config::DEFAULT_DELIVERY_LIMIT`].
pub(super) const POISON_PAUSE_MS: u64 = 1_000;
/// The crashes in a row that make a message a suspect. One is routine: a deployment ends its consumers too.
pub(super) const SUSPECT_CRASHES: u8 = 2;
/// How long a consumer is left alone with a new suspect. There is a bound because some consumers settle nothing until
/// they have a whole batch. It doubles with each further crash, so that it soon outlasts a job that crashes slowly.
const MIN_ISOLATION_MS: u64 = 2_000;
/// The isolation grows to about a minute, which a consumer that never settles a suspect loses at each of its starts.
const MAX_DOUBLINGS: u8 = 5;

/// The latest suspects that a consumer was given. They limit the consumer only while it holds one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Isolation {
    /// The message ids of the first and the last of these suspects. They are equal before version 11.
    pub first_id: u64,
    pub last_id: u64,
    /// How many messages the consumer may hold meanwhile. It is 1 before version 11.
    pub window: u32,
    /// `NEVER` once the time has run out. The consumer then gets messages as usual, also other suspects.
    pub until: When,
}

impl Config {
    /// For how long a consumer is limited to its window after this message. `None` unless the message is a suspect.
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

    /// Whether one more failure would remove the message, or make it a poison message.
    pub(super) fn is_last_try(&self, message: &Message) -> bool {
        message.delivery_count >= self.delivery_limit.unwrap_or(Config::DEFAULT_DELIVERY_LIMIT)
    }

    /// False if the owner has turned the delivery limit off, and in a mirrored queue.
    pub(super) fn finds_culprits(&self) -> bool {
        self.delivery_limit.is_some() || self.keeps_poison
    }
}

impl Consumer {
    #[inline]
    fn isolation_in_force(&self) -> Option<Isolation> {
        let first_held = |from: u64| self.held.iter_from(from).next().map(|(id, _)| id);
        let isolation = self.isolation.as_deref().copied();
        isolation.filter(|isolation| first_held(isolation.first_id).is_some_and(|id| id <= isolation.last_id))
    }

    /// Until when the consumer is limited to its window, because it holds a suspect.
    #[inline]
    pub fn isolated_until(&self) -> Option<u64> {
        self.isolation_in_force()?.until.get()
    }

    /// Whether the consumer gets no messages, because it holds a suspect and its window is full.
    #[inline]
    pub fn has_full_window(&self) -> bool {
        let is_full = |isolation: &Isolation| self.held.len() >= isolation.window as usize;
        self.isolation.as_deref().is_some_and(is_full) && self.isolated_until().is_some()
    }

    /// Limits the consumer to its window because of the suspect that it has just been given. A consumer that has held
    /// an earlier suspect for too long stays unlimited.
    pub fn isolate(&mut self, until: When) {
        let last_id = self.held.next_id() - 1;
        let isolation = match self.isolation_in_force() {
            Some(earlier) if earlier.until == When::NEVER => return,
            Some(earlier) => Isolation { last_id, until: When::from(earlier.until.get().max(until.get())), ..earlier },
            None => {
                let window = self.isolation.as_ref().map_or(1, |earlier| earlier.window);
                Isolation { first_id: last_id, last_id, window, until }
            }
        };
        self.isolation = Some(Box::new(isolation));
    }

    /// Gives the consumer nothing more until it has settled its suspects.
    pub fn reset_window(&mut self) {
        if let Some(isolation) = &mut self.isolation {
            isolation.window = 1;
        }
    }

    /// Widens the window by the suspects among the messages that the consumer is about to settle. Any outcome counts,
    /// since each shows that the consumer has survived the message.
    #[inline]
    pub fn widen_window(&mut self, run: &Run) {
        let Some(isolation) = &mut self.isolation else { return };
        let end = run.start.saturating_add(run.count).min(isolation.last_id.saturating_add(1));
        let settled = self.held.iter_from(run.start.max(isolation.first_id)).take_while(|(id, _)| *id < end);
        let suspects = settled.filter(|(_, message)| message.crashes() > 0).count();
        isolation.window = isolation.window.saturating_add(suspects as u32);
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
