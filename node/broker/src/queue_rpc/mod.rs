//! Requests to queues and events for sessions, on this node and across nodes.

mod lifecycle;
pub mod router;
