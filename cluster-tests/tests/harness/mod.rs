//! What the other tests rely on.

mod clones;
pub mod rabbitmq;
mod shared_clusters;
mod tested_node;
