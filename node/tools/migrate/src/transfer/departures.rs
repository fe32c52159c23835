//! Follows the [`Backlog`] of each source queue through a run, and on to its repeat.

use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use warren_client::Loss;

use super::Transfer;
use super::account::Account;
use super::backlog::{Backlog, Departures};
use super::balance::Balance;
use super::marks::STATS_TIMEOUT;
use super::mover::Mover;
use super::report::show;
use super::snapshot::Snapshot;
use crate::api::{Name, path};
use crate::error::Result;

/// Messages that have left a source queue by none of its rules.
#[derive(Clone, Serialize, Deserialize)]
pub struct SourceLoss {
    pub queue: Name,
    pub cause: Loss,
    pub missing: u64,
    pub line: String,
}

impl SourceLoss {
    pub fn vanished(queue: &Name, missing: u64) -> Self {
        let line = format!("queue {} has disappeared with {missing} messages", show(queue));
        SourceLoss { queue: queue.clone(), cause: Loss::Deleted, missing, line }
    }
}

/// What an [`Account`] keeps of its source queues for a repeated run.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Sources {
    watches: Vec<(Name, Watch)>,
    losses: Vec<SourceLoss>,
}

impl Sources {
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty() && self.losses.is_empty()
    }

    pub fn forget(&mut self, queue: &Name) {
        self.watches.retain(|(name, _)| name != queue);
        self.losses.retain(|loss| loss.queue != *queue);
    }
}

/// A queue's backlog before its first turn, raised by what turns have found since.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Watch {
    pub backlog: Backlog,
    moved: u64,
    /// After the latest turn.
    left: u64,
}

impl Watch {
    fn new(backlog: Backlog) -> Self {
        Watch { backlog, moved: 0, left: backlog.found }
    }

    /// Any growth counts as found, so that it makes up for no earlier loss.
    pub fn record_turn(&mut self, moved: u64, left: Option<u64>) {
        let left = left.unwrap_or(self.left.saturating_sub(moved));
        self.backlog.found += (moved + left).saturating_sub(self.left);
        self.moved += moved;
        self.left = left;
        debug_assert!(self.backlog.found >= self.moved + self.left);
    }
}

impl Transfer<'_, '_> {
    /// Looks for losses in the backlogs that an unfinished run has left.
    pub(super) fn check_earlier_backlogs(&mut self, snapshot: &Snapshot, mover: Option<&mut Mover>) -> Result<()> {
        for sources in self.accounts.values().map(|account| &account.sources) {
            self.history.losses.extend(sources.losses.iter().cloned());
            for (name, watch) in sources.watches.iter().filter(|(_, watch)| watch.backlog.found > watch.moved) {
                if let Some(trend) = self.history.queues.get_mut(name) {
                    trend.watch = Some(*watch);
                    continue;
                }
                // This run may just select fewer queues.
                if watch.left > 0 && self.api.find(&path(&["queues", &name.0, &name.1]))?.is_none() {
                    self.history.vanished.insert(name.clone(), watch.left);
                }
            }
        }

        if let Some(mover) = mover {
            self.close_all_backlogs(snapshot, mover)?;
        }
        // What a killed run has moved would count as consumed.
        self.history.departed = Balance::default();
        Ok(())
    }

    /// Enters the state of these source queues in their accounts, and returns the names of those.
    pub(super) fn remember_sources(&mut self, names: &[Name]) -> BTreeSet<Name> {
        let mut changed = BTreeSet::new();
        for name in names.iter().filter(|_| self.remembers_sources) {
            let to = self.options.target_of(name);
            let sources = &mut self.accounts.entry(to.clone()).or_insert_with(|| Account::new(name, &to)).sources;
            sources.forget(name);
            sources.watches.extend(self.history.queues.get(name).and_then(|trend| Some((name.clone(), trend.watch?))));
            sources.losses.extend(self.history.losses.iter().filter(|loss| loss.queue == *name).cloned());
            sources.losses.extend(self.history.vanished.get(name).map(|count| SourceLoss::vanished(name, *count)));
            changed.insert(to);
        }
        changed
    }

    /// Reads the backlogs that are new, also of the queues whose turns are far off. Returns their queues.
    pub(super) fn open_backlogs(&mut self, snapshot: &Snapshot, mover: &mut Mover) -> Vec<Name> {
        let mut opened = Vec::new();
        for (name, queue) in snapshot.orphaned() {
            if let Some(trend) = self.history.queues.get_mut(name).filter(|trend| trend.watch.is_none()) {
                trend.watch = mover.backlog(name, queue).map(Watch::new);
                opened.push(name.clone());
            }
        }
        // The source may have room for only one connection.
        mover.rest();
        opened
    }

    /// Closes the backlogs of queues that were just emptied, so that a later purge counts as no loss. Those that need
    /// statistics wait for the end of the run.
    pub(super) fn close_emptied(&mut self, snapshot: &Snapshot, emptied: &[Name], mover: &mut Mover) -> Result<()> {
        self.close_backlogs(snapshot, mover, |name, backlog| backlog.is_exact() && emptied.contains(name))
    }

    pub(super) fn close_all_backlogs(&mut self, snapshot: &Snapshot, mover: &mut Mover) -> Result<()> {
        self.close_backlogs(snapshot, mover, |_, _| true)
    }

    fn close_backlogs(
        &mut self,
        snapshot: &Snapshot,
        mover: &mut Mover,
        is_due: impl Fn(&Name, &Backlog) -> bool,
    ) -> Result<()> {
        // All depths are read first, so that the queues share one wait for statistics.
        mover.rest();
        let mut readings = Vec::new();
        for (name, trend) in &mut self.history.queues {
            // A queue without a count is unavailable, which fails the run anyway.
            let Some(queue) = snapshot.queues.get(name).filter(|queue| queue.messages.is_some()) else { continue };
            let Some(watch) = trend.watch.take_if(|watch| is_due(name, &watch.backlog)) else { continue };
            let after = mover.backlog(name, queue).unwrap_or_else(|| Backlog::estimate(queue));
            let held = if after.is_exact() { 0 } else { mover.held(name) };
            readings.push((name, trend, watch.backlog, after, watch.moved, held));
        }
        mover.rest();

        let deadline = Instant::now() + STATS_TIMEOUT;
        let mut changed = std::mem::take(&mut self.history.gone);
        for (name, trend, before, mut after, moved, held) in readings {
            let taken = moved + held;
            let departures = before.settle(after, taken, self.api, name, deadline)?;
            if departures != Departures::default() {
                // The statistics may still have them.
                trend.counted = Some(after.depth() + held);
                // A repeated run must not look for these messages again.
                after.follow(&before, &departures);
                trend.watch = (after.found > 0).then(|| Watch::new(after));
                changed.push(name.clone());
            }

            let missing = departures.balance.missing;
            self.history.departed += Balance { missing: 0, ..departures.balance };
            if let Some(cause) = departures.loss {
                let line = before.describe(name, cause, taken);
                self.history.losses.push(SourceLoss { queue: name.clone(), cause, missing, line });
            }
        }

        let changed = Vec::from_iter(self.remember_sources(&changed));
        if changed.is_empty() || self.options.dry_run { Ok(()) } else { self.save_accounts(&changed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_messages_make_up_for_none_that_a_turn_has_missed() {
        let mut watch = Watch::new(Backlog::default());
        for (moved, left) in [(2, Some(8)), (0, Some(0)), (5, Some(3)), (3, None)] {
            watch.record_turn(moved, left);
        }
        assert_eq!((watch.backlog.found, watch.moved), (18, 10));
    }
}
