//! Keeps a burst to many queues as one copy of each message, and hands it to one queue after another.
//!
//! One read of a socket holds thousands of messages, and each may go to thousands of queues. A copy for each queue
//! would not fit in memory, and a few messages at a time to all queues would take a request for every few copies.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use super::Publishing;
use crate::queue_rpc::restarts::HomeStatus;
use crate::session::driver::Driver;
use crate::session::driver::transmit::MAX_PENDING;
use crate::session::ordered::{BYTES_SOFT_LIMIT, PendingPublish};

/// The number of target queues from which a route counts as wide.
pub(in crate::session) const WIDE: usize = 32;
/// Copies that a session gathers for wide routes before it starts a backlog.
const DIRECT_COPIES: usize = 2048;
/// The most messages that a queue gets in one turn. The backlog is also full at this number.
const BATCH: usize = 1024;
/// The number of runs at which the backlog is full. Messages that alternate between routes need a run for each copy.
const MAX_RUNS: usize = 65_536;
/// How long stalled queues may use up the session's limit on pending publishes before other queues may exceed it.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of messages that each responsive queue may have in flight during such a stall.
const STALLED_BATCH: usize = 16;

/// The publishes in the backlog that one queue has yet to get.
struct Share {
    target: Arc<QueueTarget>,
    /// Positions in the backlog, ascending. There is at least one.
    runs: VecDeque<Range<u32>>,
}

/// Publishes that some of their queues' streams do not have yet. They are newer than all that those streams hold.
///
/// Invariant: a queue is in `shares`, and once in `turns`, exactly while the backlog has a publish for it.
pub(super) struct FanoutBacklog {
    publishes: Vec<PendingPublish>,
    shares: FxHashMap<GroupId, Share>,
    /// The queues that have yet to get some of `publishes`, in the order in which they will be served.
    turns: VecDeque<GroupId>,
    /// Bytes and runs that were added. Nothing is freed before all queues have everything.
    bytes: usize,
    runs: usize,
    /// When a queue was last served while the session was below its limit on pending publishes.
    served_at: Instant,
}

impl FanoutBacklog {
    pub fn new() -> Self {
        FanoutBacklog {
            publishes: Vec::new(),
            shares: FxHashMap::default(),
            turns: VecDeque::new(),
            bytes: 0,
            runs: 0,
            served_at: Instant::now(),
        }
    }

    pub fn push<'a>(&mut self, targets: impl Iterator<Item = &'a Arc<QueueTarget>>, publish: PendingPublish) {
        let position = self.publishes.len() as u32;
        self.bytes += publish.message.len();
        self.publishes.push(publish);

        for target in targets {
            let share = self.shares.entry(target.group).or_insert_with(|| {
                self.turns.push_back(target.group);
                Share { target: Arc::clone(target), runs: VecDeque::new() }
            });
            match share.runs.back_mut() {
                Some(run) if run.end == position => run.end += 1,
                _ => {
                    share.runs.push_back(position..position + 1);
                    self.runs += 1;
                }
            }
        }
    }

    /// Whether the session should take no more publishes.
    pub fn is_full(&self) -> bool {
        self.publishes.len() >= BATCH || self.bytes >= BYTES_SOFT_LIMIT || self.runs >= MAX_RUNS
    }

    /// Whether the backlog has a publish for this queue.
    pub fn holds(&self, group: GroupId) -> bool {
        self.shares.contains_key(&group)
    }

    /// The number of message copies that have yet to be handed to queues.
    pub fn copies(&self) -> usize {
        self.copies_by_queue().map(|(_, copies)| copies).sum()
    }

    pub fn copies_by_queue(&self) -> impl Iterator<Item = (GroupId, usize)> {
        self.shares.iter().map(|(group, share)| (*group, share.runs.iter().map(ExactSizeIterator::len).sum()))
    }

    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Appends all publishes for one queue to `publishes`, and takes that queue out of the backlog.
    pub fn take_share(&mut self, group: GroupId, publishes: &mut Vec<PendingPublish>) {
        let Some(share) = self.shares.remove(&group) else { return };
        self.turns.retain(|other| *other != group);
        publishes.extend(share.runs.into_iter().flatten().map(|position| self.publishes[position as usize].clone()));
    }

    /// Gives `take` up to `limit` of the oldest publishes for the queue whose turn it is, and passes the turn on.
    fn serve_next(&mut self, limit: usize, mut take: impl FnMut(&Arc<QueueTarget>, PendingPublish)) {
        debug_assert_eq!(self.turns.len(), self.shares.len(), "each share has exactly one turn");
        let Some(group) = self.turns.pop_front() else { return };
        let Some(Share { target, runs }) = self.shares.get_mut(&group) else { return };
        for position in runs.iter_mut().flatten().take(limit) {
            take(target, self.publishes[position as usize].clone());
        }
        while runs.pop_front_if(|run| run.start == run.end).is_some() {}
        if runs.is_empty() {
            self.shares.remove(&group);
        } else {
            self.turns.push_back(group);
        }
    }

    pub fn check_invariants(&self) {
        assert!(!self.turns.is_empty(), "an empty backlog is kept, and takes all later publishes");
        assert_eq!(self.turns.len(), self.shares.len(), "each share has exactly one turn");
        for group in &self.turns {
            let next = self.shares.get(group).and_then(|share| share.runs.front());
            assert!(next.is_some_and(|run| run.start < run.end), "a queue has a turn, but is owed nothing");
        }
    }
}

