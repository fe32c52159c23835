//! The final check of every tool that puts messages into a queue: has the queue kept what it confirmed?
//!
//! A depth cannot show that while other clients use the queue. But apart from its clients and its own rules, only three
//! events take a confirmed message: a deletion of the queue, a purge, and a restart of its only node. Each changes the
//! queue's [`QueueMark`]. So a tool reads the mark before its first message, stores it where a repeated run finds it,
//! and compares at its end. If a broker reports neither deletions nor purges, the tool also checks that the queue's
//! depth matches its counts of publishes and deliveries.
//!
//! The mark also counts what the queue's limits remove. Such messages count as [`Removed`] if the limit stayed as the
//! tool found it, and as a [`Loss`] otherwise.

use serde::{Deserialize, Serialize};
use warren_metastore::records::QueueMark;

/// By how much two estimates of one start may differ. They come from an uptime that is sampled now and then.
const START_TOLERANCE_MS: u64 = 60_000;

/// What a queue was given since a mark.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// Read before the first message was sent.
    pub before: QueueMark,
    /// Messages that the queue has confirmed.
    pub confirmed: u64,
    /// Further ones that it may have confirmed to a run that was killed.
    pub uncounted: u64,
}

/// Why a queue may have lost messages. The text follows the queue's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum Loss {
    #[error("was deleted")]
    Deleted,
    #[error("was purged")]
    Purged,
    #[error("is not replicated, and its node has restarted")]
    Restarted,
    #[error("lacks {0} messages under another time to live or length limit than they had")]
    Limited(u64),
    #[error("lacks {0} messages that neither its deliveries nor their deadlines explain")]
    Short(u64),
}

/// Messages that a queue's limits have removed since a mark. Other publishers' messages can be among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// By a length limit.
    pub evicted: u64,
    /// By their own or the queue's time to live.
    pub expired: u64,
}

impl std::ops::Add for Removed {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Removed { evicted: self.evicted + other.evicted, expired: self.expired + other.expired }
    }
}

impl Receipt {
    /// Compares with the queue's mark at the end, which is `None` if the queue is gone. `expired` messages are known to
    /// be past their deadlines; that matters only for a mark without an identity.
    pub fn check(&self, after: Option<&QueueMark>, expired: u64) -> Result<(), Loss> {
        if self.given() == 0 {
            return Ok(());
        }
        let before = &self.before;
        let after = after.filter(|after| after.queue == before.queue).ok_or(Loss::Deleted)?;
        if after.purge.is_some() && after.purge != before.purge {
            return Err(Loss::Purged);
        }

        let expected = before.depth.saturating_add(self.confirmed);
        if self.spans_restart(after) {
            // A durable queue's messages survive a restart of the process. A reboot may have lost them, since the node
            // may run without `classic_queue.fsync`. A restart also forgets purges and may find corrupt files, so
            // require exactly the expected depth.
            let is_written = self.uncounted == 0 && after.boot.is_some();
            let is_kept = is_written && after.boot == before.boot && after.depth == expected;
            return if is_kept { Ok(()) } else { Err(Loss::Restarted) };
        }

        // Messages that a changed limit has removed count as lost, because the tool checked only the limits that the
        // queue had at the start.
        let limited = self.removed_by_changed_limits(after);
        if limited > 0 {
            return Err(Loss::Limited(limited));
        }
        if after.queue.is_some() { Ok(()) } else { self.check_counts(after, expired) }
    }

    /// Each count is at most what the queue was given.
    pub fn removed(&self, after: &QueueMark) -> Removed {
        let Some((old, new)) = self.before.drops.zip(after.drops) else { return Removed::default() };
        Removed {
            evicted: new.evicted.saturating_sub(old.evicted).min(self.given()),
            expired: new.expired.saturating_sub(old.expired).min(self.given()),
        }
    }

    fn removed_by_changed_limits(&self, after: &QueueMark) -> u64 {
        let before = &self.before;
        let is_lower =
            |limit: fn(&QueueMark) -> Option<u64>| limit(after).unwrap_or(u64::MAX) < limit(before).unwrap_or(u64::MAX);
        let has_lower_length = is_lower(|mark| mark.max_length) || is_lower(|mark| mark.max_length_bytes);
        let has_lower_ttl = is_lower(|mark| mark.message_ttl_ms);

        let Some((old, new)) = before.drops.zip(after.drops) else {
            // Without drop counts, infer the loss from the depth. Do not blame a lower TTL if the queue has consumers,
            // which also reduce the depth.
            let is_consumed = before.has_consumers || after.has_consumers;
            let short = before.depth.saturating_add(self.confirmed).saturating_sub(after.depth).min(self.confirmed);
            return if has_lower_length || (has_lower_ttl && !is_consumed) { short } else { 0 };
        };

        // Find out whether a limit was lower at any time between the marks: it is then either still lower, or the queue
        // has counted a raise. That count lags behind the metadata, but if the queue began without a limit, any
        // eviction proves a change.
        let was_unlimited = before.max_length.or(before.max_length_bytes).is_none();
        let has_other_length = was_unlimited || has_lower_length || new.length_raises != old.length_raises;
        let Removed { evicted, expired } = self.removed(after);
        let evicted = if has_other_length { evicted } else { 0 };
        let expired = if has_lower_ttl || new.ttl_raises != old.ttl_raises { expired } else { 0 };
        evicted.saturating_add(expired).min(self.given())
    }

