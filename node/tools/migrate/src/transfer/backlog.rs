//! Explains the messages that a tool has found in a source queue, and that are neither moved nor still there.
//!
//! Warren tells of purges and new declarations, and counts what limits remove, so the rest went to consumers. RabbitMQ
//! only counts deliveries, so there the rest is missing, unless the queue can lose messages in a way that has no count.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_client::{Loss, Receipt, Removed};
use warren_metastore::records::QueueMark;

use super::balance::Balance;
use super::marks::{self, STATS_POLL};
use super::report::show;
use super::snapshot::Queue;
use crate::amqp::Amqp;
use crate::api::{Api, Name, path};
use crate::error::Result;

/// A source queue at one moment.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Backlog {
    /// The messages that no consumer has.
    pub found: u64,
    /// It releases its messages to other queues, in which they are found again.
    pub is_holding: bool,
    mark: QueueMark,
    /// RabbitMQ counts no deliveries over AMQP 1.0 or MQTT, and none at all while its rates are off.
    has_uncounted_consumers: bool,
    /// RabbitMQ has delivered or still has all that was ever published to it, and no rule says otherwise.
    is_whole: bool,
    /// Its count of publishes has started again since, and may have caught up.
    was_reset: bool,
}

/// What became of the part of a backlog that was not moved and is gone.
#[derive(Debug, Default, PartialEq)]
pub struct Departures {
    pub balance: Balance,
    /// There can be one without missing messages, if later publishes have made up for them.
    pub loss: Option<Loss>,
}

impl Backlog {
    /// From the statistics alone, for a queue that cannot be asked.
    pub fn estimate(queue: &Queue) -> Self {
        let [published, delivered] = queue.counters;
        let depth = queue.messages.unwrap_or(0);
        Backlog {
            found: depth.saturating_sub(queue.unacknowledged),
            is_holding: queue.is_holding,
            mark: QueueMark {
                depth,
                published,
                delivered,
                message_ttl_ms: queue.message_ttl_ms,
                ..QueueMark::default()
            },
            ..Backlog::default()
        }
    }

    /// `None` if the queue is gone. Its statistics in `queue` are older, so they miss no later delivery.
    pub fn read(source: &mut Amqp, api: &Api, name: &Name, queue: &Queue) -> Result<Option<Self>> {
        let Some(counts) = source.with(&name.0, |channel| channel.count(&name.1))? else { return Ok(None) };
        let mut backlog = Backlog { found: counts.message_count.into(), ..Backlog::estimate(queue) };
        backlog.mark.depth = backlog.found;

        if let Some(mark) = source.with(&name.0, |channel| marks::ask(channel, &name.1))? {
            // The depth also has the delayed messages, but cannot tell them from those that consumers hold.
            if !mark.has_consumers {
                backlog.found = mark.depth;
            }
            backlog.mark = QueueMark { published: backlog.mark.published, delivered: backlog.mark.delivered, ..mark };
        } else {
            // By the listed depth too, since the messages that are newer than the totals could cover an old gap.
            let has_gap = backlog.undelivered(0) > 0 || Backlog::estimate(queue).undelivered(0) > 0;
            backlog.is_whole = !queue.is_warren && !queue.has_length_limit && !has_gap;
            // A session's client comes and goes.
            backlog.has_uncounted_consumers = name.1.starts_with("mqtt-subscription-")
                || (backlog.found > 0 && counts.consumer_count > 0 && has_uncounted_consumers(&details(api, name)?));
        }
        Ok(Some(backlog))
    }

    /// Whether the source tells of purges and counts its drops. Its depth then has the unacknowledged messages too.
    pub fn is_exact(&self) -> bool {
        self.mark.drops.is_some()
    }

    pub fn depth(&self) -> u64 {
        self.mark.depth
    }

    /// The publishes that are neither in the queue nor delivered, if there were at least so many `deliveries`.
    fn undelivered(&self, deliveries: u64) -> u64 {
        self.mark.published.saturating_sub(self.mark.delivered.max(deliveries)).saturating_sub(self.mark.depth)
    }

    /// Makes it the successor of an `earlier` reading. A gap in the totals stays, though statistics can hide it.
    pub fn follow(&mut self, earlier: &Self, departures: &Departures) {
        self.is_whole &= earlier.is_whole && departures.loss.is_none();
    }

    /// Takes note of newer statistics.
    pub fn observe(&mut self, queue: &Queue) {
        let [published, _] = queue.counters;
        self.was_reset |= published < std::mem::replace(&mut self.mark.published, published);
    }

