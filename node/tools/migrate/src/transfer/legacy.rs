//! Cleans up after a transfer that release 0.2 has begun, which moved each queue with a shovel.

use std::collections::BTreeSet;

use super::snapshot::{Snapshot, shovel_name};
use super::{Transfer, show};
use crate::api::{Name, SHOVEL, name_of, parameter};
use crate::error::Result;

impl Transfer<'_, '_> {
    /// Deletes the shovels of release 0.2, and waits until they have stopped. A shovel stays if its auto-delete queue
    /// still has messages.
    pub(super) fn delete_legacy_shovels(&mut self, snapshot: &Snapshot) -> Result<()> {
        let holds_queue =
            |name: &Name| snapshot.queues.get(name).is_some_and(|q| q.auto_delete && q.messages != Some(0));
        let (kept, ours): (BTreeSet<_>, BTreeSet<_>) = snapshot.shovels.iter().partition(|name| holds_queue(name));
        for name in kept {
            let shovel = show(&shovel_name(name));
            self.console.note(&format!("Warning: shovel {shovel} stays: its auto-delete queue would go with it"));
        }

        let ours: BTreeSet<_> = ours.into_iter().map(shovel_name).collect();
        if !self.options.dry_run && !ours.is_empty() {
            ours.iter().try_for_each(|shovel| self.api.delete(&parameter(SHOVEL, shovel)))?;
            self.await_none("shovels", |status| status["state"] != "terminated" && ours.contains(&name_of(status)))?;
        }
        Ok(())
    }
}
