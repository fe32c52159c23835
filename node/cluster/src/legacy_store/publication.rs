//! Keeps stored changes from the broker until a majority has them.
//!
//! A node that is cut off during a commit has a batch that the majority may never get. It keeps its clients, who must
//! not see a queue or a policy that vanishes when the partition heals.

use warren_metastore::legacy::{Committed, Position, Replica};

use super::Environment;

/// The changes that the broker has not seen, oldest first, each with the position that it leads to.
#[derive(Default)]
pub(super) struct Unpublished(Vec<(Position, Change)>);

enum Change {
    Batch { committed: Committed, digest: u64 },
    Tables(Replica),
}

impl Unpublished {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the batch that `replica` has just applied.
    pub fn push(&mut self, committed: Committed, replica: &Replica) {
        self.0.push((replica.position(), Change::Batch { committed, digest: replica.tables().digest() }));
    }

    /// Replaces all changes by the whole tables of `replica`.
    pub fn reload(&mut self, replica: &Replica) {
        let tables = Replica::new(replica.tables().clone(), replica.position());
        self.0 = vec![(replica.position(), Change::Tables(tables))];
    }

    /// Shows the changes up to `position` to the broker. Does nothing if they do not lead there.
    pub fn publish(&mut self, position: Position, env: &dyn Environment) {
        let Some(last) = self.0.iter().position(|(reached, _)| *reached == position) else { return };
        for (_, change) in self.0.drain(..=last) {
            match change {
                Change::Batch { committed, digest } => env.publish(committed, digest),
                Change::Tables(replica) => env.resume(&replica),
            }
        }
    }
}
