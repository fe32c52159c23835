//! One group's local member: Raft, the state it leads to, and what is on its way to the disk.

mod apply;
mod gap;
mod ready;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use raft::{RawNode, StateRole};
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};

use super::applier::Applier;
use super::catch_up::Followers;
use super::change::PendingChange;
use super::commit_latency::CommitLatency;
use super::dead_entries::DeadEntries;
use super::election::Election;
use super::full_disk::DroppedAppend;
use super::hibernation::Sleep;
use super::log::GroupLog;
use super::output::{Event, Outgoing, StopReason};
use super::propose::CommitMark;
use super::reads::Reads;
use super::shared::Shared;
use super::slow_disk::DiskComparison;
use super::snapshot_receive::{Installing, Receiving};
use super::snapshot_send::Sending;
use super::snapshot_take::{Snapshots, StateSize};
use super::verified_prefix::VerifiedPrefix;
use super::versions::Ranges;
use crate::log_store::HardState;
use crate::machine::{GroupCx, Role, StateMachine};
pub use gap::AdoptError;
use gap::Gap;
use ready::PendingReady;

/// Readies handled before other groups get their turn.
const ROUNDS: usize = 16;

pub(crate) struct Group<M: StateMachine> {
    pub id: GroupId,
    pub me: MemberUid,
    pub raw: RawNode<GroupLog>,
    pub state: Applier<M>,
    /// The role that was last reported to the state machine.
    pub role: Role,
    pub leader: Option<NodeId>,
    role_term: u64,
    /// Why the group stopped here.
    pub stop: Option<StopReason>,
    /// The log lost entries up to this index that were acknowledged.
    pub lost_writes: Option<u64>,
    pub verified: VerifiedPrefix,
    gap: Gap,
    /// The member id and node of the last leader that sent a message, and below of the last candidate. Replies need
    /// them if the membership does not list the sender yet.
    contact: Option<(u64, NodeId)>,
    candidate: Option<(u64, NodeId)>,

    pub queue: VecDeque<M::Request>,
    pub builder: BatchBuilder,
    /// Machine version at the end of the log, while leading.
    pub appended_version: MachineVersion,
    /// Index and bytes of entries appended and not yet committed, while leading.
    pub uncommitted: VecDeque<(u64, usize)>,
    pub uncommitted_bytes: usize,
    /// Since when only deferrable requests have been queued.
    pub deferred_since_ms: Option<u64>,
    pub commit_latency: CommitLatency,
    pub disk: DiskComparison,
    /// The commit index that followers were told.
    announced: u64,
    /// The last entry that may take long to apply.
    lengthy: u64,

    /// Readies whose writes are not durable yet, by write number.
    pending: VecDeque<PendingReady>,
    /// Messages that wait for a write.
    held: Vec<(u64, Outgoing)>,
    /// The range of [`Shared::messages`] that a durable write has released from `held` in this round.
    released: Range<usize>,
    hard: HardState,
    /// Number of the newest write, and of the newest one that changed the term or the vote.
    last_write: u64,
    vote_write: u64,

    pub election: Election,
    pub sleep: Sleep,
    pub reads: Reads,
    pub ranges: Ranges,
    pub changes: Vec<PendingChange>,
    pub snapshots: Snapshots,
    pub followers: Followers,
    pub sending: Vec<Sending>,
    pub receiving: Option<Receiving>,
    pub installing: Option<Installing>,
    /// Term and number of the newest transfer that began here, and the number of the last that was completed.
    pub offered: (u64, u64),
    pub installed: Option<u64>,
    /// When the machine's timer is due next, in the group's time.
    pub next_machine_tick: u64,
    /// Its entry among the driver's deadlines.
    pub deadline_ms: Option<u64>,
    /// The group's time minus the node's time, in ms. At least the cluster's offset.
    pub offset_ms: i64,
    /// Leader: how far the log was committed lately.
    pub commit_mark: CommitMark,
    /// Its part of [`Shared::tails`].
    pub tail_kept: usize,
    /// The tick of the last append.
    pub last_append: u64,
    /// The last append that the disk had no room for.
    pub dropped_append: Option<DroppedAppend>,
    pub dead_entries: DeadEntries,
    /// It was forced to be the only member, and no snapshot records that yet.
    pub alone: bool,
    /// The machine was told that the group stopped.
    pub stopped: bool,
    /// Whether the driver has it in its list of groups with work.
    pub dirty: bool,
}

