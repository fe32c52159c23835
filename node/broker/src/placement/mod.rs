//! Where replicas live, and how they get elsewhere.
//!
//! The [`planner`] makes every choice of a node, from the `model` of the cluster. Nothing moves unless a command or a
//! configuration key asks for it, and a node that is merely absent keeps its replicas.
//!
//! The `commands` only write a [`Relocation`](warren_metastore::records::Relocation) into the metadata. The
//! `coordinator`, on the metadata's leader, takes a `survey`, turns it into a `proposal`, and notes a few moves at a
//! time in their queues' records. The `executor` derives each step from those, so another leader goes on where the last
//! one stopped. `regrowth` only adds members, and needs no record.

mod commands;
pub(crate) mod coordinator;
mod departure;
mod executor;
mod model;
pub mod planner;
mod proposal;
pub(crate) mod regrowth;
mod survey;
mod weakness;

pub use commands::RelocationError;
pub(crate) use model::ZONE_ARGUMENT;
pub use proposal::{Obstacle, PlannedMove, Proposal};
pub use weakness::Weakness;

/// The fewest voters that survive the loss of one.
const REDUNDANT: usize = 3;
