//! Backs up a cluster without `warren_0.4.0`. It has neither holds nor leases, so the backup is no consistent cut.

use std::time::Duration;

use super::cut::{may_have_moved, transit_warning};
use super::{Backup, QueueCopy, Spool};
use crate::Result;
use crate::format::manifest::Manifest;

const NO_CUT: &str = "until warren_0.4.0 is enabled, a backup can miss messages that move between queues meanwhile: \
                      enable that feature flag";

impl Backup<'_> {
    pub(super) fn copy_without_leases(
        &self,
        mut spool: Spool,
        manifest: &mut Manifest,
        copies: &mut Vec<QueueCopy>,
    ) -> Result<()> {
        // Nothing holds the shovels, so waiting for their messages would not help.
        let before = self.moves();
        let carriers = self.await_arrivals(&before, Duration::ZERO)?;

        self.copy_metadata(&mut spool, manifest)?;
        *copies = self.plan_copies(manifest);
        copies.iter().try_for_each(|copy| self.start(copy).or_else(|error| copy.postpone(error)))?;
        let mut after = self.moves();
        spool.store(&self.writer, manifest)?;
        // Discard the per-queue warnings that `finish_all` returns. Without a consistent cut, any message that moves
        // between queues (a dead letter, say) can be missed, and the single `NO_CUT` warning below says so.
        self.finish_all(&mut manifest.queues, copies, &mut after)?;

        manifest.warnings.extend(carriers.into_iter().map(transit_warning));
        if may_have_moved(&before, &after, copies.len()) || manifest.queues.iter().any(|entry| entry.passes_on) {
            manifest.warnings.push(NO_CUT.to_owned());
        }
        Ok(())
    }
}
