//! Virtual hosts, exchanges, policies and the tree that holds them.

mod broker_model;
mod definitions;
mod metadata_tree;
mod policies;
mod routing;
mod visibility;
