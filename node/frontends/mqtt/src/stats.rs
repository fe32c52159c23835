//! The counts that only MQTT has: those of the node, and those of a connection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use serde_json::{Map, Value};
use warren_broker::ProtocolState;
use warren_proto::mqtt::Reason;

/// The reasons for which a client that breaks the protocol is disconnected.
const VIOLATIONS: [Reason; 7] = [
    Reason::MALFORMED_PACKET,
    Reason::PROTOCOL_ERROR,
    Reason::RECEIVE_MAXIMUM_EXCEEDED,
    Reason::TOPIC_ALIAS_INVALID,
    Reason::PACKET_TOO_LARGE,
    Reason::RETAIN_NOT_SUPPORTED,
    Reason::QOS_NOT_SUPPORTED,
];

/// What this node's MQTT clients have done.
#[derive(Debug, Default)]
pub struct MqttStats {
    /// Open connections.
    pub connections: AtomicU64,
    /// Their unfinished QoS 2 flows, in both directions.
    pub qos2_flows: AtomicU64,
    /// Connections that lost their client identifier to a newer one.
    pub takeovers: AtomicU64,
    /// Redelivered messages that were not sent with QoS 0, because the client may have had them.
    pub dropped_redeliveries: AtomicU64,
    /// Long-absent sessions that this node has ended, because they exceeded their share.
    pub evicted_sessions: AtomicU64,
    /// Publishes and wills with the retain flag that were not stored.
    pub not_retained: AtomicU64,
    /// Wills that this node has published for connections of a node that is gone or has restarted.
    pub orphaned_wills: AtomicU64,
    violations: [AtomicU64; VIOLATIONS.len()],
}

impl MqttStats {
    /// Counts a connection that the broker has closed.
    pub fn disconnected(&self, reason: Reason) {
        if reason == Reason::SESSION_TAKEN_OVER {
            self.takeovers.fetch_add(1, Relaxed);
        } else if let Some(at) = VIOLATIONS.iter().position(|violation| *violation == reason) {
            self.violations[at].fetch_add(1, Relaxed);
        }
    }

    /// Connections that were closed for breaking the protocol, by reason.
    pub fn violations(&self) -> impl Iterator<Item = (Reason, u64)> {
        VIOLATIONS.into_iter().zip(self.violations.iter().map(|count| count.load(Relaxed)))
    }
}

/// What listings show of an MQTT connection, which has no channel. It keeps the counts current.
#[derive(Debug)]
pub struct MqttState {
    /// The user name in the client's certificate, if certificates may log in.
    pub ssl_login_name: Option<String>,
    /// The exchange of its messages.
    pub exchange: String,
    /// Unacknowledged deliveries, at most.
    pub prefetch: u16,
    /// Publishes that the broker has not acknowledged.
    pub unconfirmed: AtomicU32,
    /// Deliveries that the client has not acknowledged.
    pub unacknowledged: AtomicU32,
}

impl ProtocolState for MqttState {
    fn columns(&self) -> Map<String, Value> {
        let columns: [(&str, Value); 5] = [
            ("ssl_login_name", self.ssl_login_name.as_deref().unwrap_or("none").into()),
            ("exchange", self.exchange.as_str().into()),
            ("prefetch", self.prefetch.into()),
            ("messages_unconfirmed", self.unconfirmed.load(Relaxed).into()),
            ("messages_unacknowledged", self.unacknowledged.load(Relaxed).into()),
        ];
        columns.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}