    /// Compares with a later reading, given the messages that the tool has `taken` in between. Until `deadline`, it
    /// waits for statistics that explain a shortfall.
    pub fn settle(&self, mut after: Self, taken: u64, api: &Api, name: &Name, deadline: Instant) -> Result<Departures> {
        let is_short = |after: &Self| matches!(self.departures(after, taken).loss, Some(Loss::Short(_)));
        while is_short(&after) {
            // The depth and the publishes do not grow, or the deliveries would never catch up with them.
            let queue = details(api, name)?;
            // A temporary queue has gone with its last deliveries.
            after.has_uncounted_consumers |= queue.is_null() && self.found == 0;
            let [published, delivered] = Queue::read(&queue).counters;
            after.mark = QueueMark { published: published.min(after.mark.published), delivered, ..after.mark };
            after.has_uncounted_consumers |= has_uncounted_consumers(&queue);
            if !is_short(&after) || Instant::now() >= deadline {
                break;
            }
            std::thread::sleep(STATS_POLL);
        }
        Ok(self.departures(&after, taken))
    }

    fn departures(&self, after: &Self, taken: u64) -> Departures {
        let is_exact = self.is_exact() && after.is_exact();
        let untaken = self.found.saturating_sub(taken);
        let gone = untaken.saturating_sub(after.mark.depth);
        let lost = |missing, loss| Departures { balance: Balance { missing, ..Balance::default() }, loss: Some(loss) };

        match self.break_before(after) {
            // The messages that the queue has now are later ones.
            Some(Loss::Deleted) if is_exact && self.found > 0 => return lost(untaken, Loss::Deleted),
            Some(Loss::Purged) => return lost(untaken, Loss::Purged),
            Some(loss) if gone > 0 => return lost(gone, loss),
            _ if self.is_holding => return Departures::default(),
            _ => {}
        }

        let delivered = if is_exact { 0 } else { after.mark.delivered.saturating_sub(self.mark.delivered) };
        let consumed = delivered.saturating_sub(taken).min(gone);
        let removed = self.removed_by_limits(after, gone - consumed);
        let rest = gone - consumed - removed.expired - removed.evicted;

        // Publishes can refill a queue. Their count lags, so only its total helps, and only while that has added up.
        let has_ttl = self.mark.message_ttl_ms.or(after.mark.message_ttl_ms).is_some();
        let hidden =
            if self.is_whole && !has_ttl { after.undelivered(self.mark.delivered.saturating_add(taken)) } else { 0 };
        let missing = rest.max(hidden);

        let balance = Balance { consumed, removed_in_source: removed, ..Balance::default() };
        if missing == 0 || is_exact || self.has_uncounted_consumers || after.has_uncounted_consumers {
            Departures { balance: Balance { consumed: consumed + rest, ..balance }, loss: None }
        } else {
            Departures { balance: Balance { missing, ..balance }, loss: Some(Loss::Short(missing)) }
        }
    }

    /// An event since this reading that can take any number of messages.
    pub fn break_before(&self, after: &Self) -> Option<Loss> {
        let before = self.mark;
        let now = after.mark;
        if !(self.is_exact() && after.is_exact()) {
            // No API tells when a queue was declared, but its counters start again. They also do with its node.
            (self.was_reset || now.published < before.published || now.delivered < before.delivered)
                .then_some(Loss::Deleted)
        } else if now.queue != before.queue {
            Some(Loss::Deleted)
        } else if now.purge.is_some() && now.purge != before.purge {
            Some(Loss::Purged)
        } else {
            Receipt { before, ..Receipt::default() }.spans_restart(&now).then_some(Loss::Restarted)
        }
    }

    /// How many of `gone` messages the queue's limits explain. Where nothing counts them, a time to live explains all.
    pub fn removed_by_limits(&self, after: &Self, gone: u64) -> Removed {
        if self.break_before(after).is_some() {
            return Removed::default();
        }
        let Some((old, new)) = self.mark.drops.zip(after.mark.drops) else {
            let has_ttl = self.mark.message_ttl_ms.or(after.mark.message_ttl_ms).is_some();
            return Removed { expired: if has_ttl { gone } else { 0 }, evicted: 0 };
        };
        let expired = new.expired.saturating_sub(old.expired).min(gone);
        Removed { expired, evicted: new.evicted.saturating_sub(old.evicted).min(gone - expired) }
    }

