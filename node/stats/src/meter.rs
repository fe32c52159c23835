//! The metrics of one object.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::history::{Retention, Series};

/// A counter or a gauge. Those up to `Ack` count messages, and a [`Recorder`](super::Recorder) takes only them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// Messages from publishers; for a queue, those routed to it.
    Publish,
    /// Publishes for which the publisher expects a confirm.
    PublishWithConfirm,
    /// Copies sent to queues.
    Routed,
    /// Publishes confirmed.
    Confirm,
    /// Unroutable messages that were returned.
    ReturnUnroutable,
    /// Unroutable messages that were dropped.
    DropUnroutable,
    /// Deliveries that need an acknowledgement.
    Deliver,
    /// Deliveries that need none.
    DeliverNoAck,
    /// Fetched messages that need an acknowledgement.
    Get,
    /// Fetched messages that need none.
    GetNoAck,
    /// Fetches from an empty queue.
    GetEmpty,
    /// Deliveries and fetches of a message that was handed out before.
    Redeliver,
    /// Acknowledgements.
    Ack,
    /// Queue depth at the last sample.
    Messages,
    /// Ready messages at the last sample.
    Ready,
    /// Unacknowledged messages at the last sample.
    Unacknowledged,
    /// Declarations of one queue by clients, except passive ones.
    Declarations,
    /// Bytes from clients, up to the last sample.
    ReceivedBytes,
    /// Bytes to clients, up to the last sample.
    SentBytes,
    /// Connections opened.
    ConnectionCreated,
    /// Connections closed.
    ConnectionClosed,
    /// Channels opened.
    ChannelCreated,
    /// Channels closed.
    ChannelClosed,
    /// Queue declarations.
    QueueDeclared,
    /// Queues created with this node as their home.
    QueueCreated,
    /// Deletions of those queues.
    QueueDeleted,
    /// Reads by the stores.
    IoReads,
    /// Their bytes.
    IoReadBytes,
    /// Their microseconds.
    IoReadTime,
    /// Writes by the stores.
    IoWrites,
    /// Their bytes.
    IoWriteBytes,
    /// Their microseconds.
    IoWriteTime,
    /// Syncs by the stores.
    IoSyncs,
    /// Their microseconds.
    IoSyncTime,
    /// Seeks by the stores.
    IoSeeks,
    /// Their microseconds.
    IoSeekTime,
    /// Segment files opened again.
    IoReopens,
    /// Times that a thread of the async runtime went to sleep.
    ContextSwitches,
    /// Asynchronous tasks.
    Tasks,
    /// Open file descriptors.
    Descriptors,
    /// Bytes of memory at the last sample.
    MemoryUsed,
    /// Bytes of free disk space at the last sample.
    DiskFree,
}

impl Metric {
    /// The field name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Metric::Publish => "publish",
            Metric::PublishWithConfirm => "publish_with_confirm",
            Metric::Routed => "publish_out",
            Metric::Confirm => "confirm",
            Metric::ReturnUnroutable => "return_unroutable",
            Metric::DropUnroutable => "drop_unroutable",
            Metric::Deliver => "deliver",
            Metric::DeliverNoAck => "deliver_no_ack",
            Metric::Get => "get",
            Metric::GetNoAck => "get_no_ack",
            Metric::GetEmpty => "get_empty",
            Metric::Redeliver => "redeliver",
            Metric::Ack => "ack",
            Metric::Messages => "messages",
            Metric::Ready => "messages_ready",
            Metric::Unacknowledged => "messages_unacknowledged",
            Metric::ReceivedBytes => "recv_oct",
            Metric::SentBytes => "send_oct",
            Metric::ConnectionCreated => "connection_created",
            Metric::ConnectionClosed => "connection_closed",
            Metric::ChannelCreated => "channel_created",
            Metric::ChannelClosed => "channel_closed",
            Metric::Declarations => "declarations",
            Metric::QueueDeclared => "queue_declared",
            Metric::QueueCreated => "queue_created",
            Metric::QueueDeleted => "queue_deleted",
            Metric::IoReads => "io_read_count",
            Metric::IoReadBytes => "io_read_bytes",
            Metric::IoReadTime => "io_read_time",
            Metric::IoWrites => "io_write_count",
            Metric::IoWriteBytes => "io_write_bytes",
            Metric::IoWriteTime => "io_write_time",
            Metric::IoSyncs => "io_sync_count",
            Metric::IoSyncTime => "io_sync_time",
            Metric::IoSeeks => "io_seek_count",
            Metric::IoSeekTime => "io_seek_time",
            Metric::IoReopens => "io_reopen_count",
            Metric::ContextSwitches => "context_switches",
            Metric::Tasks => "proc_used",
            Metric::Descriptors => "fd_used",
            Metric::MemoryUsed => "mem_used",
            Metric::DiskFree => "disk_free",
        }
    }
}

