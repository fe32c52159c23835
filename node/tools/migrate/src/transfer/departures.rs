//! Tracks the [`SourceBacklog`] of each source queue during a run, and saves it for the next run.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_client::Ledger;

use super::Transfer;
use super::account::TargetAccount;
use super::backlog::{Finding, SourceBacklog, SourceLoss};
use super::mover::Mover;
use super::nodes::Nodes;
use super::report::show;
use super::snapshot::Snapshot;
use crate::api::{Name, path};
use crate::error::Result;

/// What a [`TargetAccount`] keeps of its source queues for a repeated run.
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

/// A source queue's backlog before any of it was moved, plus the messages that have arrived in the queue since.
#[derive(Clone, Serialize, Deserialize)]
pub struct Watch {
    backlog: SourceBacklog,
    moved: u64,
    /// The messages that were left after the latest turn.
    left: u64,
}

impl Watch {
    fn new(backlog: SourceBacklog) -> Self {
        Watch { moved: 0, left: backlog.found, backlog }
    }

    /// Records the result of a turn. New messages are added to `found`, so that they cannot hide an earlier loss.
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
            self.history.watches.extend(sources.watches.iter().cloned());
        }
        self.settle_all_backlogs(snapshot, mover)?;

        // Keep only the losses and discard the counts, which would show the messages that a killed run moved as
        // consumed.
        self.history.ledger = Ledger::default();
        Ok(())
    }

    /// Copies the backlogs and losses of these source queues into their accounts. Returns the target queues whose
    /// accounts were updated.
    pub(super) fn remember_sources(&mut self, names: &[Name]) -> BTreeSet<Name> {
        let mut changed = BTreeSet::new();
        for name in names.iter().filter(|_| self.remembers_sources) {
            let to = self.options.target_of(name);
            let sources = &mut self.accounts.entry(to.clone()).or_insert_with(|| TargetAccount::new(name, &to)).sources;
            sources.forget(name);
            sources.watches.extend(self.history.watches.get(name).map(|watch| (name.clone(), watch.clone())));
            sources.losses.extend(self.history.losses.iter().filter(|loss| loss.queue == *name).cloned());
            changed.insert(to);
        }
        changed
    }

    /// Starts to watch every queue with a new backlog, even if it gets no turn in this round, and settles the backlogs
    /// of queues that are gone. Returns both sets of queues.
    pub(super) fn update_backlogs(&mut self, snapshot: &Snapshot, mover: &mut Mover) -> Result<Vec<Name>> {
        let is_due = |name: &Name| match snapshot.queues.get(name) {
            Some(queue) => queue.messages > Some(0) && !self.history.watches.contains_key(name),
            None => true,
        };
        let names: Vec<Name> =
            snapshot.queues.keys().chain(self.history.watches.keys()).filter(|name| is_due(name)).cloned().collect();
        self.settle_backlogs(&names, snapshot, Some(mover)).map(|()| names)
    }

    pub(super) fn settle_all_backlogs(&mut self, snapshot: &Snapshot, mover: Option<&mut Mover>) -> Result<()> {
        let names: Vec<Name> = self.history.watches.keys().cloned().collect();
        self.settle_backlogs(&names, snapshot, mover)?;

        let changed = Vec::from_iter(self.remember_sources(&names));
        if changed.is_empty() { Ok(()) } else { self.save_accounts(&changed) }
    }

    /// Reads these queues, accounts for their earlier backlogs, and watches what they have now.
    pub(super) fn settle_backlogs(
        &mut self,
        names: &[Name],
        snapshot: &Snapshot,
        mut mover: Option<&mut Mover>,
    ) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        // Close idle connections first, since the source's limits may allow only one.
        mover.iter_mut().for_each(|mover| mover.rest());

        let nodes = Nodes::read(self.api)?;
        for name in names {
            let later = match (snapshot.queues.get(name), &mut mover) {
                // Skip an unavailable queue, which makes the run fail anyway.
                (Some(queue), _) if queue.messages.is_none() => continue,
                (Some(queue), Some(mover)) => mover.backlog(name, queue, &nodes),
                (Some(queue), None) => Some(SourceBacklog::estimate(queue, &nodes)),
                (None, _) if self.api.find(&path(&["queues", &name.0, &name.1]))?.is_none() => None,
                (None, _) => {
                    self.history.watches.remove(name);
                    self.console.note(&format!("Notice: queue {} is no longer selected, and stays", show(name)));
                    continue;
                }
            };
            self.settle_backlog(name, later, &nodes);
        }
        mover.iter_mut().for_each(|mover| mover.rest());
        Ok(())
    }

    fn settle_backlog(&mut self, name: &Name, later: Option<SourceBacklog>, nodes: &Nodes) {
        let history = &mut self.history;
        if let Some(Watch { backlog, moved, .. }) = history.watches.remove(name) {
            let depth = later.as_ref().map_or(0, SourceBacklog::depth);
            // Record the exact depth, because the statistics may still count messages that have left.
            if let Some(trend) = history.queues.get_mut(name).filter(|_| depth + moved < backlog.found) {
                trend.counted = Some(depth);
            }

            match backlog.settle(name, later.as_ref(), moved, nodes, &mut history.ledger) {
                Some(Finding::Loss(loss)) => history.losses.push(loss),
                Some(Finding::Notice(line)) if self.remembers_sources => {
                    self.console.note(&format!("Notice: the source's {line}"));
                }
                Some(Finding::Notice(_)) | None => {}
            }
        }
        history.watches.extend(later.filter(|later| later.found > 0).map(|later| (name.clone(), Watch::new(later))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_messages_make_up_for_none_that_a_turn_has_missed() {
        let mut watch = Watch::new(SourceBacklog::default());
        for (moved, left) in [(2, Some(8)), (0, Some(0)), (5, Some(3)), (3, None)] {
            watch.record_turn(moved, left);
        }
        assert_eq!((watch.backlog.found, watch.moved), (18, 10));
    }
}
