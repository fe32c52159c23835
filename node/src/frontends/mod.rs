//! The protocols that clients speak, one module each.

pub mod amqp;
pub mod mqtt;
pub mod stream;
