//! Notices live messages that overtake a retained one on its way through a persistent session's queue. No I/O.

use std::collections::HashMap;

use twox_hash::XxHash64;

fn hash(bytes: &[u8]) -> u64 {
    XxHash64::oneshot(0, bytes)
}

#[derive(Debug)]
struct Queued {
    payload: u64,
    /// One for each filter that matched it.
    copies: u32,
    /// The latest live message of its topic had another payload.
    overtaken: bool,
}

/// The retained messages that a connection has enqueued and not yet delivered, by the hash of their topic.
#[derive(Debug, Default)]
pub struct QueuedReplays {
    topics: HashMap<u64, Queued>,
    /// The client has unsubscribed, so its queue may have a topic's older messages and lack the newest.
    pub has_gaps: bool,
}

impl QueuedReplays {
    /// Notes a retained message, unless `limit` topics are known: the queue may have dropped theirs.
    pub fn enqueued(&mut self, topic: &str, payload: &[u8], limit: usize) {
        let topic = hash(topic.as_bytes());
        let payload = hash(payload);
        let earlier = self.topics.remove(&topic).filter(|earlier| earlier.payload == payload);
        if self.topics.len() < limit {
            let copies = earlier.map_or(1, |earlier| earlier.copies.saturating_add(1));
            self.topics.insert(topic, Queued { payload, copies, overtaken: false });
        }
    }

    /// Notes that the client gets a live message from the same queue.
    #[inline]
    pub fn sent_live(&mut self, topic: &str, payload: &[u8]) {
        if !self.topics.is_empty()
            && let Some(queued) = self.topics.get_mut(&hash(topic.as_bytes()))
        {
            queued.overtaken = queued.payload != hash(payload);
        }
    }

    /// Takes a retained message that the queue has delivered, and returns whether the client has had a newer one. Where
    /// the order is unknown, `is_current` decides: it tells whether the message is still its topic's retained message.
    pub fn is_outdated(&mut self, topic: &str, payload: &[u8], is_current: impl FnOnce() -> bool) -> bool {
        let topic = hash(topic.as_bytes());
        let Some(queued) = self.topics.get_mut(&topic).filter(|queued| queued.payload == hash(payload)) else {
            // The message is not tracked here, so an earlier connection enqueued it.
            return !is_current();
        };
        let overtaken = queued.overtaken;
        queued.copies -= 1;
        if queued.copies == 0 {
            self.topics.remove(&topic);
        }
        if self.topics.is_empty() {
            self.topics.shrink_to_fit();
        }
        overtaken && !(self.has_gaps && is_current())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_message_that_another_value_overtook_is_outdated() {
        let mut replays = QueuedReplays::default();
        for topic in ["changed", "changed", "repeated", "quiet"] {
            replays.enqueued(topic, b"old", 10);
        }
        replays.sent_live("changed", b"new");
        replays.sent_live("repeated", b"older");
        replays.sent_live("repeated", b"old");
        let topics = ["changed", "changed", "repeated", "quiet"];
        assert_eq!(topics.map(|topic| replays.is_outdated(topic, b"old", || true)), [true, true, false, false]);
        assert!(replays.topics.is_empty());
    }

    #[test]
    fn the_store_decides_on_a_message_that_is_not_known() {
        let mut replays = QueuedReplays::default();
        replays.enqueued("t", b"new", 1);
        replays.enqueued("beyond the limit", b"old", 1);
        assert!(replays.is_outdated("t", b"old", || false));
        assert!(replays.is_outdated("beyond the limit", b"old", || false));
        assert!(!replays.is_outdated("other", b"old", || true));
        assert!(!replays.is_outdated("t", b"new", || false));
    }

    #[test]
    fn a_message_from_before_an_unsubscribe_does_not_hide_the_current_value() {
        let mut replays = QueuedReplays { has_gaps: true, ..QueuedReplays::default() };
        replays.enqueued("t", b"new", 10);
        replays.sent_live("t", b"old");
        assert!(!replays.is_outdated("t", b"new", || true));
    }
}
