//! Messages that have left the queue, until the host has dealt with them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::config::Config;
use super::deduplication::Deduplicator;
use super::entry::{Entry, Packed};
use super::event::{Event, Events};
use super::messages::Tally;
use super::state::Machine;
use crate::msg_ids::MsgIds;
use crate::quorum::DeadReason;

/// Durable messages that became dead letters one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadRun {
    /// Why each of them left the queue.
    pub reason: DeadReason,
    /// Their [positions](Entry::position).
    pub positions: Range<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Positions whose content is no longer needed.
    removed: MsgIds,
    /// The deduplicator lives here because it must learn of every departure at once, to release that message's key.
    pub deduplicator: Option<Box<Deduplicator>>,
    /// To be dead-lettered, in order. They wait as cheaply as ready messages, so a slow target loses none.
    pub dead: Packed,
    tally: Tally,
    /// The reasons of `dead`, in runs.
    reasons: VecDeque<(DeadReason, u64)>,
    /// See [`Machine::new_dead_letters`].
    new_dead: Vec<DeadRun>,
}

impl Departures {
    /// A message leaves, and needs no dead-lettering.
    pub fn remove(&mut self, position: u64) {
        self.free_key(position);
        self.removed.push(position);
    }

    fn free_key(&mut self, position: u64) {
        if let Some(deduplicator) = &mut self.deduplicator {
            deduplicator.depart(position);
        }
    }

    /// A message leaves unconsumed.
    pub fn dead_letter(&mut self, config: &Config, reason: DeadReason, entry: Entry, fx: &mut Events) {
        self.free_key(entry.position);
        if config.dead_letter.is_none() {
            self.removed.push(entry.position);
            match fx.last_mut() {
                Some(Event::Dropped { reason: last, count }) if *last == reason => *count += 1,
                _ => fx.push(Event::Dropped { reason, count: 1 }),
            }
            return;
        }
        self.keep(reason, entry);
    }

    /// Adds a dead letter that the host has yet to record.
    pub fn keep(&mut self, reason: DeadReason, entry: Entry) {
        if entry.durable {
            match self.new_dead.last_mut() {
                Some(run) if run.reason == reason && run.positions.end == entry.position => run.positions.end += 1,
                _ => self.new_dead.push(DeadRun { reason, positions: entry.position..entry.position + 1 }),
            }
        }
        self.push_dead(reason, entry);
    }

    /// The dead letters in order, each with its reason.
    pub fn letters(&self) -> impl Iterator<Item = (DeadReason, Entry)> {
        let reasons = self.reasons.iter().flat_map(|(reason, count)| std::iter::repeat_n(*reason, *count as usize));
        reasons.zip(self.dead.iter())
    }

    fn push_dead(&mut self, reason: DeadReason, entry: Entry) {
        self.tally.count(1, &entry);
        self.dead.push(entry);
        match self.reasons.back_mut() {
            Some((last, count)) if *last == reason => *count += 1,
            _ => self.reasons.push_back((reason, 1)),
        }
    }
}

impl Machine {
    /// The positions that were acknowledged, purged or dropped since the last call.
    pub fn take_removed(&mut self) -> MsgIds {
        self.departures.new_dead = Vec::new();
        std::mem::take(&mut self.departures.removed)
    }

    /// The durable messages that have become dead letters since the last [`take_removed`](Self::take_removed), in
    /// order. A host that stores them can [restore](Self::restore_dead_letters) them after a restart.
    pub fn new_dead_letters(&self) -> &[DeadRun] {
        &self.departures.new_dead
    }

    /// Turns messages that were just [restored](Self::restore) back into dead letters, in the order of `runs`. Returns
    /// how many it has found of each run.
    pub fn restore_dead_letters(&mut self, runs: &[DeadRun]) -> Vec<u64> {
        let entries = self.messages.delete(&runs.iter().flat_map(|run| run.positions.clone()).collect());
        let mut entries: BTreeMap<u64, Entry> = entries.into_iter().map(|entry| (entry.position, entry)).collect();

        let mut counts = Vec::with_capacity(runs.len());
        for DeadRun { reason, positions } in runs {
            let mut count = 0;
            for entry in positions.clone().filter_map(|position| entries.remove(&position)) {
                self.departures.push_dead(*reason, entry);
                count += 1;
            }
            counts.push(count);

            // Skip the positions of this run of dead letters. The stored run can outlast its messages, and would then
            // cover new messages that reused those positions.
            self.next_position = self.next_position.max(positions.end);
        }
        counts
    }

    /// The messages that wait to be dead-lettered, and the bytes of their bodies.
    pub fn dead_letters(&self) -> (u64, u64) {
        (self.departures.tally.messages, self.departures.tally.bytes)
    }

    /// The next messages to dead-letter: of one reason, for as long as they `fit`. The host removes their content.
    pub fn take_dead_letters(&mut self, mut fit: impl FnMut(&Entry) -> bool) -> Option<(DeadReason, Vec<Entry>)> {
        let Departures { dead, reasons, tally, .. } = &mut self.departures;
        let (reason, mut left) = reasons.pop_front()?;

        let mut entries = Vec::new();
        while left > 0 && dead.front().is_some_and(&mut fit) {
            entries.extend(dead.pop().inspect(|entry| tally.count(-1, entry)));
            left -= 1;
        }

        if left > 0 {
            reasons.push_front((reason, left));
        }
        Some((reason, entries))
    }
}
