//! The admin protocol, and the calls that nodes make to each other with it.

pub mod any_node;
pub mod peer_commands;
pub mod peers;
pub mod wire;
