//! Totals by client protocol.

use std::sync::atomic::AtomicU64;

use warren_metastore::records::QueueKind;

use super::Meter;

/// Upper bounds of the message size histogram, in bytes.
pub const SIZE_BUCKETS: [u64; 8] = [100, 1000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000];
/// Room for every [`QueueKind`].
const QUEUE_KINDS: usize = 4;

/// A client protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "variants are the protocols' names")]
pub enum Protocol {
    Amqp091,
    Amqp10,
    Mqtt310,
    Mqtt311,
    Mqtt50,
    Stream,
    Stomp,
    Http,
}

impl Protocol {
    /// Every protocol.
    pub const ALL: [Self; 8] = [
        Self::Amqp091,
        Self::Amqp10,
        Self::Mqtt310,
        Self::Mqtt311,
        Self::Mqtt50,
        Self::Stream,
        Self::Stomp,
        Self::Http,
    ];

    /// Its name in counts of logins, where the versions of MQTT are one.
    pub fn family(self) -> &'static str {
        if matches!(self, Self::Mqtt310 | Self::Mqtt311 | Self::Mqtt50) { "mqtt" } else { self.name() }
    }

    /// Whether its sessions are listed and counted one by one, as channels.
    pub fn has_channels(self) -> bool {
        matches!(self, Self::Amqp091 | Self::Amqp10)
    }

    /// Its label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp091 => "amqp091",
            Self::Amqp10 => "amqp10",
            Self::Mqtt310 => "mqtt310",
            Self::Mqtt311 => "mqtt311",
            Self::Mqtt50 => "mqtt50",
            Self::Stream => "stream",
            Self::Stomp => "stomp",
            Self::Http => "http",
        }
    }
}

/// What this node's clients of one protocol have done.
#[derive(Debug, Default)]
pub struct ProtocolStats {
    /// Publishes and their outcomes.
    pub publishes: Meter,
    deliveries: [Meter; QUEUE_KINDS],
    /// Open sessions that have published.
    pub publishers: AtomicU64,
    /// Current consumers.
    pub consumers: AtomicU64,
    /// Published messages by body size: one count for each of [`SIZE_BUCKETS`], then the rest. Not cumulative.
    pub sizes: [AtomicU64; SIZE_BUCKETS.len() + 1],
    /// Bytes of those bodies.
    pub size_sum: AtomicU64,
    /// Successful authentications.
    pub logins_succeeded: AtomicU64,
    /// Failed authentications.
    pub logins_failed: AtomicU64,
}

impl ProtocolStats {
    /// Deliveries, fetches and acknowledgements at queues of one type.
    pub fn deliveries(&self, kind: QueueKind) -> &Meter {
        &self.deliveries[kind as usize]
    }
}

/// A metric that only one protocol has. It is a counter if its name ends in `_total`, else a gauge.
#[derive(Debug)]
pub struct MetricFamily {
    /// Its name in Prometheus.
    pub name: &'static str,
    /// What it measures.
    pub help: &'static str,
    /// Each value with its labels, in braces as the text format has them, or empty.
    pub samples: Vec<(String, u64)>,
}

impl MetricFamily {
    /// A metric without labels.
    pub fn single(name: &'static str, help: &'static str, value: u64) -> Self {
        MetricFamily { name, help, samples: vec![(String::new(), value)] }
    }
}
