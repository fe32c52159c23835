//! Requests to a group: proposals of commands, and linearizable reads.

mod cadence;
pub(super) mod propose;
pub(super) mod reads;
