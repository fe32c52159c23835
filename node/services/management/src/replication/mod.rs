//! The copies of the data: Raft groups, the placement of their members and leaders, and warm standbys.

pub mod groups;
pub mod leader_return;
pub mod members;
pub mod raft;
pub mod rebalance;
pub mod relocation;
pub mod scrub;
pub mod standby;
