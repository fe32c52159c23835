//! What clients and operators are told about this product.

use warren_metastore::records::QueueKind;

/// The product that clients see: official client libraries check it.
pub const CLIENT_PRODUCT: &str = "RabbitMQ";
/// The version whose protocol behaviour clients may expect of any node. A running node reports
/// [`FeatureFlags::client_version`](crate::feature_flags::FeatureFlags::client_version), which may be later.
pub const CLIENT_VERSION: &str = "4.3.0";
/// The version that a node reports once the flag `rabbitmq_4.4.0` is enabled.
pub const CLIENT_VERSION_4_4: &str = "4.4.0";
/// The product that operators see.
pub const PRODUCT: &str = "Warren";
/// Warren's own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A queue type's name in events and metrics.
pub fn queue_type(kind: QueueKind) -> &'static str {
    match kind {
        QueueKind::Classic => "rabbit_classic_queue",
        QueueKind::Quorum => "rabbit_quorum_queue",
        QueueKind::Stream => "rabbit_stream_queue",
        QueueKind::MqttQos0 => "rabbit_mqtt_qos0_queue",
    }
}
