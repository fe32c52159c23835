//! Converts a stored message for its consumer: one module per protocol that messages are delivered with.

mod amqp091;
mod amqp10;
mod from_amqp10;
mod mqtt;

/// The AMQP 0-9-1 `type` of a message whose body is encoded AMQP 1.0 sections.
pub(super) const ENCODED_BODY: &str = "amqp-1.0";
/// The AMQP 1.0 annotation for the `type` property.
const TYPE_ANNOTATION: &str = "x-basic-type";