impl<M: StateMachine> Group<M> {
    pub fn new(
        id: GroupId,
        me: MemberUid,
        raw: RawNode<GroupLog>,
        state: Applier<M>,
        hard: HardState,
        shared: &Shared,
    ) -> Self {
        let version = state.version;
        let applied = state.applied;
        let size = raw.store().snapshot_meta().map(|meta| StateSize::of(meta, id, shared)).unwrap_or_default();
        let mut group = Group {
            id,
            me,
            raw,
            state,
            role: Role::Follower,
            leader: None,
            role_term: 0,
            stop: None,
            lost_writes: None,
            verified: VerifiedPrefix::default(),
            gap: Gap::default(),
            contact: None,
            candidate: None,
            queue: VecDeque::new(),
            builder: BatchBuilder::new(version),
            appended_version: version,
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            deferred_since_ms: None,
            commit_latency: CommitLatency::default(),
            disk: DiskComparison::default(),
            announced: 0,
            lengthy: 0,
            pending: VecDeque::new(),
            held: Vec::new(),
            released: 0..0,
            hard,
            last_write: 0,
            vote_write: 0,
            election: Election::default(),
            sleep: Sleep::default(),
            reads: Reads::new(shared.config.seed, me),
            ranges: Ranges::default(),
            changes: Vec::new(),
            snapshots: Snapshots::new(&shared.config, id, applied, size),
            followers: Followers::default(),
            sending: Vec::new(),
            receiving: None,
            installing: None,
            offered: (0, 0),
            installed: None,
            next_machine_tick: 0,
            deadline_ms: None,
            offset_ms: shared.cluster_offset_ms,
            commit_mark: CommitMark::default(),
            tail_kept: 0,
            last_append: shared.tick,
            dropped_append: None,
            dead_entries: DeadEntries::default(),
            alone: false,
            stopped: false,
            dirty: false,
        };
        group.lengthy = group.last_index();
        group.raw.raft.skip_bcast_commit(true);
        group.reseed_election_timeout(shared);
        group
    }

    pub fn is_faulted(&self) -> bool {
        matches!(self.stop, Some(StopReason::Faulted(_)))
    }

    pub fn is_raft_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub fn is_candidate(&self) -> bool {
        matches!(self.raw.raft.state, StateRole::Candidate | StateRole::PreCandidate)
    }

    /// Whether its next run will be quick, and read nothing from disk.
    pub fn is_brief(&self, shared: &Shared) -> bool {
        self.lengthy <= self.state.applied
            && !self.has_gap()
            && self.receiving.is_none()
            && self.installing.is_none()
            && self.has_little_queued()
            // Older entries would be read from disk.
            && !self.has_follower_below(self.raw.store().tail_start() - 1, shared)
    }

    /// Whether this member leads, and a follower on a node that is up lacks the entry at `index`.
    pub fn has_follower_below(&self, index: u64, shared: &Shared) -> bool {
        let is_up = |uid: u64| self.node_of(uid).is_some_and(|node| !shared.down.contains(&node));
        self.is_raft_leader()
            && self.raw.raft.prs().iter().any(|(uid, follower)| follower.matched < index && is_up(*uid))
    }

    /// Whether anything that was handed to the disk is not reported durable yet.
    pub fn waits_for_disk(&self) -> bool {
        !self.pending.is_empty() || !self.held.is_empty()
    }

    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The group's time in ms, which is cluster time or later. The log's time stamps never go back. If an earlier
    /// leader's clock was ahead, time continues from its last stamp, so that timers need not wait for the other clocks
    /// to catch up.
    pub fn now_ms(&self, shared: &Shared) -> u64 {
        shared.now_ms.saturating_add_signed(self.offset_ms)
    }

    /// Moves the group's time forward to that of its log, which a leader with a faster clock may have stamped.
    pub fn follow_time(&mut self, shared: &Shared) {
        let behind_ms = self.state.last_ts.saturating_sub(self.now_ms(shared));
        self.offset_ms = self.offset_ms.saturating_add_unsigned(behind_ms);
    }

    /// Cluster time was set. A member that has led does not go back with it, because its machine has set timers by the
    /// old time.
    pub fn follow_cluster_time(&mut self, shared: &Shared) {
        let has_led = self.next_machine_tick != 0;
        self.offset_ms = if has_led { self.offset_ms.max(shared.cluster_offset_ms) } else { shared.cluster_offset_ms };
        self.follow_time(shared);
    }

