//! Limits on what consumers are given: link credit, the shared prefetch window, and the node's memory.

pub(in crate::session) mod credit;
pub(in crate::session) mod credited;
pub(in crate::session) mod overdraft;
pub(in crate::session) mod prefetch;
pub(in crate::session) mod window;
