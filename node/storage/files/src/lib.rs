//! The file layer of a node.

pub mod stats;
