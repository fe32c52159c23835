//! Proposes waiting requests to the log, batched into as few entries as the limits allow.

use std::collections::VecDeque;

use raft::eraftpb::{self, MessageType};
use warren_proto::batch::{BatchBuilder, MAX_COMMANDS};
use warren_proto::ids::{MachineVersion, NodeId};

use crate::driver::monitoring::commit_latency::CommitLatency;
use crate::driver::output::{Proposed, StopReason};
use crate::driver::replica::Replica;
use crate::driver::replication::commit_notice;
use crate::driver::shared::Shared;
use crate::driver::state::applier::version_data;
use crate::driver::wire;
use crate::log_store::{Entry, EntryKind};
use crate::machine::{Refusal, Role, StateMachine};

/// Commands that one request may encode to, at most: a batch is closed with this much room left.
const MAX_COMMANDS_PER_REQUEST: usize = 64;
/// This many requests are worth an entry, however small they are.
const FEW_REQUESTS: usize = 32;
/// Busy groups of a driver from which deferrable requests wait longer.
const MANY_GROUPS: usize = 4;
/// How many times the configured time they wait then, at most.
const MAX_LINGER_FACTOR: u64 = 25;

/// A leader's requests, from their arrival until the followers know that they are committed.
///
/// Invariant: a request is queued or in the log, and never left in a half-built batch. A follower holds none.
pub(crate) struct Proposals<M: StateMachine> {
    queue: VecDeque<M::Request>,
    builder: BatchBuilder,
    /// Machine version at the end of the log, while leading.
    appended_version: MachineVersion,
    /// Index and bytes of entries appended and not yet committed, while leading.
    uncommitted: VecDeque<(u64, usize)>,
    uncommitted_bytes: usize,
    /// Since when only deferrable requests have been queued.
    deferred_since_ms: Option<u64>,
    commit_latency: CommitLatency,
    /// The commit index that followers were told.
    announced: u64,
    /// The commit index at the previous tick.
    commit_at_tick: u64,
}

impl<M: StateMachine> Proposals<M> {
    pub fn new(version: MachineVersion) -> Self {
        Proposals {
            queue: VecDeque::new(),
            builder: BatchBuilder::new(version),
            appended_version: version,
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            deferred_since_ms: None,
            commit_latency: CommitLatency::default(),
            announced: 0,
            commit_at_tick: 0,
        }
    }

    /// The number of requests that wait to be appended.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    pub fn uncommitted_entries(&self) -> usize {
        self.uncommitted.len()
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    pub fn commit_latency_ms(&self, now_ms: u64) -> u64 {
        self.commit_latency.millis(now_ms)
    }

    pub fn appended_version(&self) -> MachineVersion {
        self.appended_version
    }

    /// Sets the machine version of the commands that follow.
    pub fn encode_in(&mut self, version: MachineVersion) {
        self.appended_version = version;
        self.builder = BatchBuilder::new(version);
    }

    /// The followers have been told no commit index in the new term.
    pub fn won_leadership(&mut self) {
        self.announced = 0;
    }

    pub fn lost_leadership(&mut self, replica: &mut Replica<M>, shared: &Shared) {
        self.refuse_waiting(replica, shared);
        self.forget_uncommitted();
        self.commit_latency = CommitLatency::default();
    }

    /// Takes requests in, or refuses them.
    pub fn enqueue(
        &mut self,
        replica: &mut Replica<M>,
        requests: impl Iterator<Item = M::Request>,
        shared: &mut Shared,
    ) {
        if let Some(why) = refusal(replica) {
            for request in requests {
                refuse(replica, request, why, shared);
            }
            return;
        }
        let limit = shared.config.max_queued_requests;
        for request in requests {
            if self.queue.len() < limit {
                self.queue.push_back(request);
            } else {
                refuse(replica, request, Refusal::Busy, shared);
            }
        }
    }

