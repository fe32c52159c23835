//! Load for any MQTT broker.

pub mod connections;
mod fleet;
pub mod messages;
mod target;
