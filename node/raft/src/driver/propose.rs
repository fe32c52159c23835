//! Requests on their way into the log: everything that waits becomes as few entries as the limits allow.

use raft::eraftpb::{self, MessageType};
use warren_proto::batch::MAX_COMMANDS;
use warren_proto::ids::{MemberUid, NodeId};

use super::group::Group;
use super::output::StopReason;
use super::shared::Shared;
use crate::machine::{Refusal, Role, StateMachine};

/// Commands that one request may encode to, at most: a batch is closed with this much room left.
const MAX_COMMANDS_PER_REQUEST: usize = 64;
/// This many requests are worth an entry, however small they are.
const FEW_REQUESTS: usize = 32;
/// Busy groups of a driver from which deferrable requests wait longer.
const MANY_GROUPS: usize = 4;
/// How many times the configured time they wait then, at most.
const MAX_LINGER_FACTOR: u64 = 25;

impl<M: StateMachine> Group<M> {
    /// Takes requests in, or refuses them.
    pub fn enqueue(&mut self, requests: impl Iterator<Item = M::Request>, shared: &mut Shared) {
        if let Some(why) = self.refusal() {
            for request in requests {
                self.refuse(request, why, shared);
            }
            return;
        }
        let limit = shared.config.max_queued_requests;
        for request in requests {
            if self.queue.len() < limit {
                self.queue.push_back(request);
            } else {
                self.refuse(request, Refusal::Busy, shared);
            }
        }
    }

    fn refusal(&self) -> Option<Refusal> {
        match (&self.replica.stop, self.replica.role) {
            (Some(StopReason::Faulted(_) | StopReason::BlockedOnVersion(_)), _) => Some(Refusal::Stopped),
            (None, Role::Follower) => Some(Refusal::NotLeader(self.replica.leader)),
            // A newly elected leader queues requests until the first entry of its term is applied.
            (None, Role::Elected | Role::Leader) => None,
        }
    }

    fn refuse(&mut self, request: M::Request, why: Refusal, shared: &Shared) {
        let cx = self.replica.cx(shared);
        self.replica.state.machine.refuse(request, why, &cx);
    }

    /// Gives all queued requests back to the state machine as refused.
    pub fn refuse_waiting(&mut self, shared: &Shared) {
        let why = self.refusal().unwrap_or(Refusal::NotLeader(self.replica.leader));
        for request in std::mem::take(&mut self.queue) {
            self.refuse(request, why, shared);
        }
    }

    /// A ready leader appends what waits, as far as the limits on uncommitted entries allow.
    pub fn propose_waiting(&mut self, shared: &mut Shared) {
        if self.queue.is_empty() || self.replica.role != Role::Leader || self.replica.raw.raft.lead_transferee.is_some()
        {
            return;
        }
        if self.waits_for_more(shared) {
            return;
        }
        let cx = self.replica.cx(shared);
        while !self.queue.is_empty() && self.has_room(shared) {
            while !self.batch_is_full() && self.builder.bytes_len() < shared.config.max_entry_bytes {
                let Some(request) = self.queue.pop_front() else { break };
                self.replica.state.machine.prepare(request, &mut self.builder, &cx);
                for data in self.replica.state.machine.take_entries() {
                    // The commands of earlier requests go first.
                    self.propose_batch(shared);
                    self.propose_entry(eraftpb::Entry { data, ..eraftpb::Entry::default() });
                }
            }
            self.propose_batch(shared);
        }
        if self.deferred_since_ms.take().is_some() {
            shared.lingering.remove(&self.replica.id);
        }
        if self.queue.is_empty() && self.queue.capacity() > 4096 {
            self.queue.shrink_to(64);
        }
    }

    /// Whether the queued requests should wait, to share an entry with those that follow.
    fn waits_for_more(&mut self, shared: &mut Shared) -> bool {
        if !self.has_little_queued()
            || !self.queue.iter().all(|request| self.replica.state.machine.is_deferrable(request))
        {
            return false;
        }

        let until_ms = self.linger_ms(shared) + *self.deferred_since_ms.get_or_insert(shared.now_ms);
        let lingers = shared.now_ms < until_ms;
        if lingers {
            shared.lingering.insert(self.replica.id, until_ms);
        }
        lingers
    }

    /// How long deferrable requests wait. Many busy groups share each sync, so the cost per entry dominates and a
    /// longer wait pays. It follows the commit latency, which is about the time until a client's next request.
    fn linger_ms(&self, shared: &Shared) -> u64 {
        let least = shared.config.linger_ms;
        if shared.busy_groups < MANY_GROUPS {
            return least;
        }
        (2 * self.commit_latency.millis(shared.now_ms)).clamp(least, MAX_LINGER_FACTOR * least)
    }

