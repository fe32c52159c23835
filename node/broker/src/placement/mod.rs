//! Where replicas and leaders belong.
//!
//! The [`planner`] makes every choice of a node, from the `model` of the cluster.

pub(crate) mod model;
pub mod planner;
mod weakness;

pub(crate) use model::{ZONE_ARGUMENT, ZONE_POLICY_KEY};
pub use weakness::Weakness;

/// The fewest voters that survive the loss of one.
pub(crate) const REDUNDANT: usize = 3;
