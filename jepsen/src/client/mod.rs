//! What a run says to nodes.

pub mod amqp;
pub mod meta_kv;
pub mod mqtt;
pub mod stream;
mod tunnel;
