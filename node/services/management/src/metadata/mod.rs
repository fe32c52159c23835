//! The metadata store and the definitions in it: users, virtual hosts, exchanges, bindings and policies.

pub mod access;
pub mod definitions;
pub mod metadata_tree;
pub mod migration;
pub mod plans;
pub mod policies;
pub mod policy_changes;
pub mod policy_effect;
pub mod policy_preview;
pub mod prune;
pub mod topology;
pub mod vhost_definitions;
pub mod vhosts;
