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
    /// The applied index at the previous [`expire`](Self::expire).
    aged: u64,
}

impl TailShare {
    pub fn new(tick: u64) -> Self {
        TailShare { kept: 0, last_append: tick, aged: 0 }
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

    /// Drops the entries that no member is likely to ask for: all of an idle group, and otherwise those that were
    /// applied before the previous call, unless a member may lack them.
    pub fn expire(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        let applied = replica.state.applied;
        let aged = std::mem::replace(&mut self.aged, applied).min(applied);
        // A follower does not know how far the others are, and may have to serve an absent one as the next leader.
        let has_absent_member = replica.state.membership.members.iter().any(|m| shared.down.contains(&m.node));

        if !self.is_busy(shared.tick) {
            replica.raw.mut_store().trim(applied, 0);
        } else if !has_absent_member && !replica.has_follower_below(aged, shared) {
            replica.raw.mut_store().trim(aged, 0);
        }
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
