//! The steps of a boot, and the errors that stop one. [`crate::server`] runs the steps in order.

pub mod bitnami;
pub mod definitions;
pub mod error;
pub mod first_boot;
pub mod offline_operations;
pub mod peer_lookup;
