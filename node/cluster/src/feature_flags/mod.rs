//! Feature flags and deprecated features.
//!
//! A flag says whether a change of messages between nodes, of stored data or of the cluster's behaviour is in force, so
//! that nodes of neighbouring versions can be one cluster. [`registry`] defines the properties of flags, and
//! [`catalogue`] lists the flags of this version. Nodes exchange an [`inventory`] of their flags to check that they are
//! compatible. A [`Member`](member::Member) keeps one node's flags, and a [`Controller`](controller::Controller)
//! changes the flags of all nodes. [`FeatureFlags`] combines the two for the rest of the broker.

mod advertised;
pub mod catalogue;
pub mod controller;
mod definitions;
pub mod deprecated;
pub(crate) mod file;
pub mod first_start;
pub mod inventory;
pub mod member;
pub mod registry;
mod release;
mod service;
pub mod states;
#[cfg(test)]
mod tests;

pub use controller::{EnableError, Planned, Skipped};
pub use file::has_stored;
pub use inventory::{Incompatible, Inventory, check_compatible};
pub use release::Release;
pub(crate) use service::lock_for_join;
pub use service::{Feature, FeatureDenied, FeatureFlags, FlagRequired, FlagSettings, FlagsError};
