//! Requests to queues and events for sessions, on this node and across nodes.

pub mod client_ids;
mod home;
mod lifecycle;
pub mod mailbox;
pub mod protocol;
pub mod queue_transport;
pub mod registry;
pub mod router;
pub(crate) mod small;
mod stream;
mod wire;
