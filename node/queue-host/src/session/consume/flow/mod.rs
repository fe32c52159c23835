//! Limits on what consumers are given: link credit, the shared prefetch window, and the node's memory.

pub(in crate::session) mod claims;
pub(in crate::session) mod credit;
mod credited;
mod held_input;
pub(super) mod overdraft;
mod prefetch;
pub(super) mod stall;
pub(super) mod window;
