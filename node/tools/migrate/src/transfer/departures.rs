//! Follows the [`Backlog`] of each source queue through a run.

use std::time::Instant;

use warren_client::Loss;

use super::Transfer;
use super::backlog::Backlog;
use super::marks::STATS_TIMEOUT;
use super::mover::Mover;
use super::snapshot::Snapshot;
use crate::api::Name;
use crate::error::Result;

/// Messages that have left a source queue by none of its rules.
pub struct SourceLoss {
    pub queue: Name,
    pub cause: Loss,
    pub line: String,
}

impl Transfer<'_, '_> {
    /// Reads the backlogs that are new, also of the queues whose turns are far off.
    pub(super) fn open_backlogs(&mut self, snapshot: &Snapshot, mover: &mut Mover) {
        for (name, queue) in snapshot.orphaned() {
            if let Some(trend) = self.history.queues.get_mut(name).filter(|trend| trend.backlog.is_none()) {
                // The queue's turn reports a failure.
                trend.backlog = mover.backlog(name, queue).unwrap_or_else(|_| Some(Backlog::estimate(queue)));
                trend.taken = 0;
            }
        }
    }

    /// Closes the backlogs of queues that were just emptied, so that a later purge counts as no loss. Those that need
    /// statistics wait for the end of the run.
    pub(super) fn close_emptied(&mut self, snapshot: &Snapshot, emptied: &[Name], mover: &mut Mover) -> Result<()> {
        for name in emptied {
            if self.history.queues[name].backlog.is_some_and(|backlog| backlog.is_exact()) {
                self.close_backlog(snapshot, name, mover, Instant::now())?;
            }
        }
        Ok(())
    }

    pub(super) fn close_backlogs(&mut self, snapshot: &Snapshot, mover: &mut Mover) -> Result<()> {
        let mut deadline = Instant::now() + STATS_TIMEOUT;
        for name in snapshot.queues.keys() {
            self.close_backlog(snapshot, name, mover, deadline)?;
            // Queues that have lost messages share one wait.
            if self.history.losses.is_empty() {
                deadline = Instant::now() + STATS_TIMEOUT;
            }
        }
        mover.rest();
        Ok(())
    }

    fn close_backlog(&mut self, snapshot: &Snapshot, name: &Name, mover: &mut Mover, deadline: Instant) -> Result<()> {
        let queue = &snapshot.queues[name];
        let Some(trend) = self.history.queues.get_mut(name) else { return Ok(()) };
        // A queue without a count is unavailable, which fails the run anyway.
        let Some(before) = trend.backlog.take().filter(|_| queue.messages.is_some()) else { return Ok(()) };

        let after = mover.backlog(name, queue).ok().flatten().unwrap_or_else(|| Backlog::estimate(queue));
        let taken = trend.taken + if after.is_exact() { 0 } else { mover.held(name) };
        let departures = before.settle(after, taken, self.api, name, deadline)?;

        self.history.departed += departures.balance;
        if let Some(cause) = departures.loss {
            let line = before.describe(name, cause, taken);
            self.history.losses.push(SourceLoss { queue: name.clone(), cause, line });
        }
        Ok(())
    }
}