    /// Gives all queued requests back to the state machine as refused.
    pub fn refuse_waiting(&mut self, replica: &mut Replica<M>, shared: &Shared) {
        let why = refusal(replica).unwrap_or(Refusal::NotLeader(replica.leader));
        for request in std::mem::take(&mut self.queue) {
            refuse(replica, request, why, shared);
        }
    }

    /// A ready leader appends what waits, as far as the limits on uncommitted entries allow.
    pub fn propose_waiting(&mut self, replica: &mut Replica<M>, shared: &mut Shared) {
        if self.queue.is_empty() || replica.role != Role::Leader || replica.raw.raft.lead_transferee.is_some() {
            return;
        }
        let is_deferrable = self.is_deferrable(replica);
        if !self.may_append(replica) || (is_deferrable && self.waits_for_more(replica, shared)) {
            return;
        }
        if self.has_room(shared) {
            let proposed = if is_deferrable { Proposed::Deferrable } else { Proposed::Urgent };
            shared.deferral.proposed = shared.deferral.proposed.max(proposed);
        }

        let cx = replica.cx(shared);
        while !self.queue.is_empty() && self.has_room(shared) {
            while !self.batch_is_full() && self.builder.bytes_len() < shared.config.max_entry_bytes {
                let Some(request) = self.queue.pop_front() else { break };
                replica.state.machine.prepare(request, &mut self.builder, &cx);
                for data in replica.state.machine.take_entries() {
                    // The commands of earlier requests go first.
                    self.propose_batch(replica, shared);
                    self.propose_entry(replica, eraftpb::Entry { data, ..eraftpb::Entry::default() });
                }
            }
            self.propose_batch(replica, shared);
        }
        if self.deferred_since_ms.take().is_some() {
            shared.deferral.until_ms.remove(&replica.id);
        }
        if self.queue.is_empty() && self.queue.capacity() > 4096 {
            self.queue.shrink_to(64);
        }
    }

    /// Whether the end of the log has a version in which the machine appends commands.
    fn may_append(&self, replica: &Replica<M>) -> bool {
        self.appended_version >= replica.state.machine.oldest_served()
    }

    /// Whether all queued requests may [wait](super::deferral). Each run asks anew, since another request or a commit
    /// can make them urgent.
    fn is_deferrable(&self, replica: &Replica<M>) -> bool {
        self.has_little_queued() && self.queue.iter().all(|request| replica.state.machine.is_deferrable(request))
    }

    /// Whether deferrable requests go on waiting.
    fn waits_for_more(&mut self, replica: &Replica<M>, shared: &mut Shared) -> bool {
        let until_ms = self.linger_ms(shared) + *self.deferred_since_ms.get_or_insert(shared.now_ms);
        let lingers = shared.now_ms < until_ms && !shared.deferral.is_releasing;
        if lingers {
            shared.deferral.until_ms.insert(replica.id, until_ms);
        }
        lingers
    }

