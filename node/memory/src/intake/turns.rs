//! Decides which connections may read more of their incomplete messages while there is no room for all. The incomplete
//! messages of one connection are its *claim*.
//!
//! Each virtual host has a line of waiting claims. The oldest has the *turn*, and may grow. If its client stalls, the
//! turn passes on, but the stalled claim keeps its memory. Once such memory reaches a *ceiling*, only the largest claim
//! may grow. So all claims together take at most the ceiling plus one claim, and one of them can always finish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use warren_env::time::Instant;

use super::LARGE;

/// A claim loses its turn if it takes longer than this to change by [`LARGE`] bytes.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The ceiling of a virtual host, in multiples of the limit.
const VHOST_CEILING: usize = 2;
/// The ceiling of the whole node, in multiples of the limit. It is higher than [`VHOST_CEILING`], so that no virtual
/// host reaches it alone.
const NODE_CEILING: usize = 3;
/// A turn ends once its claim has freed this many times what it still holds. So a connection that always has something
/// unfinished does not keep the turn for ever.
const FREED_PER_HELD: usize = 3;

pub(super) type ClaimId = u64;

/// Whether a connection may read more of its incomplete messages (its *claim*).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The claim needs no turn: there is room, or its client has been silent.
    Free,
    /// The claim is first in its virtual host's line, and may grow as long as it makes progress.
    Turn,
    /// A ceiling is reached and this claim is the largest, so the others wait for it even if it stalls.
    Awaited,
    Wait,
}

/// Claims by size.
#[derive(Debug, Default)]
struct Ranking {
    sizes: BTreeSet<(usize, ClaimId)>,
    bytes: usize,
    /// The size and id of the claim that counts as the largest.
    leader: Option<(usize, ClaimId)>,
}

impl Ranking {
    fn resize(&mut self, id: ClaimId, from: usize, to: usize) {
        let was_ranked = self.sizes.remove(&(from, id));
        debug_assert_eq!(was_ranked, from > 0, "a claim is ranked with another size than it had");
        self.sizes.extend((to > 0).then_some((to, id)));
        self.bytes = self.bytes - from + to;
        debug_assert_eq!(self.sizes.is_empty(), self.bytes == 0, "the sum does not match the claims");

        // Another claim counts as the largest only once it is more than `LARGE` bytes ahead. Otherwise claims that grow
        // at the same pace would take turns as the largest, and all grow past the ceiling.
        let top = self.sizes.last().copied();
        let leader = self.leader.map(|(size, leader)| (if leader == id { to } else { size }, leader));
        self.leader = leader.filter(|&(size, _)| size > 0 && top.is_some_and(|(top, _)| top <= size + LARGE)).or(top);
    }

    /// The bytes of all claims but the largest.
    fn rest(&self) -> usize {
        self.bytes - self.sizes.last().map_or(0, |(largest, _)| *largest)
    }

    fn largest(&self) -> Option<ClaimId> {
        self.leader.map(|(_, id)| id)
    }
}

/// The claims of one virtual host.
#[derive(Debug, Default)]
struct WaitingLine {
    ranking: Ranking,
    /// The claims that want to grow, by ticket.
    queue: BTreeMap<u64, ClaimId>,
}

#[derive(Debug)]
struct Entry {
    bytes: usize,
    /// Its place in the line.
    ticket: Option<u64>,
    /// Bytes that it has freed since it took its ticket.
    freed: usize,
    /// When the claim last made progress or had to wait, and its size then.
    progress: (Instant, usize),
    is_waiting: bool,
    wake: Arc<Notify>,
}

impl Entry {
    fn leave(&mut self, line: &mut WaitingLine) {
        if let Some(ticket) = self.ticket.take() {
            line.queue.remove(&ticket);
        }
    }
}

/// The claims of a node.
#[derive(Debug, Default)]
pub(super) struct IntakeScheduler {
    limit: usize,
    entries: BTreeMap<ClaimId, Entry>,
    ranking: Ranking,
    lines: BTreeMap<Arc<str>, WaitingLine>,
    /// The latest id or ticket.
    last_number: u64,
}

impl IntakeScheduler {
    pub fn new(limit: usize) -> Self {
        IntakeScheduler { limit, ..IntakeScheduler::default() }
    }

    /// Adds an empty claim. `wake` is notified when its turn comes.
    pub fn add(&mut self, wake: Arc<Notify>, now: Instant) -> ClaimId {
        self.last_number += 1;
        let entry = Entry { bytes: 0, ticket: None, freed: 0, progress: (now, 0), is_waiting: false, wake };
        self.entries.insert(self.last_number, entry);
        self.last_number
    }

