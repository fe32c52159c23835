//! Runs a group's state machine: applies committed entries to it, and ticks it on the leader.

pub(super) mod applier;
pub(super) mod deadlines;
pub(super) mod machine_timer;