    pub fn cx<'a>(&self, shared: &'a Shared) -> GroupCx<'a> {
        GroupCx {
            group: self.id,
            role: self.role,
            // A deposed leader may apply entries before its role is updated, and must not speak in its successor's
            // term.
            term: if self.role == Role::Follower { self.raw.raft.term } else { self.role_term },
            leader: self.leader,
            now_ms: self.now_ms(shared),
            offset_ms: self.offset_ms,
            entries: &*shared.cache,
        }
    }

    /// The node of a member, or of the leader or candidate that wrote to us.
    pub fn node_of(&self, uid: u64) -> Option<NodeId> {
        match self.state.membership.member(MemberUid(uid)) {
            Some(member) => Some(member.node),
            None => [self.contact, self.candidate].into_iter().flatten().find(|(u, _)| *u == uid).map(|(_, node)| node),
        }
    }

    /// Works until nothing is left to do; returns whether it stopped early to let others have their turn.
    pub fn run(&mut self, shared: &mut Shared) -> bool {
        for _ in 0..ROUNDS {
            if self.is_faulted() {
                return false;
            }

            let has_more_to_apply = self.work_on_gap(shared);
            self.update_role(shared);
            self.snapshot_forced_membership(shared);
            self.count_candidacy(shared);
            self.commit_latency.committed(self.commit(), shared.now_ms, &mut shared.counters.commit_ms);
            self.compare_disks(shared);
            self.propose_waiting(shared);
            self.ask_reads();
            self.announce_commit();

            if !self.raw.has_ready() {
                self.reseed_election_timeout(shared);
                return has_more_to_apply;
            }
            self.handle_ready(shared);
            self.reseed_election_timeout(shared);
        }
        true
    }

    /// Sends the commit index to the followers that should not wait for the next append or tick.
    fn announce_commit(&mut self) {
        if !self.is_raft_leader() {
            return;
        }
        let committed = self.commit();
        while self.uncommitted.front().is_some_and(|(index, _)| *index <= committed) {
            if let Some((_, bytes)) = self.uncommitted.pop_front() {
                self.uncommitted_bytes -= bytes;
            }
        }

        let Some(urgent) = self.state.machine.urgent_followers() else { return self.broadcast_commit() };
        for member in self.state.membership.members.iter().filter(|m| m.uid != self.me && urgent.contains(&m.node)) {
            if self.raw.raft.prs().get(member.uid.0).is_some() {
                self.raw.raft.send_append(member.uid.0);
            }
        }
        urgent.clear();

        // A new term or membership concerns every member.
        if self.announced == 0 || self.announced < self.state.membership.index {
            self.broadcast_commit();
        }
    }

    /// Sends all followers the commit index, unless an entry is still on its way.
    pub fn broadcast_commit(&mut self) {
        let committed = self.commit();
        if self.is_raft_leader() && committed > self.announced && committed == self.last_index() {
            self.announced = committed;
            self.raw.raft.bcast_append();
        }
    }

    /// Tells the state machine of a change in this member's role or leader.
    pub fn update_role(&mut self, shared: &mut Shared) {
        let raft = &self.raw.raft;
        let term = raft.term;
        let role = match raft.state {
            StateRole::Leader if self.state.applied_term == term => Role::Leader,
            StateRole::Leader => Role::Elected,
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => Role::Follower,
        };
        let leader_uid = raft.leader_id;
        let leader = if leader_uid == raft::INVALID_ID { None } else { self.node_of(leader_uid) };
        let led_term = if role == Role::Follower { 0 } else { term };
        if (role, leader, led_term) == (self.role, self.leader, self.role_term) {
            return;
        }

        let led_before = self.role != Role::Follower;
        let new_term = led_term != self.role_term;
        self.role = role;
        self.leader = leader;
        self.role_term = led_term;

        if led_before && new_term {
            self.lost_leadership(shared);
        }
        if role != Role::Follower && new_term {
            self.ranges.clear();
            self.announced = 0;
        }
        if role == Role::Leader {
            self.appended_version = self.state.version;
            self.builder = BatchBuilder::new(self.appended_version);
            self.next_machine_tick = self.now_ms(shared);
        }

        if self.stop.is_none() {
            let cx = self.cx(shared);
            self.state.machine.role_changed(&cx);
        }
        shared.events.push(Event::Role { group: self.id, term, role, leader });
    }

    fn lost_leadership(&mut self, shared: &mut Shared) {
        self.refuse_waiting(shared);
        self.uncommitted.clear();
        self.uncommitted_bytes = 0;
        self.commit_latency = CommitLatency::default();
        self.disk = DiskComparison::default();
        self.sending.clear();
        self.followers = Followers::default();
        self.changes_lost(shared);
        if self.raw.raft.leader_id == raft::INVALID_ID {
            self.wake_members(shared);
        }
    }

    /// The group stops here and keeps its log.
    pub fn fault(&mut self, reason: String, shared: &mut Shared) {
        if self.is_raft_leader() {
            // Hibernating followers run no election timer, so they would never replace this leader.
            self.wake_members(shared);
        }

        self.stop = Some(StopReason::Faulted(reason.clone()));
        self.role = Role::Follower;
        self.held.clear();
        self.released = 0..0;
        self.sending.clear();
        self.followers = Followers::default();
        self.receiving = None;
        self.uncommitted.clear();
        self.changes_lost(shared);
        self.fail_reads(shared);
        shared.events.push(Event::Stopped { group: self.id, reason: StopReason::Faulted(reason) });
    }

    /// Remembers a leader's node, since the membership may not list it yet.
    pub fn heard_from_leader(&mut self, uid: u64, node: NodeId) {
        self.contact = Some((uid, node));
    }

    /// A candidate's request came from this node.
    pub fn heard_from_candidate(&mut self, uid: u64, node: NodeId) {
        self.candidate = Some((uid, node));
    }

    pub fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot_meta().map_or(0, |m: &Arc<_>| m.index)
    }
}
