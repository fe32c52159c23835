//! Snapshots: taking one of the local state, sending one to a follower, and receiving one from the leader.

pub(super) mod dead_entries;
pub(super) mod receive;
pub(super) mod send;
pub(super) mod take;
