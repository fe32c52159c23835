//! The queue types and their features.

mod atomic_commits;
mod classic;
mod classic_queues;
pub mod gates;
pub mod hosts;
pub mod message_safety;
mod outbox;
mod poison;
mod queue_actions;
mod quorum_queues;
mod redeclared_queues;
mod streams;
