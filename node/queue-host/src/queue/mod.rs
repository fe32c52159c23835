//! The queues that run on this node.

pub mod classic;
pub(crate) mod exclusive;
pub(crate) mod feature_usage;
pub mod group;
mod heads;
pub(crate) mod hosts;
mod inspect;
pub mod machine;
mod mqtt_qos0;
pub(crate) mod pause;
pub(crate) mod policies;
pub(crate) mod quarantine;
mod stream;

pub use crate::queue_rpc::{links, protocol};
