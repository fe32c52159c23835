//! Load over AMQP 1.0. Queues are declared over AMQP 0-9-1, which shares the port.

mod client;
pub(crate) mod consumer;
pub mod idle;
pub(crate) mod producer;

pub use client::{Client, Event};
