//! The status, counters and statistics that a driver reports about its groups.

pub(super) mod commit_latency;
pub(super) mod counters;
pub(super) mod stats;
pub(super) mod status;
