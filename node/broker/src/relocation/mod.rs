//! Moves replicas to other nodes. Nothing moves unless a command asks for it, and a node that is merely absent keeps
//! its replicas.
//!
//! The `commands` only write a [`Relocation`](warren_metastore::records::Relocation) into the metadata. The
//! `coordinator`, on the metadata's leader, takes a `survey`, turns it into a `proposal`, and notes some moves at a
//! time in their queues' records. The `executor` derives each step from those, so another leader goes on where the last
//! one stopped.

mod commands;
pub(crate) mod coordinator;
mod departure;
mod executor;
mod proposal;
mod survey;

pub use commands::RelocationError;
pub use proposal::{Obstacle, PlannedMove, Proposal};
