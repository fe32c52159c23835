//! Paces the retries of messages that an exchange of another broker has rejected.
//!
//! A publish is rejected if one of its queues is full, and the other queues keep it. RabbitMQ cannot tell a retry from a
//! new message, so each retry gives those queues another copy. Therefore only one message, the *probe*, is retried at a
//! time, with a growing delay. Each retry that succeeds releases two more, as in TCP's slow start. A destination that
//! has room again is soon back at full speed, and one that has little room rejects about as many retries as it takes.
//!
//! New messages are not held back, since they may be for other queues. For the same reason the probes take turns among
//! the routing keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::pump::Held;
use crate::unroutable::address;

/// The delay before the first probe. It doubles with each probe, until a retry succeeds.
const MIN_DELAY: Duration = Duration::from_millis(500);
/// Bounds the time that a destination with room waits for the next probe.
const MAX_DELAY: Duration = Duration::from_secs(30);
/// How many messages a successful retry releases.
const GROWTH: usize = 2;

struct Waiting {
    /// The hash of its exchange and routing key.
    address: u64,
    held: Held,
}

#[derive(Default)]
pub struct Rejected {
    /// By delivery tag.
    waiting: BTreeMap<u64, Waiting>,
    /// The tags of the released messages that have no outcome yet.
    retrying: BTreeSet<u64>,
    /// The addresses whose latest retry was rejected. They wait until each other address has had its probe.
    full: BTreeSet<u64>,
    /// The number of probes since a retry last succeeded.
    probes: u32,
    probe_at: Option<Instant>,
}

impl Rejected {
    /// How many messages wait for their release.
    pub fn count(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a released message has no outcome yet.
    pub fn is_retrying(&self) -> bool {
        !self.retrying.is_empty()
    }

    /// When to call [`Self::take_probe`]. `None` while a retry is under way, since its outcome decides that.
    pub fn probe_at(&self) -> Option<Instant> {
        self.probe_at.filter(|_| !self.is_retrying() && !self.waiting.is_empty())
    }

    pub fn keep(&mut self, held: Held) {
        let address = address(&held.message);
        let is_retry = self.retrying.remove(&held.tag);
        if is_retry {
            self.full.insert(address);
        }
        if is_retry || self.waiting.is_empty() {
            let delay = MIN_DELAY.saturating_mul(2_u32.saturating_pow(self.probes)).min(MAX_DELAY);
            self.probe_at = Some(Instant::now() + delay);
        }
        self.waiting.insert(held.tag, Waiting { address, held });
    }

    /// The oldest message whose address is next in turn.
    pub fn take_probe(&mut self) -> Option<Held> {
        self.probes = self.probes.saturating_add(1);
        self.release().or_else(|| {
            self.full.clear();
            self.release()
        })
    }

    /// Notes that a message was published without a rejection. Returns the messages to publish again now.
    pub fn note_accepted(&mut self, held: &Held) -> Vec<Held> {
        if !self.retrying.remove(&held.tag) {
            return Vec::new();
        }
        self.probes = 0;
        self.full.remove(&address(&held.message));
        std::iter::from_fn(|| self.release()).take(GROWTH).collect()
    }

    fn release(&mut self) -> Option<Held> {
        let (&tag, _) = self.waiting.iter().find(|(_, waiting)| !self.full.contains(&waiting.address))?;
        self.retrying.insert(tag);
        self.waiting.remove(&tag).map(|waiting| waiting.held)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytes::{Bytes, BytesMut};
    use tokio::time::sleep_until;
    use warren_proto::amqp091::Properties;
    use warren_proto::message::Message;

    use super::*;

    /// One rejected message for each routing key, with tags from 0.
    fn with_keys(keys: &[&str]) -> Rejected {
        let mut rejected = Rejected::default();
        for (tag, key) in (0..).zip(keys) {
            let properties = Properties::default().to_bytes();
            let message = Message::new(&mut BytesMut::new(), "x", key.as_bytes(), &properties, Bytes::new());
            rejected.keep(Held { tag, message, announced: Default::default() });
        }
        rejected
    }

    /// Waits for the next probe, and publishes it and all that it releases. Returns the tags of these retries.
    async fn retry(rejected: &mut Rejected, mut accepts: impl FnMut(&Held) -> bool) -> Vec<u64> {
        sleep_until(rejected.probe_at().unwrap()).await;
        let mut due = VecDeque::from_iter(rejected.take_probe());
        let mut published = Vec::new();
        while let Some(held) = due.pop_front() {
            published.push(held.tag);
            if accepts(&held) {
                due.extend(rejected.note_accepted(&held));
            } else {
                rejected.keep(held);
            }
        }
        published
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_that_stays_full_costs_two_retries_a_minute() {
        let mut rejected = with_keys(&["full"; 1000]);
        let start = Instant::now();
        let mut published = Vec::new();
        while start.elapsed() < Duration::from_secs(3600) {
            published.extend(retry(&mut rejected, |_| false).await);
        }
        assert_eq!(published, [0; 125]);

        let freed = Instant::now();
        assert_eq!(retry(&mut rejected, |_| true).await, Vec::from_iter(0..1000));
        assert_eq!(freed.elapsed(), MAX_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_rejection_delays_all_messages_by_one_probe() {
        let mut rejected = with_keys(&["full"; 1000]);
        let start = Instant::now();
        assert_eq!(retry(&mut rejected, |_| true).await, Vec::from_iter(0..1000));
        assert_eq!((start.elapsed(), rejected.count(), rejected.probe_at()), (MIN_DELAY, 0, None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_with_little_room_rejects_about_as_many_retries_as_it_takes() {
        let mut rejected = with_keys(&["full"; 1000]);
        let published = retry(&mut rejected, |held| held.tag < 10).await;
        assert_eq!((published.len(), rejected.count()), (21, 990));
        assert_eq!(rejected.probe_at(), Some(Instant::now() + MIN_DELAY));
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_that_stays_full_holds_up_no_other_routing_key() {
        let mut rejected = with_keys(&["full", "full", "freed", "freed"]);
        let accepts = |held: &Held| held.message.routing_key() == b"freed";
        assert_eq!(retry(&mut rejected, accepts).await, [0]);
        assert_eq!(retry(&mut rejected, accepts).await, [2, 3]);
        assert_eq!(retry(&mut rejected, accepts).await, [0]);
    }
}