/// One pass over the queues of a backlog.
pub(in crate::session) struct Round {
    turns_left: usize,
    /// When the pass began, there had been no room to offer any queue a full batch for [`STALL_TIMEOUT`].
    is_stalled: bool,
}

impl Publishing {
    /// Whether a message for `targets` queues goes to the backlog. While a backlog exists every message does, to keep
    /// their order.
    #[inline]
    pub(super) fn needs_backlog(&self, driver: &Driver, targets: usize) -> bool {
        self.backlog.is_some() || (targets >= WIDE && (driver.has_gathered(DIRECT_COPIES) || self.is_saturated(driver)))
    }

    pub fn has_backlog_for(&self, group: GroupId) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| backlog.holds(group))
    }

    pub fn is_backlog_full(&self) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| backlog.is_full())
    }

    pub fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    /// When a queue last got a full turn, if there is a backlog.
    pub fn backlog_served_at(&self) -> Option<Instant> {
        self.backlog.as_ref().map(|backlog| backlog.served_at)
    }

    /// Begins to give each queue of the backlog one turn. `None` without a backlog.
    pub fn start_round(&self, now: Instant) -> Option<Round> {
        let backlog = self.backlog.as_ref()?;
        let is_stalled = now.duration_since(backlog.served_at) >= STALL_TIMEOUT;
        Some(Round { turns_left: backlog.turns.len(), is_stalled })
    }

    /// Gives the next queue its turn. Returns false once the round is over or there is no room. Until then, flush the
    /// streams and call it again: the last call frees a backlog that has become empty.
    pub fn serve_turn(&mut self, driver: &mut Driver, round: &mut Round, now: Instant) -> bool {
        let Some(mut backlog) = self.backlog.take() else { return false };
        while round.turns_left > 0 {
            round.turns_left -= 1;
            driver.streams.recount();
            let has_room = driver.streams.counted_publishes() < MAX_PENDING;
            if driver.is_over_budget() || !(has_room || round.is_stalled) {
                break;
            }

            let group = backlog.turns[0];
            let stream = driver.streams.get(&group);
            if stream.is_some_and(|stream| stream.is_closed()) || !driver.router.metadata().has_queue(group) {
                let has_room = self.stranded.as_ref().is_none_or(|stranded| stranded.len() < MAX_PENDING);
                self.strand_share(driver, &mut backlog, if has_room { usize::MAX } else { 0 });
                continue;
            }

            // Without room, only queues with nothing pending get a few messages, so that they pass the stalled ones.
            let limit = match stream {
                // Refused publishes take no room.
                Some(stream) if stream.refusal().is_some() && stream.home_status() != HomeStatus::Restarting => {
                    usize::MAX
                }
                _ if has_room => {
                    backlog.served_at = now;
                    BATCH
                }
                Some(stream) if stream.pending().publishes() > 0 => 0,
                _ => STALLED_BATCH,
            };
            backlog.serve_next(limit, |target, publish| self.enqueue_at(driver, target, publish));
            self.backlog = Some(backlog);
            return true;
        }

        self.backlog = Some(backlog).filter(|backlog| !backlog.is_empty());
        false
    }

    /// Sets aside the publishes to deleted queues for rerouting, so that a newer message to a redeclared queue cannot
    /// overtake them.
    pub(super) fn strand_deleted_shares(&mut self, driver: &mut Driver) {
        let Some(mut backlog) = self.backlog.take() else { return };
        for _ in 0..backlog.turns.len() {
            if driver.router.metadata().has_queue(backlog.turns[0]) {
                backlog.turns.rotate_left(1);
            } else {
                self.strand_share(driver, &mut backlog, usize::MAX);
            }
        }
        self.backlog = Some(backlog).filter(|backlog| !backlog.is_empty());
    }

    /// Sets aside up to `limit` publishes of the deleted queue whose turn it is, after the older ones in its stream.
    fn strand_share(&mut self, driver: &mut Driver, backlog: &mut FanoutBacklog, limit: usize) {
        self.strand_pending(driver, backlog.turns[0]);
        backlog.serve_next(limit, |target, publish| self.strand(target, None, publish));
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;

    use super::*;
    use crate::session::fixtures::{publish, target};

    #[test]
    fn queues_take_turns_and_each_gets_its_publishes_in_order() {
        let targets = [1, 2].map(|group| target(QueueKind::Quorum, GroupId(group)));
        let mut backlog = FanoutBacklog::new();
        backlog.push(targets.iter(), publish(10));
        backlog.push(targets[..1].iter(), publish(11));
        backlog.push(targets.iter(), publish(12));

        let mut served = Vec::new();
        for owed in [5, 3, 1] {
            backlog.check_invariants();
            assert_eq!(backlog.copies(), owed);
            backlog.serve_next(2, |target, publish| served.push((target.group.0, publish.confirm.unwrap())));
        }
        assert_eq!(served, [(1, 10), (1, 11), (2, 10), (2, 12), (1, 12)]);
    }
}
