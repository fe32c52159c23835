//! Records the messages that queues drop.
//!
//! The drops of one queue for one reason form a *series*. Its first drop is recorded at once, and the others in
//! summaries at growing intervals. Every message is counted in exactly one entry.

pub(super) mod compaction;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::dead_letter::DroppingQueue;
use warren_env::time::{Instant, since_epoch};
use warren_proto::ids::GroupId;

use super::entry::format_time;

/// How often the queues' counts are collected.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between the entries of a series doubles from the first of these to the second. A series ends when it
/// has had nothing to record for the longest interval.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(900);
/// The most entries of one poll, so that a fleet of slow subscribers cannot keep the disk busy. The others wait.
const MAX_ENTRIES_PER_POLL: usize = 100;
/// The memory for all series, about 20,000 with names of the greatest length. Temporary queues may take half of it.
const MAX_BYTES: usize = 16 << 20;
/// The most that one series takes, with its names and its share of the table.
const SERIES_BYTES: usize = 800;

/// Which summaries to record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    Due,
    /// The node stops.
    All,
}

/// The open series of a node.
#[derive(Default)]
pub(super) struct Drops(BTreeMap<(GroupId, &'static str), Series>);

struct Series {
    queue: DroppingQueue,
    /// The number of messages that no entry has yet.
    waiting: u64,
    /// When the first and the last waiting message were dropped, in µs since the Unix epoch.
    first_at_us: i64,
    last_at_us: i64,
    /// The number of messages in the entries so far.
    recorded: u64,
    recorded_at: Instant,
    /// The time from the last entry to the next, which is zero until the first.
    interval: Duration,
}

impl Drops {
    /// Collects the queues' new drops, and adds entries to the history.
    pub fn record(&mut self, broker: &Broker, flush: Flush) {
        let now = Instant::now();
        let history = &broker.metadata().events().history;
        for (group, new) in broker.sessions().queue_drops().take_new() {
            let current = broker.metadata().queue_of_group(group).map(|queue| DroppingQueue::from(&queue.record));
            // Without a name, these are publishes to a queue that had already been deleted.
            let Some(queue) = current.or(new.queue) else { continue };
            for (reason, messages) in new.messages {
                self.add(group, &queue, reason, messages, now);
            }
        }

        for fields in self.take_entries(flush, now) {
            history.record("queue.messages.dropped", None, || fields);
        }
    }

    fn add(&mut self, group: GroupId, queue: &DroppingQueue, reason: &'static str, messages: u64, now: Instant) {
        // The queues that find no room share one series for each reason, whose entries name no queue.
        let room = if queue.is_temporary { MAX_BYTES / 2 } else { MAX_BYTES };
        let (group, queue) = if self.0.len() * SERIES_BYTES < room || self.0.contains_key(&(group, reason)) {
            (group, queue.clone())
        } else {
            (GroupId(u64::MAX), DroppingQueue { vhost: "".into(), name: "".into(), is_temporary: false })
        };

        let series = self.0.entry((group, reason)).or_insert_with(|| Series::new(queue, now));
        series.last_at_us = since_epoch().as_micros() as i64;
        if series.waiting == 0 {
            series.first_at_us = series.last_at_us;
        }
        series.waiting += messages;
    }

    fn take_entries(&mut self, flush: Flush, now: Instant) -> Vec<Value> {
        self.0.retain(|_, series| series.waiting > 0 || now < series.recorded_at + MAX_INTERVAL);

        let is_wanted = |series: &Series| series.waiting > 0 && (flush == Flush::All || series.is_due(now));
        let mut due: Vec<_> = self.0.iter_mut().filter(|(_, series)| is_wanted(series)).collect();
        due.sort_by_key(|(_, series)| (series.queue.is_temporary, series.recorded_at));
        if flush == Flush::Due {
            due.truncate(MAX_ENTRIES_PER_POLL);
        }
        due.into_iter().map(|((_, reason), series)| series.take_entry(reason, now)).collect()
    }
}

impl Series {
    fn new(queue: DroppingQueue, now: Instant) -> Self {
        Series {
            queue,
            waiting: 0,
            first_at_us: 0,
            last_at_us: 0,
            recorded: 0,
            recorded_at: now,
            interval: Duration::ZERO,
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        // A burst that doubles the series' count does not wait out a long interval, in which a crash would lose it.
        let interval = if self.waiting > self.recorded { self.interval.min(MIN_INTERVAL) } else { self.interval };
        now >= self.recorded_at + interval
    }

    fn take_entry(&mut self, reason: &str, now: Instant) -> Value {
        let messages = std::mem::take(&mut self.waiting);
        self.recorded += messages;
        self.recorded_at = now;
        self.interval = (self.interval * 2).clamp(MIN_INTERVAL, MAX_INTERVAL);

        let mut fields = json!({
            "reason": reason,
            "messages": messages,
            "first_at": format_time(self.first_at_us),
            "last_at": format_time(self.last_at_us),
        });
        if !self.queue.name.is_empty() {
            fields["vhost"] = json!(&*self.queue.vhost);
            fields["name"] = json!(&*self.queue.name);
        }
        if self.queue.is_temporary {
            fields["temporary"] = true.into();
        }
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(name: &str, is_temporary: bool) -> DroppingQueue {
        DroppingQueue { vhost: "/".into(), name: name.into(), is_temporary }
    }

    fn counts(entries: Vec<Value>) -> Vec<u64> {
        entries.iter().map(|entry| entry["messages"].as_u64().unwrap()).collect()
    }

    /// Drops messages from one queue, and returns the counts of the entries that are then due.
    fn expire(drops: &mut Drops, messages: u64, now: Instant) -> Vec<u64> {
        drops.add(GroupId(1), &queue("orders", false), "expired", messages, now);
        counts(drops.take_entries(Flush::Due, now))
    }

    #[test]
    fn a_day_of_drops_takes_few_entries_which_count_every_message() {
        let mut drops = Drops::default();
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        assert_eq!(expire(&mut drops, 1, start), [1]);

        let mut summaries: Vec<u64> = (1..=86_400).flat_map(|second| expire(&mut drops, 1, at(second))).collect();
        summaries.extend(counts(drops.take_entries(Flush::All, at(86_400))));
        assert_eq!(summaries.iter().sum::<u64>(), 86_400);
        assert!(summaries.len() < 110, "{}", summaries.len());

        assert_eq!(expire(&mut drops, 100_000, at(86_405)), [100_000], "a burst does not wait");
        assert!(drops.take_entries(Flush::Due, at(90_000)).is_empty() && drops.0.is_empty());
    }

    #[test]
    fn a_fleet_of_subscribers_is_bounded_and_delays_no_other_queue() {
        let mut drops = Drops::default();
        let now = Instant::now();
        for group in 2..30_002 {
            drops.add(GroupId(group), &queue("subscriber", true), "slow_subscriber", 1, now);
        }
        assert!(drops.0.len() * SERIES_BYTES < MAX_BYTES);

        let first = expire(&mut drops, 7, now);
        assert_eq!((first[0], first.len()), (7, MAX_ENTRIES_PER_POLL));
        assert_eq!(first.into_iter().chain(counts(drops.take_entries(Flush::All, now))).sum::<u64>(), 30_007);
    }
}
