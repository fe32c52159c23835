//! The status of the nodes, and how they join, enter maintenance, upgrade and leave.

pub mod cluster;
pub mod events;
pub mod feature_flags;
pub mod forget;
pub mod lifecycle;
pub mod maintenance;
pub mod node;
