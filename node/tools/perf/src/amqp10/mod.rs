//! Load over AMQP 1.0. Queues are declared over AMQP 0-9-1, which shares the port.

pub(crate) mod consumer;
pub mod idle;
pub(crate) mod producer;

pub use warren_client::amqp10::{Client, Event};
