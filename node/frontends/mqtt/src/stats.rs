//! Totals that only MQTT has.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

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
