//! Virtual hosts, exchanges, policies and the tree that holds them.

mod broker_model;
mod definitions;
mod metadata_tree;
mod plans;
mod policies;
mod routing;
mod visibility;
