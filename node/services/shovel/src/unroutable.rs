//! Keeps the messages for which a shovel's destination has no route, without holding up the others.
//!
//! Such a message stays unacknowledged at the source. The first ones also stay in memory, and are published again from
//! there. Of later ones only the delivery tag is kept, by exchange and routing key. They are requeued once a copy in
//! memory has shown that their key has a route, because each requeue may count towards the source's delivery limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use warren_proto::message::Message;

use crate::error::Error;
use crate::job::hash;
use crate::pump::Held;
use crate::refusals::describe;

/// Pause before the copies in memory are published again.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Bounds on the copies in memory, and so on the traffic of one retry. The first message with a new routing key may
/// exceed them up to twice, so that one key without a route does not crowd out all others.
const MAX_COPIES: usize = 500;
const MAX_COPY_BYTES: usize = 2 << 20;
/// The number of kept messages at which the shovel takes no further ones. Each costs memory at the source, and is read
/// again after a reconnect.
const MAX_KEPT: usize = 100_000;
const FULL: &str = "stopped reading, because too many messages have no route at the destination; add a binding, or set \
                    dest-unroutable to drop";

/// What a pump does with a message that reaches no queue.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum OnUnroutable {
    Keep,
    Drop,
}

/// Which messages get a copy in memory.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Copies {
    /// The source cannot deliver a message again.
    All,
    Bounded,
    /// The node's memory for shovels is spent.
    One,
}

/// Where a message is kept.
#[derive(Debug, PartialEq)]
pub enum Kept {
    /// It was kept before, and this was a retry.
    Already,
    InMemory,
    AtSource,
}

#[derive(Default)]
pub struct Unroutable {
    /// The copies that wait for `retry_at`.
    waiting: Vec<Held>,
    retry_at: Option<Instant>,
    /// The tags of all copies, including those that are being retried.
    copies: BTreeSet<u64>,
    copy_bytes: usize,
    /// The tags of the messages without a copy, by the hash of their exchange and routing key.
    at_source: BTreeMap<u64, Vec<u64>>,
    at_source_count: usize,
    /// The tag of the copy that the status names, and the text.
    named: Option<(u64, String)>,
}

impl Unroutable {
    pub fn count(&self) -> usize {
        self.copies.len() + self.at_source_count
    }

    /// How many copies are being published again.
    pub fn retrying(&self) -> usize {
        self.copies.len() - self.waiting.len()
    }

    pub fn is_full(&self) -> bool {
        self.count() >= MAX_KEPT
    }

    pub fn copy_bytes(&self) -> usize {
        self.copy_bytes
    }

    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// What the status says while a message is kept.
    pub fn problem(&self) -> Option<&str> {
        if self.is_full() {
            return Some(FULL);
        }
        self.named.as_ref().filter(|_| self.count() > 0).map(|(_, text)| text.as_str())
    }

    pub fn keep(&mut self, held: Held, copies: Copies) -> Kept {
        let kept = if self.copies.contains(&held.tag) {
            Kept::Already
        } else if self.admit_copy(&held.message, copies) {
            self.copies.insert(held.tag);
            self.copy_bytes += held.message.encoded_len();
            Kept::InMemory
        } else {
            self.at_source.entry(address(&held.message)).or_default().push(held.tag);
            self.at_source_count += 1;
            return Kept::AtSource;
        };

        // Name the same message for as long as it waits, since each change of the status is logged.
        if self.named.as_ref().is_none_or(|(tag, _)| !self.copies.contains(tag)) {
            self.named = Some((held.tag, describe(&held.message, &Error::NoRoute)));
        }
        self.waiting.push(held);
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_DELAY);
        kept
    }

    fn admit_copy(&mut self, message: &Message, copies: Copies) -> bool {
        let is_below = |factor| self.copies.len() < factor * MAX_COPIES && self.copy_bytes < factor * MAX_COPY_BYTES;
        match copies {
            Copies::All => true,
            Copies::One => self.copies.is_empty(),
            Copies::Bounded if is_below(1) => true,
            // The empty entry notes that this key has its copy.
            Copies::Bounded if is_below(2) && !self.at_source.contains_key(&address(message)) => {
                self.at_source.insert(address(message), Vec::new());
                true
            }
            Copies::Bounded => false,
        }
    }

    /// The copies to publish again, oldest first. Each has to come back through `keep` or `note_confirmed`.
    pub fn take_retries(&mut self) -> Vec<Held> {
        self.retry_at = None;
        self.waiting.sort_by_key(|held| held.tag);
        std::mem::take(&mut self.waiting)
    }

    /// Notes that a queue has taken a message. Returns the tags that the source should deliver again.
    pub fn note_confirmed(&mut self, held: &Held) -> Vec<u64> {
        if !self.copies.remove(&held.tag) {
            return Vec::new();
        }
        self.copy_bytes -= held.message.encoded_len();

        // Without any copy, nothing would notice a route for the remaining keys.
        let tags = match self.copies.is_empty() {
            true => std::mem::take(&mut self.at_source).into_values().flatten().collect(),
            false => self.at_source.remove(&address(&held.message)).unwrap_or_default(),
        };
        self.at_source_count -= tags.len();
        tags
    }
}

/// A hash of a message's exchange and routing key.
pub fn address(message: &Message) -> u64 {
    hash(hash(0, message.exchange().as_bytes()), message.routing_key())
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use warren_proto::amqp091::Properties;

    use super::*;

    fn held(tag: u64, key: &str) -> Held {
        let properties = Properties::default().to_bytes();
        let message = Message::new(&mut BytesMut::new(), "x", key.as_bytes(), &properties, Bytes::new());
        Held { tag, message, announced: Default::default() }
    }

    #[tokio::test]
    async fn a_route_for_one_key_brings_back_only_the_messages_with_that_key() {
        let mut kept = Unroutable::default();
        for tag in 0..1000 {
            kept.keep(held(tag, "dead"), Copies::Bounded);
        }
        let late = [1000, 1001, 1002].map(|tag| kept.keep(held(tag, "late"), Copies::Bounded));
        assert_eq!(late, [Kept::InMemory, Kept::AtSource, Kept::AtSource]);

        for retry in kept.take_retries() {
            if retry.tag == 1000 {
                assert_eq!(kept.note_confirmed(&retry), [1001, 1002]);
            } else {
                assert_eq!(kept.keep(retry, Copies::Bounded), Kept::Already);
            }
        }
        assert_eq!(kept.count(), 1000);
        assert!(kept.problem().unwrap().contains("\"dead\""));
    }

    #[tokio::test]
    async fn the_last_copy_brings_back_all_other_messages() {
        let mut kept = Unroutable::default();
        for (tag, key) in [(1, "a"), (2, "b")] {
            kept.keep(held(tag, key), Copies::One);
        }
        assert!(kept.note_confirmed(&held(3, "b")).is_empty(), "only a retry shows that a route is new");
        assert_eq!(kept.note_confirmed(&held(1, "a")), [2]);
        assert_eq!((kept.count(), kept.copy_bytes(), kept.problem()), (0, 0, None));
    }

    #[tokio::test]
    async fn the_status_says_when_no_more_messages_are_kept() {
        let mut kept = Unroutable::default();
        for tag in 0..MAX_KEPT as u64 {
            kept.keep(held(tag, "dead"), Copies::Bounded);
        }
        assert_eq!(kept.problem(), Some(FULL));
        assert_eq!(kept.take_retries().len(), MAX_COPIES + 1);
    }
}
