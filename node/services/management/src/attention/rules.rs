//! Decides what is wrong with one queue, and puts it into words.

use warren_broker::ConsumerStatus;
use warren_broker::queue_rpc::protocol::{ConsumerStats, QueueStats};
use warren_broker::session::client_tag;

use super::{Problem, Thresholds};
use crate::stats::ages::{self, Age};
use crate::stats::drops::Dropped;

/// A backlog grows if it rose in each of this many parts of the window, so that one burst does not count.
pub const GROWTH_STEPS: usize = 4;
/// A backlog counts as growing only if messages also wait for the window's length divided by this number, because the
/// depth of a busy, healthy queue also rises at times.
const GROWTH_WAIT_DIVISOR: u64 = 20;

/// What is known of a queue.
pub struct Evidence<'a> {
    pub stats: &'a QueueStats,
    pub thresholds: Thresholds,
    pub oldest: Option<Age>,
    pub has_dead_letters: bool,
    pub paused_by: Option<String>,
    /// The queue keeps messages by design, so its backlog is not reported.
    pub is_meant_to_hold: bool,
    /// Samples of the number of ready messages over the period that is checked for growth, oldest first.
    pub ready_history: [u64; GROWTH_STEPS + 1],
}

impl Evidence<'_> {
    /// Each problem with its reason.
    pub fn problems(&self) -> Vec<(Problem, String)> {
        let mut checks = vec![
            (Problem::NotAcknowledging, self.not_acknowledging()),
            (Problem::Paused, self.paused_by.as_ref().map(|user| format!("Deliveries were paused by {user}."))),
        ];
        if !self.is_meant_to_hold {
            let unread = if self.has_dead_letters { Problem::DeadLetters } else { Problem::NoConsumers };
            checks.extend([
                (Problem::Growing, self.growing()),
                (unread, self.unread()),
                (Problem::OldMessages, self.old()),
            ]);
        }
        checks.into_iter().filter_map(|(problem, reason)| Some((problem, reason?))).collect()
    }

    /// The stalled consumer that has held a delivery the longest, and for how many seconds. The seconds are `None` for
    /// a consumer that has timed out.
    pub fn stalled_consumer(&self) -> Option<(&ConsumerStats, Option<u64>)> {
        self.stalled_consumers().max_by_key(|(_, seconds)| *seconds)
    }

    fn stalled_consumers(&self) -> impl Iterator<Item = (&ConsumerStats, Option<u64>)> {
        self.stats.consumers.iter().filter(|consumer| consumer.ack_required).filter_map(|consumer| {
            let held = ages::oldest_delivery(consumer).filter(|held| *held >= u64::from(self.thresholds.unacked_for));
            (held.is_some() || consumer.status == ConsumerStatus::TimedOut).then_some((consumer, held))
        })
    }

    fn not_acknowledging(&self) -> Option<String> {
        let (consumer, seconds) = self.stalled_consumer()?;
        let tag = String::from_utf8_lossy(client_tag(&consumer.tag));
        let held = counted(consumer.unacknowledged.unwrap_or_default(), "unacknowledged message");
        let first = match seconds {
            Some(seconds) => format!("Consumer '{tag}' holds {held}, the oldest for {}.", duration(seconds)),
            None => format!("Consumer '{tag}' timed out, and gets nothing until it acknowledges."),
        };
        Some(match self.stalled_consumers().count() {
            0 | 1 => first,
            all => format!("{first} In all, {all} consumers are late."),
        })
    }

    fn growing(&self) -> Option<String> {
        let [from, ..] = self.ready_history;
        let now = self.stats.ready;
        let window = u64::from(self.thresholds.growing_for);
        let waits = self.oldest.is_none_or(|age| age.seconds >= window / GROWTH_WAIT_DIVISOR);
        (waits && now > from && self.ready_history.is_sorted_by(|before, after| before < after))
            .then(|| format!("Ready messages rose from {from} to {now} in {}.", duration(window)))
    }

    fn unread(&self) -> Option<String> {
        (self.stats.ready > 0 && self.stats.consumers.is_empty()).then(|| {
            let noun = if self.has_dead_letters { "dead letter" } else { "ready message" };
            format!("It has {} and no consumer.", counted(self.stats.ready, noun))
        })
    }

    fn old(&self) -> Option<String> {
        let age = self.oldest?;
        let bound = if age.is_lower_bound { "at least " } else { "" };
        (age.seconds >= u64::from(self.thresholds.older_than))
            .then(|| format!("Its oldest message has waited for {bound}{}.", duration(age.seconds)))
    }
}

/// A sentence for each reason with a recent drop.
pub fn dropping(drops: &[Dropped], thresholds: Thresholds) -> Option<String> {
    let sentence = |dropped: &Dropped| {
        let ago = warren_env::time::since_epoch().as_secs().saturating_sub(dropped.last_at / 1000);
        let messages = counted(dropped.messages, "message");
        let why = why(&dropped.reason);
        (ago < u64::from(thresholds.dropped_within))
            .then(|| format!("It dropped {messages} {why}, the last {} ago.", duration(ago)))
    };
    Some(drops.iter().filter_map(sentence).collect::<Vec<_>>().join(" ")).filter(|text| !text.is_empty())
}

fn why(reason: &str) -> &'static str {
    match reason {
        "maxlen" => "at its length limit",
        "expired" => "that expired",
        "rejected" => "that consumers rejected",
        "delivery_limit" => "at its delivery limit",
        "no_exchange" => "because its dead-letter exchange does not exist",
        "unroutable" => "that its dead-letter exchange routes nowhere",
        "slow_subscriber" => "that its subscriber was too slow for",
        "unavailable" => "that arrived while it was unavailable",
        "full" => "that arrived without a confirm while it was full",
        "qos0_redelivery" => "that its QoS 0 subscriber may have been sent before",
        "cycle" => "in a dead-letter cycle",
        "refused" => "that its dead-letter queue refused",
        "discarded" => "that waited as dead letters until an operator discarded them",
        _ => "that could not be dead-lettered",
    }
}

pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a duration in the largest unit that fits into it at least twice, such as "90 minutes".
pub fn duration(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, "second"));
    counted(seconds / size, unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grows(ready_history: [u64; GROWTH_STEPS + 1], ready: u64, waited_s: u64) -> bool {
        let evidence = Evidence {
            stats: &QueueStats { ready, ..QueueStats::default() },
            thresholds: Thresholds::default(),
            oldest: Some(Age { seconds: waited_s, is_lower_bound: false }),
            has_dead_letters: false,
            paused_by: None,
            is_meant_to_hold: false,
            ready_history,
        };
        evidence.growing().is_some()
    }

    #[test]
    fn only_a_steady_rise_that_makes_messages_wait_is_growth() {
        assert!(grows([0, 10, 20, 30, 40], 41, 100));
        assert!(!grows([0, 0, 900, 900, 900], 900, 100), "one burst");
        assert!(!grows([0, 10, 20, 30, 40], 41, 0), "consumers keep up");
        assert!(!grows([0, 10, 20, 30, 40], 0, 100), "purged since");
    }
}
