//! Requests to a group: proposals of commands, and linearizable reads.

pub(super) mod deferral;
pub(super) mod propose;
pub(super) mod reads;