/// Message counts that are not in a meter yet, by metric.
pub(super) type Counts = [u32; MESSAGE_METRICS];

/// The number of metrics that count messages. They come first.
const MESSAGE_METRICS: usize = Metric::Ack as usize + 1;

/// The current values of an object's metrics, and the history of those that were ever above zero.
#[derive(Debug)]
pub struct Meter {
    /// Inline, because a lone message updates a dozen meters, and each pointer on the way is a cache miss.
    messages: [AtomicU64; MESSAGE_METRICS],
    others: Box<[AtomicU64]>,
    history: Mutex<Vec<(usize, Series)>>,
}

impl Default for Meter {
    /// A meter with all metrics but those of a node.
    fn default() -> Self {
        Meter::up_to(Metric::SentBytes)
    }
}

impl Meter {
    pub(super) fn of_messages() -> Self {
        Meter::up_to(Metric::Ack)
    }

    pub(super) fn of_node() -> Self {
        Meter::up_to(Metric::DiskFree)
    }

    fn up_to(last: Metric) -> Self {
        let others = (MESSAGE_METRICS..=last as usize).map(|_| AtomicU64::new(0)).collect();
        Meter { messages: Default::default(), others, history: Mutex::default() }
    }

    fn values(&self) -> impl Iterator<Item = &AtomicU64> {
        self.messages.iter().chain(self.others.iter())
    }

    fn value(&self, index: usize) -> &AtomicU64 {
        self.messages.get(index).unwrap_or_else(|| &self.others[index - MESSAGE_METRICS])
    }

    /// The current value.
    pub fn get(&self, metric: Metric) -> u64 {
        self.values().nth(metric as usize).map_or(0, |value| value.load(Relaxed))
    }

    /// The sampled value at a time in seconds since the Unix epoch.
    pub fn at(&self, metric: Metric, time_s: u64) -> u64 {
        let history = self.history.lock();
        history.iter().find(|(index, _)| *index == metric as usize).map_or(0, |(_, series)| series.at(time_s))
    }

    /// The time of the first sample with the current value. `None` until there is one.
    pub fn steady_since(&self, metric: Metric) -> Option<u64> {
        let history = self.history.lock();
        history.iter().find(|(index, _)| *index == metric as usize)?.1.steady_since(self.get(metric))
    }

    /// Raises a counter.
    pub fn add(&self, metric: Metric, count: u64) {
        self.value(metric as usize).fetch_add(count, Relaxed);
    }

    /// Returns the value before.
    pub fn set(&self, metric: Metric, value: u64) -> u64 {
        self.value(metric as usize).swap(value, Relaxed)
    }

    pub(super) fn reset_history(&self) {
        self.history.lock().iter_mut().for_each(|(_, series)| series.reset());
    }

    pub(super) fn add_all(&self, counts: &Counts) {
        for (value, &count) in self.messages.iter().zip(counts) {
            if count > 0 {
                value.fetch_add(count.into(), Relaxed);
            }
        }
    }

    pub(super) fn sample(&self, previous_s: u64, now_s: u64, retention: Retention) {
        let mut history = self.history.lock();
        for (index, value) in self.values().enumerate() {
            if value.load(Relaxed) > 0 && history.iter().all(|(known, _)| *known != index) {
                history.push((index, Series::default()));
            }
        }
        for (index, series) in history.iter_mut() {
            series.record(previous_s, now_s, self.value(*index).load(Relaxed), retention);
        }
    }
}
