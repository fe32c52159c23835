//! Requests to queues and events for sessions, on this node and across nodes.

pub mod router;
