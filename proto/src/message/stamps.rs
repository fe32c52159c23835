//! What message interceptors add to a message. Stamps are annotations, so the publisher's content stays as it was sent,
//! and each protocol shows them in its own way.

use super::Message;
use super::annotations::{RECEIVED_STAMP, TIMESTAMP};
use crate::table::FieldValue;

/// The node that a message was published through.
pub const ROUTED_BY: &str = "x-routed-by";
pub(super) const SENT_TIME: &str = "x-opt-rabbitmq-sent-time";
/// The time of arrival in AMQP 0-9-1.
pub(super) const RECEIVED_HEADER: &str = "timestamp_in_ms";
/// The time of arrival in AMQP 1.0 and in streams.
pub(super) const RECEIVED_ANNOTATION: &str = "x-opt-rabbitmq-received-time";

/// When a stamp is set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stamping {
    /// The interceptor is off.
    #[default]
    Never,
    /// A value that the message has is kept.
    IfAbsent,
    /// A value that the message has is overwritten.
    Always,
}

impl Stamping {
    /// Whether to set the stamp.
    pub fn applies(self, is_present: impl FnOnce() -> bool) -> bool {
        self == Stamping::Always || self == Stamping::IfAbsent && !is_present()
    }
}

/// The stamps of incoming messages.
#[derive(Debug)]
pub struct Stamps {
    /// The time of arrival.
    pub timestamp: Stamping,
    /// The name of the node.
    pub routing_node: Stamping,
    /// That name.
    pub node: String,
}

impl Message {
    /// The message as it arrives at `now_ms`.
    pub fn stamped(&self, stamps: &Stamps, now_ms: u64) -> Self {
        let mut annotations = self.annotations().to_table().unwrap_or_default();
        let has_header = || self.headers().is_some_and(|headers| headers.get(RECEIVED_HEADER).is_some());
        if stamps.timestamp.applies(|| annotations.get(RECEIVED_STAMP).is_some() || has_header()) {
            annotations.set(RECEIVED_STAMP, now_ms as i64);
        }
        if stamps.timestamp.applies(|| self.timestamp_ms().is_some()) {
            annotations.set(TIMESTAMP, now_ms as i64);
        }
        if stamps.routing_node.applies(|| self.header(ROUTED_BY).is_some()) {
            annotations.set(ROUTED_BY, stamps.node.as_str());
        }
        self.with_annotations(&annotations)
    }

    /// The message as it is sent to a consumer at `now_ms`.
    pub fn with_sent_time(&self, now_ms: u64) -> Self {
        self.with_annotation(SENT_TIME, FieldValue::I64(now_ms as i64))
    }

    /// What takes the place of the AMQP 0-9-1 property `timestamp`, in seconds since 1970.
    pub fn stamped_timestamp(&self) -> Option<u64> {
        self.number::<u64>(TIMESTAMP).map(|ms| ms / 1000)
    }
}
