//! Requests to queues and events for sessions, on this node and across nodes.

mod lifecycle;
pub mod links;
pub mod protocol;
pub mod registry;
pub mod router;
mod stream;
mod wire;
