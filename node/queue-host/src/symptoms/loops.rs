//! The messages that this node's consumers keep returning to their queues.
//!
//! A classic queue does not count how often a message was requeued, and a delivery does not say which message it is. So
//! the consumer's node counts, and recognises a message by its content. Separate messages with equal content must not
//! look like a loop, so those that are unacknowledged at the same time count as one return, and settling any of them
//! starts the count again.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHasher;
use warren_env::time::Instant;
use warren_proto::amqp091::Property;
use warren_proto::ids::{GroupId, SessionRef};
use warren_proto::message::Message;

/// The number of requeues from which a message counts as looping.
pub(crate) const MIN_RETURNS: u64 = 10;
/// The most messages in the table. When it is full, the unpinned message that was returned longest ago is evicted.
const MAX_MESSAGES: usize = 256;
/// In a loop of more messages than the table holds, each would be evicted before it came round again. So the first few
/// of a queue are *pinned*. Half of the table stays free for the others.
const MAX_PINNED_PER_QUEUE: usize = 8;
const MAX_PINNED: usize = MAX_MESSAGES / 2;
/// How long a message stays pinned without being returned again. It stays longer if its loop is known to be slower.
const PIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of bytes from each end of a body that go into its fingerprint.
const SAMPLED_BYTES: usize = 512;
/// A loop has ended once its message has not been returned for this many times its average interval. That time is
/// clamped between `MIN_QUIET` and `MAX_QUIET`.
const QUIET_ROUNDS: u32 = 3;
const MIN_QUIET: Duration = Duration::from_secs(5);
const MAX_QUIET: Duration = Duration::from_secs(600);

/// A hash that identifies a message. It covers only the two ends of a large body, and leaves out annotations, which
/// consumers can change.
pub(crate) fn fingerprint(message: &Message) -> u64 {
    let body = message.body();
    let sampled = body.len().min(SAMPLED_BYTES);
    let mut hasher = FxHasher::default();
    (message.routing_key(), message.properties().bytes(Property::MessageId)).hash(&mut hasher);
    (body.len(), &body[..sampled], &body[body.len() - sampled..]).hash(&mut hasher);
    hasher.finish()
}

/// A message that keeps coming back.
#[derive(Debug, Clone)]
pub struct Loop {
    /// Its queue.
    pub group: GroupId,
    /// A lower bound on how often the message was returned.
    pub returns: u64,
    /// The session that returned it last.
    pub session: SessionRef,
    /// That consumer's tag; empty for `basic.get`.
    pub tag: Vec<u8>,
    /// See [`describe`](super::describe).
    pub message: String,
}

/// What to record if a delivery is requeued.
pub(crate) struct Return {
    pub fingerprint: u64,
    /// The state of the loop, counting that requeue.
    pub outcome: Loop,
}

/// The returned messages of a node.
#[derive(Default)]
pub struct Loops(Mutex<BTreeMap<(GroupId, u64), Entry>>);

struct Entry {
    state: Loop,
    first_at: Instant,
    last_at: Instant,
    /// The returns that were seen here between `first_at` and `last_at`.
    rounds: u32,
    has_pin: bool,
}

impl Entry {
    fn is_pinned(&self, now: Instant) -> bool {
        self.has_pin && (now <= self.last_at + PIN_TIMEOUT || self.is_going_on(now))
    }

    fn is_going_on(&self, now: Instant) -> bool {
        let Some(round) = (self.last_at - self.first_at).checked_div(self.rounds) else { return false };
        now <= self.last_at + (round * QUIET_ROUNDS).clamp(MIN_QUIET, MAX_QUIET)
    }
}

impl Loops {
    /// The loops that are going on, the oldest first.
    pub fn list(&self, now: Instant) -> Vec<Loop> {
        let table = self.0.lock();
        let mut found: Vec<&Entry> =
            table.values().filter(|entry| entry.state.returns >= MIN_RETURNS && entry.is_going_on(now)).collect();
        found.sort_by_key(|entry| entry.first_at);
        found.into_iter().map(|entry| entry.state.clone()).collect()
    }

