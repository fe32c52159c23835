//! Converts a stored message for its consumer: one module per protocol that messages are delivered with.

mod amqp091;
mod amqp10;
mod from_amqp10;
mod mqtt;
#[cfg(test)]
mod tests;

/// The AMQP 0-9-1 `type` of a message whose body is encoded AMQP 1.0 sections.
pub(super) const ENCODED_BODY: &str = "amqp-1.0";
/// The AMQP 1.0 annotation for the `type` property.
const TYPE_ANNOTATION: &str = "x-basic-type";
/// The AMQP 1.0 annotation for the `cluster_id` property.
const CLUSTER_ANNOTATION: &str = "x-basic-cluster-id";
/// The AMQP 1.0 annotation with the headers that would not come back from AMQP 1.0 as they are, as an encoded field
/// table. It is binary because some stream clients cannot read a message with a map among its annotations.
const HEADERS_ANNOTATION: &str = "x-basic-headers";
/// How the names of these annotations begin.
const BASIC_PREFIX: &str = "x-basic-";
/// The AMQP 1.0 annotations with a message's address.
const EXCHANGE: &str = "x-exchange";
const ROUTING_KEY: &str = "x-routing-key";
/// The AMQP 0-9-1 header for the AMQP 1.0 property `subject`.
pub const SUBJECT_HEADER: &str = "x-amqp10-subject";
/// The AMQP 0-9-1 header for the AMQP 1.0 property `absolute-expiry-time`, in ms since 1970. A timestamp of AMQP 0-9-1
/// has only seconds.
pub const EXPIRY_HEADER: &str = "x-amqp10-absolute-expiry-time";
