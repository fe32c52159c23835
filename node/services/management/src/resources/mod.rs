//! The use of a node's memory and disk.

pub mod budget;
pub mod disk;
pub mod listings;