    /// How often a message was returned so far.
    pub(crate) fn returns(&self, group: GroupId, fingerprint: u64, now: Instant) -> u64 {
        let table = self.0.lock();
        let entry = table.get(&(group, fingerprint)).filter(|entry| now <= entry.last_at + MAX_QUIET);
        entry.map_or(0, |entry| entry.state.returns)
    }

    pub(crate) fn returned(&self, Return { fingerprint, outcome }: Return, now: Instant) {
        let mut table = self.0.lock();
        let key = (outcome.group, fingerprint);
        if let Some(entry) = table.get_mut(&key).filter(|entry| now <= entry.last_at + MAX_QUIET) {
            if outcome.returns > entry.state.returns {
                entry.state = outcome;
                entry.last_at = now;
                entry.rounds = entry.rounds.saturating_add(1);
            }
            return;
        }

        if table.len() == MAX_MESSAGES
            && let Some(oldest) =
                table.iter().min_by_key(|(_, entry)| (entry.is_pinned(now), entry.last_at)).map(|(key, _)| *key)
        {
            table.remove(&oldest);
        }

        let pinned = || table.values().filter(|entry| entry.is_pinned(now));
        let has_pin = pinned().filter(|entry| entry.state.group == outcome.group).count() < MAX_PINNED_PER_QUEUE
            && pinned().count() < MAX_PINNED;
        table.insert(key, Entry { state: outcome, first_at: now, last_at: now, rounds: 0, has_pin });
    }

    /// The message has left its queue.
    pub(crate) fn settled(&self, group: GroupId, fingerprint: u64) {
        self.0.lock().remove(&(group, fingerprint));
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::NodeId;

    use super::*;

    const QUEUE: GroupId = GroupId(7);

    fn deliver(loops: &Loops, fingerprint: u64, now: Instant) -> Return {
        let returns = loops.returns(QUEUE, fingerprint, now) + 1;
        let session = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
        Return {
            fingerprint,
            outcome: Loop { group: QUEUE, returns, session, tag: Vec::new(), message: String::new() },
        }
    }

    /// Returns the time of the last return.
    fn go_round(loops: &Loops, times: u32, interval: Duration) -> Instant {
        let start = Instant::now();
        for now in (1..=times).map(|round| start + interval * round) {
            loops.returned(deliver(loops, 1, now), now);
        }
        start + interval * times
    }

    #[test]
    fn a_loop_ends_when_its_message_is_settled_or_stays_away() {
        let loops = Loops::default();
        let end = go_round(&loops, 12, Duration::from_secs(10));
        assert_eq!(loops.list(end + Duration::from_secs(30))[0].returns, 12);
        assert!(loops.list(end + Duration::from_secs(31)).is_empty());
        loops.settled(QUEUE, 1);
        assert!(loops.list(end).is_empty());
    }

    #[test]
    fn a_few_retries_are_no_loop() {
        let loops = Loops::default();
        assert!(loops.list(go_round(&loops, 9, Duration::from_millis(1))).is_empty());
    }

    #[test]
    fn equal_messages_that_are_returned_together_count_once() {
        let loops = Loops::default();
        let now = Instant::now();
        let out: Vec<Return> = (0..100).map(|_| deliver(&loops, 1, now)).collect();
        out.into_iter().for_each(|one| loops.returned(one, now));
        assert_eq!(loops.returns(QUEUE, 1, now), 1);
    }

    #[test]
    fn a_loop_of_more_messages_than_the_table_holds_is_found() {
        let loops = Loops::default();
        let mut now = Instant::now();
        for fingerprint in (0..MIN_RETURNS).flat_map(|_| 0..500) {
            now += Duration::from_millis(1);
            loops.returned(deliver(&loops, fingerprint, now), now);
        }
        assert_eq!(loops.list(now).len(), MAX_PINNED_PER_QUEUE);
    }

    #[test]
    fn the_table_is_bounded() {
        let loops = Loops::default();
        let now = Instant::now();
        (0..1000).for_each(|fingerprint| loops.returned(deliver(&loops, fingerprint, now), now));
        assert_eq!(loops.0.lock().len(), MAX_MESSAGES);
    }
}
