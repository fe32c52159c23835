//! A group's members: how they are added and removed, and which machine versions they support.

pub(super) mod alone;
pub(super) mod change;
pub(super) mod membership;
mod promotion;
pub(super) mod removal;
pub(super) mod versions;
