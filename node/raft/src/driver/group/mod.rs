//! One group's local member: Raft, the state it leads to, and what is on its way to the disk.

mod apply;
mod control;
mod gap;
mod ready;

use std::collections::VecDeque;

use raft::RawNode;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid};

use super::applier::Applier;
use super::catch_up::Followers;
use super::change::PendingChange;
use super::commit_latency::CommitLatency;
use super::dead_entries::DeadEntries;
use super::election::Election;
use super::full_disk::DiskGuard;
use super::hibernation::{Sleep, wake_members};
use super::log::GroupLog;
use super::output::{Event, StopReason};
use super::pending_writes::PendingWrites;
use super::propose::CommitMark;
use super::reads::Reads;
use super::replica::Replica;
use super::shared::Shared;
use super::slow_disk::DiskComparison;
use super::snapshot_receive::{Installing, Receiving};
use super::snapshot_send::Sending;
use super::snapshot_take::{Snapshots, StateSize};
use super::verified_prefix::VerifiedPrefix;
use super::versions::Ranges;
use crate::log_store::HardState;
use crate::machine::{Role, StateMachine};
pub use gap::AdoptError;
use gap::Gap;

/// Readies handled before other groups get their turn.
const ROUNDS: usize = 16;

pub(crate) struct Group<M: StateMachine> {
    pub replica: Replica<M>,
    pub verified: VerifiedPrefix,
    gap: Gap,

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

