//! Queues as sessions reach them.

pub mod classic;
pub(crate) mod feature_usage;
pub mod group;
pub(crate) mod hosts;
pub mod links;
pub(crate) mod policies;
pub mod protocol;
pub(crate) mod quarantine;
mod wire;
