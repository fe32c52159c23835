//! What a session tells operators: statistics, events and traces.

pub(super) mod counting;
pub(super) mod reporting;
pub(super) mod symptoms;
