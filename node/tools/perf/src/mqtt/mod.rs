//! Load for any MQTT broker.

pub mod connections;
pub mod messages;
mod target;
