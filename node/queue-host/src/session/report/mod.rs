//! What a session tells operators: statistics, events and traces.

pub(super) mod counting;
pub(super) mod events;
pub(super) mod symptoms;
