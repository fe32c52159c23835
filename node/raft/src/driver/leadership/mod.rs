//! When a member campaigns for leadership, and when a leader hands it over.

pub(super) mod election;
pub(super) mod slow_disk;
pub(super) mod vote_wait;