    pub writes: PendingWrites,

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
    /// Leader: how far the log was committed lately.
    pub commit_mark: CommitMark,
    /// Its part of [`Shared::tails`].
    pub tail_kept: usize,
    /// The tick of the last append.
    pub last_append: u64,
    pub disk_guard: DiskGuard,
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
            replica: Replica::new(id, me, raw, state, shared),
            verified: VerifiedPrefix::default(),
            gap: Gap::default(),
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
            writes: PendingWrites::new(hard),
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
            commit_mark: CommitMark::default(),
            tail_kept: 0,
            last_append: shared.tick,
            disk_guard: DiskGuard::default(),
            dead_entries: DeadEntries::default(),
            alone: false,
            stopped: false,
            dirty: false,
        };
        group.lengthy = group.replica.last_index();
        group.replica.raw.raft.skip_bcast_commit(true);
        group.election.reseed_timeout(&mut group.replica, shared);
        group
    }

    /// Whether its next run will be quick, and read nothing from disk.
    pub fn is_brief(&self, shared: &Shared) -> bool {
        self.lengthy <= self.replica.state.applied
            && !self.has_gap()
            && self.receiving.is_none()
            && self.installing.is_none()
            && self.has_little_queued()
            // Older entries would be read from disk.
            && !self.replica.has_follower_below(self.replica.raw.store().tail_start() - 1, shared)
    }

    /// Cluster time was set. A member that has led does not go back with it, because its machine has set timers by the
    /// old time.
    pub fn follow_cluster_time(&mut self, shared: &Shared) {
        let has_led = self.next_machine_tick != 0;
        self.replica.offset_ms =
            if has_led { self.replica.offset_ms.max(shared.cluster_offset_ms) } else { shared.cluster_offset_ms };
        self.replica.follow_time(shared);
    }

    /// Works until nothing is left to do; returns whether it stopped early to let others have their turn.
    pub fn run(&mut self, shared: &mut Shared) -> bool {
        for _ in 0..ROUNDS {
            if self.replica.is_faulted() {
                return false;
            }

            let has_more_to_apply = self.work_on_gap(shared);
            self.update_role(shared);
            self.snapshot_forced_membership(shared);
            self.election.count_candidacy(&self.replica, shared);
            self.commit_latency.committed(self.replica.commit(), shared.now_ms, &mut shared.counters.commit_ms);
            self.disk.compare(&self.replica, shared);
            self.propose_waiting(shared);
            self.reads.ask(&mut self.replica);
            self.announce_commit();

            if !self.replica.raw.has_ready() {
                self.election.reseed_timeout(&mut self.replica, shared);
                return has_more_to_apply;
            }
            self.handle_ready(shared);
            self.election.reseed_timeout(&mut self.replica, shared);
        }
        true
    }

    /// Sends the commit index to the followers that should not wait for the next append or tick.
    fn announce_commit(&mut self) {
        if !self.replica.is_raft_leader() {
            return;
        }
        let committed = self.replica.commit();
        while self.uncommitted.front().is_some_and(|(index, _)| *index <= committed) {
            if let Some((_, bytes)) = self.uncommitted.pop_front() {
                self.uncommitted_bytes -= bytes;
            }
        }

        let Some(urgent) = self.replica.state.machine.urgent_followers() else { return self.broadcast_commit() };
        for member in self
            .replica
            .state
            .membership
            .members
            .iter()
            .filter(|m| m.uid != self.replica.me && urgent.contains(&m.node))
        {
            if self.replica.raw.raft.prs().get(member.uid.0).is_some() {
                self.replica.raw.raft.send_append(member.uid.0);
            }
        }
        urgent.clear();

        // A new term or membership concerns every member.
        if self.announced == 0 || self.announced < self.replica.state.membership.index {
            self.broadcast_commit();
        }
    }

    /// Sends all followers the commit index, unless an entry is still on its way.
    pub fn broadcast_commit(&mut self) {
        let committed = self.replica.commit();
        if self.replica.is_raft_leader() && committed > self.announced && committed == self.replica.last_index() {
            self.announced = committed;
            self.replica.raw.raft.bcast_append();
        }
    }

    /// Tells the state machine of a change in this member's role or leader.
    pub fn update_role(&mut self, shared: &mut Shared) {
        let Some(change) = self.replica.refresh_role() else { return };
        let term = self.replica.raw.raft.term;
        let Replica { role, leader, .. } = self.replica;

        if change.lost_leadership {
            self.lost_leadership(shared);
        }
        if change.won_leadership {
            self.ranges.clear();
            self.announced = 0;
        }
        if role == Role::Leader {
            self.appended_version = self.replica.state.version;
            self.builder = BatchBuilder::new(self.appended_version);
            self.next_machine_tick = self.replica.now_ms(shared);
        }

        if self.replica.stop.is_none() {
            let cx = self.replica.cx(shared);
            self.replica.state.machine.role_changed(&cx);
        }
        shared.events.push(Event::Role { group: self.replica.id, term, role, leader });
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
        if self.replica.raw.raft.leader_id == raft::INVALID_ID {
            wake_members(&self.replica, shared);
        }
    }

    /// The group stops here and keeps its log.
    pub fn fault(&mut self, reason: String, shared: &mut Shared) {
        if self.replica.is_raft_leader() {
            // Hibernating followers run no election timer, so they would never replace this leader.
            wake_members(&self.replica, shared);
        }

        self.replica.stop = Some(StopReason::Faulted(reason.clone()));
        self.replica.role = Role::Follower;
        self.writes.discard_messages();
        self.sending.clear();
        self.followers = Followers::default();
        self.receiving = None;
        self.uncommitted.clear();
        self.changes_lost(shared);
        self.reads.fail(&self.replica, shared);
        shared.events.push(Event::Stopped { group: self.replica.id, reason: StopReason::Faulted(reason) });
    }

    /// Checks what holds after each [run](Self::run).
    pub fn check_invariants(&self, shared: &Shared) {
        // A panic may have stopped the group halfway through a change. An injected fault is for other checkers to find.
        let replica = &self.replica;
        if replica.stop.is_some() || self.stopped || shared.config.injects_any() {
            return;
        }

        replica.raw.store().check_invariants();
        self.reads.check_invariants();
        self.election.check_invariants(replica, shared);
        self.writes.check_invariants(shared);
        self.verified.check_invariants(replica, &self.writes);
    }
}