    /// Whether the requests that wait are few and small.
    pub fn has_little_queued(&self) -> bool {
        self.queue.len() < FEW_REQUESTS && self.queue.iter().all(M::is_small)
    }

    fn has_room(&self, shared: &Shared) -> bool {
        let scale = shared.window_scale as u64;
        (self.uncommitted.len() as u64) < scale * shared.config.max_uncommitted_entries
            && (self.uncommitted_bytes as u64) < scale * shared.config.max_uncommitted_bytes
    }

    fn batch_is_full(&self) -> bool {
        self.builder.is_full() || self.builder.len() + MAX_COMMANDS_PER_REQUEST > MAX_COMMANDS
    }

    /// Appends the batch gathered so far, if there is anything in it.
    pub fn propose_batch(&mut self, shared: &Shared) {
        if self.builder.is_empty() {
            return;
        }
        self.replica.state.last_ts = self.replica.state.last_ts.max(self.replica.now_ms(shared));
        let data = self.builder.finish(self.replica.state.last_ts);
        let entry = eraftpb::Entry { data, ..eraftpb::Entry::default() };
        let outcome = self.propose_entry(entry).ok_or(Refusal::Busy);
        if let Ok((index, _)) = &outcome {
            self.commit_latency.appended(*index, shared.now_ms);
            self.disk.appended(*index, shared.now_ms);
        }
        let cx = self.replica.cx(shared);
        self.replica.state.machine.proposed(outcome, &cx);
    }

    /// Appends one entry; its index and term, or `None` where Raft would not take it.
    pub fn propose_entry(&mut self, entry: eraftpb::Entry) -> Option<(u64, u64)> {
        let index = self.replica.last_index() + 1;
        let term = self.replica.raw.raft.term;
        let bytes = entry.data.len();
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.replica.me.0;
        message.set_entries(vec![entry].into());
        self.replica.raw.step(message).ok()?;
        debug_assert_eq!(self.replica.last_index(), index);
        self.uncommitted.push_back((index, bytes));
        self.uncommitted_bytes += bytes;
        Some((index, term))
    }

    /// Ticks a ready leader's state machine if its timer is due, and proposes the resulting commands.
    pub fn tick_machine(&mut self, shared: &mut Shared) {
        if self.replica.role != Role::Leader
            || self.replica.stop.is_some()
            || self.replica.raw.raft.lead_transferee.is_some()
        {
            return;
        }
        let now = self.replica.now_ms(shared);
        let due = now >= self.next_machine_tick || self.replica.state.machine.wake_at().is_some_and(|at| now >= at);
        if due {
            self.next_machine_tick = now + MACHINE_TICK_MS;
            let current = self.keeping_up(shared);
            let cx = self.replica.cx(shared);
            self.replica.state.machine.followers(&current, &cx);
            self.replica.state.machine.tick(&mut self.builder, &cx);
            self.propose_batch(shared);
        }
    }
}

impl<M: StateMachine> Group<M> {
    /// The other nodes whose voters support the machine version and hold all that was committed at the previous mark.
    /// Marks are at least [`KEEPING_UP_MS`] apart. The list is empty until the second mark of a term.
    fn keeping_up(&mut self, shared: &Shared) -> Vec<NodeId> {
        let mark = self.commit_mark;
        if mark.term != self.replica.raw.raft.term || shared.now_ms >= mark.at_ms + KEEPING_UP_MS {
            let next = CommitMark {
                term: self.replica.raw.raft.term,
                at_ms: shared.now_ms,
                commit: self.replica.raw.raft.raft_log.committed,
                before: if mark.term == self.replica.raw.raft.term { mark.commit } else { u64::MAX },
            };
            self.commit_mark = next;
        }
        let needed = self.commit_mark.before;
        let raft = &self.replica.raw.raft;
        let version = self.replica.state.version.0;
        let applies = |uid: MemberUid| self.ranges.of(uid).is_none_or(|(min, max)| (min..=max).contains(&version));
        let holds = |uid| applies(uid) && raft.prs().get(uid.0).is_some_and(|p| p.matched >= needed);
        let voters = self.replica.state.membership.voters();
        voters.filter(|m| m.uid != self.replica.me && holds(m.uid)).map(|m| m.node).collect()
    }
}

/// Where the log was committed to lately, to tell followers that keep up from those that do not.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitMark {
    term: u64,
    at_ms: u64,
    /// The commit index at `at_ms`.
    commit: u64,
    /// The commit index at the previous mark, or `u64::MAX` if this is the first mark of the term.
    before: u64,
}

/// How far a follower may lag and still count as keeping up.
const KEEPING_UP_MS: u64 = 1000;
/// How often a leader's machine is ticked when it asks for nothing sooner.
const MACHINE_TICK_MS: u64 = 1000;
