//! A group's share of the memory for applied entries, which serve followers that are a little behind.

use super::GroupLog;
use super::gap::Gap;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// Ticks without an append after which a group's log is no longer kept in memory.
const IDLE_TICKS: u64 = 50;

pub(crate) struct TailShare {
    /// Its part of [`Shared::tails`].
    kept: usize,
    /// The tick of the last append.
    last_append: u64,
}

impl TailShare {
    pub fn new(tick: u64) -> Self {
        TailShare { kept: 0, last_append: tick }
    }

    pub fn appended(&mut self, tick: u64) {
        self.last_append = tick;
    }

    /// Gives up the bytes that the log no longer holds, and returns the rest.
    pub fn recount(&mut self, log: &GroupLog) -> usize {
        self.kept = self.kept.min(log.tail_bytes());
        self.kept
    }

    /// Whether anything was appended lately.
    pub fn is_busy(&self, tick: u64) -> bool {
        tick - self.last_append <= IDLE_TICKS
    }

    /// Keeps applied entries up to the group's share, as far as the other groups leave room.
    pub fn trim(&mut self, replica: &mut Replica<impl StateMachine>, gap: &Gap, shared: &mut Shared) {
        let others = shared.tails.saturating_sub(self.kept);
        let keep = shared.tail_keep.min(shared.config.tails_bytes.saturating_sub(others));
        // Also trim the unapplied entries that follow a damaged entry. They would fill the memory, and can be read from
        // the store again.
        replica.raw.mut_store().trim(replica.state.applied.max(gap.passed_over()), keep);
        self.kept = replica.raw.store().tail_bytes().min(keep);
        shared.tails = others + self.kept;
    }
}