    pub fn remove(&mut self, vhost: &str, id: ClaimId) {
        let (Some(mut entry), Some(line)) = (self.entries.remove(&id), self.lines.get_mut(vhost)) else { return };
        entry.leave(line);
        line.ranking.resize(id, entry.bytes, 0);
        self.ranking.resize(id, entry.bytes, 0);

        if line.ranking.sizes.is_empty() {
            debug_assert!(line.queue.is_empty(), "a ticket has outlived its claim");
            self.lines.remove(vhost);
        }
        self.wake_next(vhost);
    }

    /// Whether the claims fill the budget, and this one is the largest.
    pub fn is_overdraft(&self, id: ClaimId) -> bool {
        self.ranking.bytes >= self.limit && self.ranking.largest() == Some(id)
    }

    /// Records a claim's size, and returns whether it may grow. `has_room` is called with the size of the node's
    /// largest claim.
    pub fn update(
        &mut self,
        vhost: &Arc<str>,
        id: ClaimId,
        bytes: usize,
        now: Instant,
        has_room: impl FnOnce(usize) -> bool,
    ) -> Verdict {
        debug_assert!(bytes > 0, "an empty claim was kept");
        let Some(entry) = self.entries.get_mut(&id) else { return Verdict::Free };
        let line = self.lines.entry(Arc::clone(vhost)).or_default();
        let before = std::mem::replace(&mut entry.bytes, bytes);
        line.ranking.resize(id, before, bytes);
        self.ranking.resize(id, before, bytes);
        let has_room = has_room(self.ranking.sizes.last().map_or(0, |(largest, _)| *largest));

        if std::mem::take(&mut entry.is_waiting) || bytes.abs_diff(entry.progress.1) >= LARGE {
            entry.progress = (now, bytes);
        }
        entry.freed = entry.freed.saturating_add(before.saturating_sub(bytes));
        if entry.freed / FREED_PER_HELD >= bytes {
            entry.leave(line);
        }

        // Put a claim in line only when it has grown. A client that sends no more content thus stays unblocked, and its
        // heartbeats are still read.
        if !has_room && bytes > before && entry.ticket.is_none() {
            self.last_number += 1;
            line.queue.insert(self.last_number, id);
            entry.ticket = Some(self.last_number);
            entry.freed = 0;
            entry.progress = (now, bytes);
        }

        self.end_stalled_turns(vhost, now);
        self.wake_next(vhost);
        match self.next(vhost) {
            _ if has_room => Verdict::Free,
            Some((next, verdict)) if next == id => verdict,
            _ if self.entries.get(&id).is_some_and(|entry| entry.ticket.is_some()) => Verdict::Wait,
            _ => Verdict::Free,
        }
    }

    /// Records that the node is making a claim wait, so that this time does not count as a stall of its client.
    pub fn hold(&mut self, id: ClaimId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.is_waiting = true;
            entry.progress = (now, entry.bytes);
        }
    }

    /// The claim that the others of a virtual host wait for.
    fn next(&self, vhost: &str) -> Option<(ClaimId, Verdict)> {
        if self.is_at_node_ceiling()
            && let Some(id) = self.ranking.largest()
        {
            return Some((id, Verdict::Awaited));
        }

        let line = self.lines.get(vhost)?;
        let oldest = *line.queue.values().next()?;
        let awaited = line.ranking.largest().filter(|_| line.ranking.rest() >= self.vhost_ceiling());
        Some(awaited.map_or((oldest, Verdict::Turn), |id| (id, Verdict::Awaited)))
    }

    fn vhost_ceiling(&self) -> usize {
        self.limit.saturating_mul(VHOST_CEILING)
    }

    /// Whether the claims have reached the node's ceiling. Bytes above a virtual host's own ceiling do not count, or
    /// that virtual host alone could block all others.
    fn is_at_node_ceiling(&self) -> bool {
        let excess = |line: &WaitingLine| line.ranking.rest().saturating_sub(self.vhost_ceiling());
        let above = self.ranking.rest().checked_sub(self.limit.saturating_mul(NODE_CEILING));
        above.is_some_and(|above| above >= self.lines.values().map(excess).sum::<usize>())
    }

    /// Ends the turns of claims that have made no progress for [`STALL_TIMEOUT`]. This runs at every claim's update,
    /// because a stalled connection may never call again.
    fn end_stalled_turns(&mut self, vhost: &str, now: Instant) {
        while let Some((id, Verdict::Turn)) = self.next(vhost)
            && let (Some(entry), Some(line)) = (self.entries.get_mut(&id), self.lines.get_mut(vhost))
            && now - entry.progress.0 >= STALL_TIMEOUT
        {
            entry.leave(line);
        }
    }

    fn wake_next(&self, vhost: &str) {
        if let Some(entry) = self.next(vhost).and_then(|(id, _)| self.entries.get(&id))
            && entry.is_waiting
        {
            entry.wake.notify_one();
        }
    }
}