    /// Says what has happened to the queue.
    pub fn describe(&self, name: &Name, loss: Loss, taken: u64) -> String {
        let event = match loss {
            Loss::Deleted => "has disappeared with messages, and exists again".to_owned(),
            Loss::Short(count) => {
                format!("lacks {count} messages, which were purged or had a time to live of their own")
            }
            Loss::Purged | Loss::Restarted | Loss::Limited(_) => loss.to_string(),
        };
        format!(
            "queue {} {event}: {} messages were seen in it, and at least {taken} were taken",
            show(name),
            self.found
        )
    }
}

/// Null if the queue is gone.
fn details(api: &Api, (vhost, name): &Name) -> Result<Value> {
    Ok(api.find(&path(&["queues", vhost, name]))?.unwrap_or_default())
}

fn has_uncounted_consumers(queue: &Value) -> bool {
    let mut consumers = queue["consumer_details"].as_array().into_iter().flatten();
    consumers.any(|consumer| consumer["channel_details"]["name"].is_null() || queue["message_stats"].is_null())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_metastore::records::DropCounts;

    use super::*;

    fn backlog(mark: QueueMark) -> Backlog {
        Backlog { found: mark.depth, mark, ..Backlog::default() }
    }

    /// The loss, and the messages that were consumed, have expired, and are missing, after the tool has taken two.
    fn outcome(before: QueueMark, after: Backlog) -> (Option<Loss>, [u64; 3]) {
        let Departures { balance, loss } = backlog(before).departures(&after, 2);
        (loss, [balance.consumed, balance.removed_in_source.expired, balance.missing])
    }

    #[test]
    fn in_warren_neither_clients_nor_a_time_to_live_hide_a_loss() {
        let drops = Some(DropCounts::default());
        let before = QueueMark { queue: Some(1), depth: 10, message_ttl_ms: Some(1), drops, ..QueueMark::default() };
        let after = QueueMark { depth: 1, drops: Some(DropCounts { expired: 3, ..DropCounts::default() }), ..before };
        let check = |after| outcome(before, backlog(after));

        assert_eq!(check(after), (None, [4, 3, 0]));
        assert_eq!(check(QueueMark { purge: Some(1), depth: 50, ..after }), (Some(Loss::Purged), [0, 0, 8]));
        assert_eq!(check(QueueMark { queue: Some(2), depth: 50, ..after }), (Some(Loss::Deleted), [0, 0, 8]));
        assert_eq!(check(QueueMark { process: 2, ..after }), (Some(Loss::Restarted), [0, 0, 7]));
        assert_eq!(check(QueueMark { process: 2, depth: 8, ..after }), (None, [0, 0, 0]));
    }

    #[test]
    fn in_rabbitmq_each_message_needs_a_delivery_unless_nothing_would_count_it() {
        let before = QueueMark { depth: 10, published: 15, delivered: 5, ..QueueMark::default() };
        let after = QueueMark { depth: 1, delivered: 11, ..before };
        let expiring = QueueMark { message_ttl_ms: Some(1), ..after };
        let check = |after| outcome(before, backlog(after));

        assert_eq!(check(after), (Some(Loss::Short(3)), [4, 0, 3]));
        assert_eq!(check(QueueMark { delivered: 14, ..after }), (None, [7, 0, 0]));
        assert_eq!(check(expiring), (None, [4, 3, 0]));
        assert_eq!(check(QueueMark { published: 0, ..expiring }), (Some(Loss::Deleted), [0, 0, 7]));
        assert_eq!(outcome(before, Backlog { has_uncounted_consumers: true, ..backlog(after) }), (None, [7, 0, 0]));
    }

    #[test]
    fn a_refill_hides_no_purge_in_a_queue_whose_totals_have_added_up() {
        let before = backlog(QueueMark { depth: 10, published: 12, delivered: 5, ..QueueMark::default() });
        let loss = |is_whole, depth| {
            let after = backlog(QueueMark { depth, published: 35, ..before.mark });
            Backlog { is_whole, ..before }.departures(&after, 2).loss
        };
        assert_eq!([loss(true, 28), loss(true, 20), loss(false, 20)], [None, Some(Loss::Short(8)), None]);
    }

    #[test]
    fn only_consumers_on_channels_are_counted() {
        let queue = |channel| json!({"message_stats": {}, "consumer_details": [{"channel_details": channel}]});
        assert!(has_uncounted_consumers(&queue(json!({}))));
        assert!(!has_uncounted_consumers(&queue(json!({"name": "a -> b (1)"}))));
    }
}
