//! The parts of MQTT that span nodes: one connection for each client identifier, and the mailboxes of QoS 0 queues.
//!
//! They are here and not in the frontend, because their messages travel in order with those between sessions and queues.

pub mod client_ids;
pub mod mailbox;
mod mailbox_receipts;
pub(crate) mod takeover_wait;
