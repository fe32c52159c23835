//! A metric's value, rate and samples, in a form that adds up across nodes.

use serde::{Deserialize, Serialize};
use warren_broker::stats::Metric::*;
use warren_broker::stats::{Meter, Metric, Stats};

/// Message counters.
pub const MESSAGES: &[Metric] = &[
    Publish,
    Routed,
    Confirm,
    ReturnUnroutable,
    DropUnroutable,
    Deliver,
    DeliverNoAck,
    Get,
    GetNoAck,
    GetEmpty,
    Redeliver,
    Ack,
];
/// The name of a pseudo-reading of a queue. Its `changed_at` is the time at which the current leader began to serve the
/// queue.
pub const SERVED: &str = "served";
/// Queue depths.
pub const DEPTHS: &[Metric] = &[Messages, Ready, Unacknowledged];
/// Socket traffic.
pub const TRAFFIC: &[Metric] = &[ReceivedBytes, SentBytes];
/// Objects that come and go.
pub const CHURN: &[Metric] =
    &[ConnectionCreated, ConnectionClosed, ChannelCreated, ChannelClosed, QueueDeclared, QueueCreated, QueueDeleted];
/// What a node uses.
pub const RESOURCES: &[Metric] = &[
    MemoryUsed,
    DiskFree,
    Descriptors,
    Tasks,
    ContextSwitches,
    IoReads,
    IoReadBytes,
    IoWrites,
    IoWriteBytes,
    IoSyncs,
    IoSeeks,
    IoReopens,
];
/// The mean times of file operations: the field, the total time and the count.
pub const IO_TIMES: [(&str, Metric, Metric); 4] = [
    ("io_read_avg_time", IoReadTime, IoReads),
    ("io_write_avg_time", IoWriteTime, IoWrites),
    ("io_sync_avg_time", IoSyncTime, IoSyncs),
    ("io_seek_avg_time", IoSeekTime, IoSeeks),
];

/// Evenly spaced times in the past.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Range {
    /// The newest, in seconds since the Unix epoch.
    pub end: u64,
    /// Seconds between two of them.
    pub step: u32,
    /// Steps back from `end`.
    pub steps: u16,
}

impl Range {
    /// The times, newest first.
    pub fn times(self) -> impl Iterator<Item = u64> {
        (0..=self.steps).map(move |back| self.end.saturating_sub(u64::from(back) * u64::from(self.step)))
    }
}

/// The history wanted for each family of metrics.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct Ranges {
    pub lengths: Option<Range>,
    pub msg_rates: Option<Range>,
    pub data_rates: Option<Range>,
    pub node_stats: Option<Range>,
}

impl Ranges {
    /// The range that applies to a metric.
    pub fn of(&self, metric: Metric) -> Option<Range> {
        match metric {
            _ if MESSAGES.contains(&metric) => self.msg_rates,
            _ if DEPTHS.contains(&metric) => self.lengths,
            _ if TRAFFIC.contains(&metric) => self.data_rates,
            _ => self.node_stats.or(self.msg_rates),
        }
    }
}

/// One metric of one object.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    /// The current value.
    pub value: u64,
    /// Change per second between the last two samples.
    pub rate: f64,
    /// The time of the first sample after the value last changed, in seconds since the Unix epoch. It is `u64::MAX`
    /// until that sample is taken.
    pub changed_at: u64,
    /// Values at the times of the range, if one was asked for. Missing ones are zero.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<u64>,
}

impl Reading {
    pub(super) fn of(meter: &Meter, metric: Metric, stats: &Stats, range: Option<Range>) -> Self {
        let value = meter.get(metric);
        let sampled_at = stats.sampled_at();
        let window = stats.rate_window_s();
        let at = |time| if time > sampled_at { value } else { meter.at(metric, time) };
        let rate = (at(sampled_at) as f64 - at(sampled_at.saturating_sub(window)) as f64) / window as f64;
        let changed_at = meter.steady_since(metric).unwrap_or(u64::MAX);
        Reading { value, rate, changed_at, samples: range.into_iter().flat_map(Range::times).map(at).collect() }
    }

    pub(super) fn is_zero(&self) -> bool {
        self.value == 0 && self.rate == 0.0 && self.samples.iter().all(|sample| *sample == 0)
    }

    /// Adds a reading over the same range.
    pub fn add(&mut self, other: &Reading) {
        self.value += other.value;
        self.rate += other.rate;
        self.changed_at = self.changed_at.max(other.changed_at);
        self.samples.resize(self.samples.len().max(other.samples.len()), 0);
        self.samples.iter_mut().zip(&other.samples).for_each(|(sum, sample)| *sum += sample);
    }
}