    /// How long deferrable requests wait. Many busy groups share each sync, so the cost per entry dominates and a
    /// longer wait pays. It follows the commit latency, which is about the time until a client's next request.
    fn linger_ms(&self, shared: &Shared) -> u64 {
        let least = shared.config.linger_ms;
        let for_entry =
            if shared.busy_groups < MANY_GROUPS { 0 } else { 2 * self.commit_latency.millis(shared.now_ms) };
        for_entry.max(shared.deferral.sharing_wait_ms).clamp(least, MAX_LINGER_FACTOR * least)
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

    /// Ticks the machine, and appends the resulting commands. `current` are the nodes whose followers keep up.
    pub fn propose_tick(&mut self, replica: &mut Replica<M>, current: &[NodeId], shared: &Shared) {
        if !self.may_append(replica) {
            return;
        }
        let cx = replica.cx(shared);
        replica.state.machine.followers(current, &cx);
        replica.state.machine.tick(&mut self.builder, &cx);
        self.propose_batch(replica, shared);
    }

    /// Appends a version entry, once the machine is ready for it.
    pub fn raise_version(&mut self, replica: &mut Replica<M>, target: MachineVersion) {
        if self.may_append(replica) && !replica.state.machine.may_upgrade() {
            return;
        }

        let entry = Entry { index: 0, term: 0, kind: EntryKind::Version, data: version_data(target) };
        let entry: eraftpb::Entry = wire::entry_to_raft(entry);
        if self.propose_entry(replica, entry).is_some() {
            self.encode_in(target);
        }
    }

    /// Appends the batch gathered so far, if there is anything in it.
    fn propose_batch(&mut self, replica: &mut Replica<M>, shared: &Shared) {
        if self.builder.is_empty() {
            return;
        }
        replica.state.last_ts = replica.state.last_ts.max(replica.now_ms(shared));
        let data = self.builder.finish(replica.state.last_ts);
        let entry = eraftpb::Entry { data, ..eraftpb::Entry::default() };
        let outcome = self.propose_entry(replica, entry).ok_or(Refusal::Busy);
        if let Ok((index, _)) = &outcome {
            self.commit_latency.appended(*index, shared.now_ms);
        }
        let cx = replica.cx(shared);
        replica.state.machine.proposed(outcome, &cx);
    }

    /// Appends one entry; its index and term, or `None` where Raft would not take it.
    fn propose_entry(&mut self, replica: &mut Replica<M>, entry: eraftpb::Entry) -> Option<(u64, u64)> {
        // Ask Raft whether this member still leads, because `replica.role` is updated only at the next poll. On a
        // follower, Raft would accept the entry in order to forward it.
        if !replica.is_raft_leader() {
            return None;
        }

        let index = replica.last_index() + 1;
        let term = replica.raw.raft.term;
        let bytes = entry.data.len();
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = replica.me.0;
        message.set_entries(vec![entry].into());
        replica.raw.step(message).ok()?;
        debug_assert_eq!(replica.last_index(), index);
        self.uncommitted.push_back((index, bytes));
        self.uncommitted_bytes += bytes;
        Some((index, term))
    }

    /// Records the latency of the timed entry, if it is committed by now.
    pub fn time_commit(&mut self, replica: &Replica<M>, shared: &mut Shared) {
        self.commit_latency.committed(replica.commit(), shared.now_ms, &mut shared.counters.commit_ms);
    }

    /// Sends the commit index to the followers that should not wait for the next append or tick.
    pub fn announce_commit(&mut self, replica: &mut Replica<M>) {
        if !replica.is_raft_leader() {
            return;
        }
        let committed = replica.commit();
        while self.uncommitted.front().is_some_and(|(index, _)| *index <= committed) {
            if let Some((_, bytes)) = self.uncommitted.pop_front() {
                self.uncommitted_bytes -= bytes;
            }
        }

        let first = replica.raw.raft.msgs.len();
        let Some(urgent) = replica.state.machine.urgent_followers() else { return self.broadcast_commit(replica) };
        for member in
            replica.state.membership.members.iter().filter(|m| m.uid != replica.me && urgent.contains(&m.node))
        {
            if replica.raw.raft.prs().get(member.uid.0).is_some() {
                replica.raw.raft.send_append(member.uid.0);
            }
        }
        urgent.clear();
        commit_notice::mark_from(replica, first);

        // Send the commit index to all members if it is the first of this term, or covers a membership change.
        if self.announced == 0 || self.announced < replica.state.membership.index {
            self.broadcast_commit(replica);
        }
    }

    /// Sends all followers a commit index that has stood still for a tick. Until then the next append is likely to
    /// carry it.
    pub fn tick(&mut self, replica: &mut Replica<M>) {
        if std::mem::replace(&mut self.commit_at_tick, replica.commit()) == replica.commit() {
            self.broadcast_commit(replica);
        }
    }

    /// Sends all followers the commit index, unless an entry is still on its way.
    fn broadcast_commit(&mut self, replica: &mut Replica<M>) {
        let committed = replica.commit();
        let is_due = || committed == replica.last_index() || replica.state.machine.needs_current_followers();
        if replica.is_raft_leader() && committed > self.announced && is_due() {
            self.announced = committed;
            let first = replica.raw.raft.msgs.len();
            replica.raw.raft.bcast_append();
            commit_notice::mark_from(replica, first);
        }
    }

    pub fn forget_uncommitted(&mut self) {
        self.uncommitted.clear();
        self.uncommitted_bytes = 0;
    }

    pub fn shrink_to_fit(&mut self) {
        self.queue.shrink_to_fit();
        self.uncommitted.shrink_to_fit();
    }

    pub fn check_invariants(&self, replica: &Replica<M>, shared: &Shared) {
        assert!(self.builder.is_empty(), "commands were prepared and not appended");
        assert!(self.queue.len() <= shared.config.max_queued_requests, "too many requests wait");

        let bytes: usize = self.uncommitted.iter().map(|(_, bytes)| bytes).sum();
        assert_eq!(self.uncommitted_bytes, bytes, "uncommitted bytes are miscounted");
        assert!(self.uncommitted.iter().is_sorted_by_key(|(index, _)| index), "uncommitted entries are out of order");

        if replica.role == Role::Follower {
            assert!(self.queue.is_empty(), "a follower has not refused its requests");
            assert!(self.uncommitted.is_empty(), "entries of an earlier term narrow the window");
        }
    }
}

fn refusal(replica: &Replica<impl StateMachine>) -> Option<Refusal> {
    match (&replica.stop, replica.role) {
        (Some(StopReason::Faulted(_) | StopReason::BlockedOnVersion(_)), _) => Some(Refusal::Stopped),
        (None, Role::Follower) => Some(Refusal::NotLeader(replica.leader)),
        // A newly elected leader queues requests until the first entry of its term is applied.
        (None, Role::Elected | Role::Leader) => None,
    }
}

fn refuse<M: StateMachine>(replica: &mut Replica<M>, request: M::Request, why: Refusal, shared: &Shared) {
    let cx = replica.cx(shared);
    replica.state.machine.refuse(request, why, &cx);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;
    use crate::driver::tests::machine::Ask;

    #[test]
    fn requests_share_an_entry_and_wait_while_the_window_is_full() {
        let (mut replica, mut shared) = fixture::leader();
        shared.config.max_uncommitted_entries = 1;
        let mut proposals = Proposals::new(MachineVersion(1));
        for _ in 0..2 {
            proposals.enqueue(&mut replica, (0..3).map(Ask::Push), &mut shared);
            proposals.propose_waiting(&mut replica, &mut shared);
            proposals.check_invariants(&replica, &shared);
        }
        assert_eq!(replica.state.machine.proposed, [Ok((2, 1))]);
        assert_eq!(proposals.queued(), 3);
    }

    #[test]
    fn a_leader_that_was_just_deposed_reports_no_append() {
        let (mut replica, _) = fixture::leader();
        replica.raw.raft.become_follower(2, 2);
        assert_eq!(Proposals::new(MachineVersion(1)).propose_entry(&mut replica, eraftpb::Entry::default()), None);
    }

    #[test]
    fn requests_are_refused_beyond_the_limit_and_when_leadership_ends() {
        let (mut replica, mut shared) = fixture::leader();
        shared.config.max_queued_requests = 1;
        let mut proposals = Proposals::new(MachineVersion(1));
        proposals.enqueue(&mut replica, (0..2).map(Ask::Push), &mut shared);

        replica.role = Role::Follower;
        proposals.lost_leadership(&mut replica, &shared);
        proposals.check_invariants(&replica, &shared);
        let refused = [(Ask::Push(1), Refusal::Busy), (Ask::Push(0), Refusal::NotLeader(None))];
        assert_eq!(replica.state.machine.refused, refused);
    }
}
