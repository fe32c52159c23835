//! Load for any MQTT broker.

mod client;
pub mod connections;
pub mod messages;