    fn check_counts(&self, after: &QueueMark, expired: u64) -> Result<(), Loss> {
        let before = &self.before;
        let published = match after.published.checked_sub(before.published) {
            // The counter went down although the node did not restart, so the queue was deleted and declared again.
            None if after.process == before.process => return Err(Loss::Deleted),
            published => published.unwrap_or(0).clamp(self.confirmed, self.given()),
        };

        let delivered = after.delivered.saturating_sub(before.delivered);
        let explained = after.depth.saturating_add(delivered).saturating_add(expired);
        match before.depth.saturating_add(published).saturating_sub(explained).min(published) {
            0 => Ok(()),
            short => Err(Loss::Short(short)),
        }
    }

    /// Whether the messages may have been on one node alone when that restarted.
    pub fn spans_restart(&self, after: &QueueMark) -> bool {
        let before = &self.before;
        let is_other =
            after.process != before.process || after.started_ms.abs_diff(before.started_ms) > START_TOLERANCE_MS;
        is_other && !(before.is_replicated && after.is_replicated)
    }

    /// The messages that the queue has got, at most.
    pub fn given(&self) -> u64 {
        self.confirmed.saturating_add(self.uncounted)
    }

    /// How many of them a loss may have taken.
    pub fn unverified(&self, loss: Loss) -> u64 {
        match loss {
            Loss::Deleted | Loss::Purged | Loss::Restarted => self.given(),
            Loss::Limited(count) | Loss::Short(count) => count,
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::DropCounts;

    use super::*;

    /// Ten messages behind five older ones.
    fn receipt(queue: Option<u64>) -> Receipt {
        let before = QueueMark { queue, boot: queue, depth: 5, published: 5, ..QueueMark::default() };
        Receipt { before, confirmed: 10, ..Receipt::default() }
    }

    #[test]
    fn other_clients_neither_hide_a_loss_nor_look_like_one() {
        let receipt = receipt(Some(1));
        for depth in [0, 15, 100] {
            let after = QueueMark { depth, ..receipt.before };
            assert_eq!(receipt.check(Some(&after), 0), Ok(()));
            assert_eq!(receipt.check(Some(&QueueMark { queue: Some(2), ..after }), 0), Err(Loss::Deleted));
            assert_eq!(receipt.check(Some(&QueueMark { purge: Some(2), ..after }), 0), Err(Loss::Purged));
            let rebooted = QueueMark { process: 2, boot: Some(2), ..after };
            assert_eq!(receipt.check(Some(&rebooted), 0), Err(Loss::Restarted));
        }
        assert_eq!(receipt.check(None, 0), Err(Loss::Deleted));
    }

    #[test]
    fn a_consumer_does_not_excuse_a_lowered_length_limit() {
        let receipt = receipt(Some(1));
        let after = QueueMark { depth: 7, max_length: Some(7), has_consumers: true, ..receipt.before };
        assert_eq!(receipt.check(Some(&after), 0), Err(Loss::Limited(8)));
    }

    #[test]
    fn drops_are_a_loss_only_under_a_limit_that_has_changed() {
        let mut receipt = receipt(Some(1));
        let old = DropCounts { evicted: 1, expired: 1, length_raises: 1, ttl_raises: 1 };
        receipt.before.drops = Some(old);
        receipt.before.max_length = Some(15);
        let after = |drops| QueueMark { drops: Some(drops), has_consumers: true, ..receipt.before };
        let check = |drops| receipt.check(Some(&after(drops)), 0);

        let new = DropCounts { evicted: 4, expired: 3, ..old };
        assert_eq!(check(new), Ok(()));
        assert_eq!(receipt.removed(&after(new)), Removed { evicted: 3, expired: 2 });
        assert_eq!(check(DropCounts { length_raises: 2, ..new }), Err(Loss::Limited(3)));
        assert_eq!(check(DropCounts { ttl_raises: 2, ..new }), Err(Loss::Limited(2)));
        assert_eq!(check(DropCounts { length_raises: 2, ttl_raises: 2, ..old }), Ok(()));
    }

    #[test]
    fn a_restart_passes_only_if_it_cannot_have_cost_a_message() {
        let mut receipt = receipt(Some(1));
        let after = QueueMark { process: 2, depth: 15, ..receipt.before };
        assert_eq!(receipt.check(Some(&after), 0), Ok(()));
        assert_eq!(receipt.check(Some(&QueueMark { boot: Some(2), ..after }), 0), Err(Loss::Restarted));
        assert_eq!(receipt.check(Some(&QueueMark { depth: 16, ..after }), 0), Err(Loss::Restarted));
        assert_eq!(Receipt { uncounted: 1, ..receipt }.check(Some(&after), 0), Err(Loss::Restarted));

        receipt.before.is_replicated = true;
        assert_eq!(receipt.check(Some(&QueueMark { process: 2, boot: Some(2), ..receipt.before }), 0), Ok(()));
    }

    #[test]
    fn without_an_identity_each_delivery_or_deadline_explains_one_message() {
        let receipt = receipt(None);
        let after = QueueMark { depth: 8, delivered: 4, published: 18, has_consumers: true, ..receipt.before };
        assert_eq!(receipt.check(Some(&after), 3), Ok(()));
        assert_eq!(receipt.check(Some(&after), 1), Err(Loss::Short(2)));
        assert_eq!(Receipt { uncounted: 9, ..receipt }.check(Some(&after), 3), Err(Loss::Short(3)));
        assert_eq!(receipt.check(Some(&QueueMark { published: 0, ..after }), 3), Err(Loss::Deleted));
        assert_eq!(receipt.check(Some(&QueueMark { started_ms: 100_000, ..after }), 3), Err(Loss::Restarted));
    }
}
