//! One group's local member: a [`Replica`], and the parts that work on it.
//!
//! Each part is a type in another module of the driver. Its state is private, and its methods borrow the replica and
//! whatever else they need. The group passes events to the parts in the right order, and decides what depends on
//! several of them.

mod apply;
mod control;
mod ready;
mod receive;
mod sleep;
mod snapshots;

use raft::RawNode;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid};

use super::hibernation::{Sleep, wake_members};
use super::leadership::election::Election;
use super::leadership::slow_disk::DiskHandover;
use super::leadership::vote_wait::VoteWait;
use super::log::GroupLog;
use super::log::gap::Gap;
use super::log::pending_writes::PendingWrites;
use super::log::tail_share::TailShare;
use super::members::change::Changes;
use super::members::versions::MemberVersions;
use super::output::{Event, StopReason};
use super::replica::Replica;
use super::replication::catch_up::Followers;
use super::replication::full_disk::DiskGuard;
use super::replication::verified_prefix::VerifiedPrefix;
use super::requests::propose::Proposals;
use super::requests::reads::Reads;
use super::shared::Shared;
use super::snapshot::dead_entries::DeadEntries;
use super::snapshot::receive::SnapshotReceiver;
use super::snapshot::send::SnapshotSender;
use super::snapshot::take::{Snapshots, StateSize};
use super::state::applier::Applier;
use super::state::machine_timer::MachineTimer;
use crate::log_store::HardState;
use crate::machine::{Role, StateMachine};

/// Readies handled before other groups get their turn.
const ROUNDS: usize = 16;

pub(crate) struct Group<M: StateMachine> {
    pub replica: Replica<M>,
    election: Election,
    vote_wait: VoteWait,
    pub sleep: Sleep,
    reads: Reads,
    pub schedule: Schedule,

    // The log.
    pub writes: PendingWrites,
    pub verified: VerifiedPrefix,
    gap: Gap,
    pub tail: TailShare,
    disk_guard: DiskGuard,

    // Leading.
    pub proposals: Proposals<M>,
    machine_timer: MachineTimer,
    pub changes: Changes,
    pub versions: MemberVersions,
    pub followers: Followers,
    disk: DiskHandover,

    // Snapshots.
    pub snapshots: Snapshots,
    pub sender: SnapshotSender,
    pub receiver: SnapshotReceiver,
    dead_entries: DeadEntries,

    /// The last entry that may take long to apply.
    lengthy: u64,
    /// This member was forced to be the only member, and no snapshot records that yet.
    pub alone: bool,
    /// The machine was told that the group stopped.
    stopped: bool,
}

/// Where the driver has listed a group. The group itself never reads it.
#[derive(Default)]
pub(crate) struct Schedule {
    /// Whether the driver has it in its list of groups with work.
    pub dirty: bool,
    /// Its entry among the driver's deadlines.
    pub deadline_ms: Option<u64>,
    /// Whether the driver ticks it.
    pub listed: bool,
    /// When the driver looks at its machine's timer, while it sleeps.
    pub timer_ms: Option<u64>,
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
            proposals: Proposals::new(version),
            disk: DiskHandover::default(),
            lengthy: 0,
            writes: PendingWrites::new(hard),
            election: Election::default(),
            vote_wait: VoteWait::default(),
            sleep: Sleep::default(),
            reads: Reads::new(shared.config.seed, me),
            versions: MemberVersions::default(),
            changes: Changes::default(),
            snapshots: Snapshots::new(&shared.config, id, applied, size),
            followers: Followers::default(),
            sender: SnapshotSender::default(),
            receiver: SnapshotReceiver::default(),
            machine_timer: MachineTimer::default(),
            tail: TailShare::new(shared.tick),
            disk_guard: DiskGuard::default(),
            dead_entries: DeadEntries::default(),
            alone: false,
            stopped: false,
            schedule: Schedule::default(),
        };
        group.lengthy = group.replica.last_index();
        group.replica.raw.raft.skip_bcast_commit(true);
        group.election.reseed_timeout(&mut group.replica, shared);
        group
    }

    /// Whether its next run will be quick, and read nothing from disk.
    pub fn is_brief(&self, shared: &Shared) -> bool {
        self.lengthy <= self.replica.state.applied
            && !self.gap.is_open(&self.replica)
            && self.receiver.is_idle()
            && self.proposals.has_little_queued()
            // A follower behind the in-memory tail needs entries from disk, and reading those is not brief.
            && !self.replica.has_follower_below(self.replica.raw.store().tail_start() - 1, shared)
    }

    /// Cluster time was set. A member that has led does not go back with it, because its machine has set timers by the
    /// old time.
    pub fn follow_cluster_time(&mut self, shared: &Shared) {
        let has_led = self.machine_timer.was_started();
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
            self.changes.release(&mut self.replica, shared);
            self.election.count_candidacy(&self.replica, shared);
            self.proposals.time_commit(&self.replica, shared);
            self.proposals.propose_waiting(&mut self.replica, shared);
            if self.machine_timer.watch_followers(&self.replica, shared) {
                self.tick_machine(shared);
            }
            self.reads.ask(&mut self.replica);
            self.proposals.announce_commit(&mut self.replica);

            if self.replica.raw.has_ready() {
                self.handle_ready(shared);
            } else if !self.apply_unsynced(shared) {
                self.election.reseed_timeout(&mut self.replica, shared);
                return has_more_to_apply;
            }
            self.election.reseed_timeout(&mut self.replica, shared);
        }
        true
    }

    /// Runs one tick, and returns whether the group has work. It `does_upkeep` on every tenth.
    pub fn tick(&mut self, does_upkeep: bool, shared: &mut Shared) -> bool {
        if self.replica.is_faulted() {
            return false;
        }

        self.replica.raw.mut_store().set_tick(shared.tick);
        let may_campaign = self.may_campaign(shared);
        let waits_for_votes = self.vote_wait.tick(&self.replica, self.writes.is_writing_vote(shared), shared);
        if !(may_campaign && waits_for_votes) {
            self.election.tick(&mut self.replica, may_campaign, shared);
        }
        self.disk.tick(&mut self.replica, shared);
        self.replica.resize_windows(shared);
        self.writes.send_receipts(&self.replica, shared);
        self.proposals.tick(&mut self.replica);
        self.reads.tick(&mut self.replica, shared);
        self.changes.release(&mut self.replica, shared);
        self.machine_timer.watch_followers(&self.replica, shared);
        self.tick_machine(shared);
        self.sender.tick(&mut self.replica, shared);
        self.receiver.tick(&self.replica, shared);
        self.tick_dead_entries(shared);
        self.tick_retention(shared);

        if does_upkeep {
            if !self.receiver.is_installing() {
                self.gap.retry(&self.replica);
            }
            self.maybe_promote();
            self.maybe_raise_version();
            self.maybe_snapshot(false, shared);
            self.tail.expire(&mut self.replica, shared);
        }

        self.tick_sleep(shared);
        self.sleep.is_asleep() || self.replica.raw.has_ready() || self.has_waiting() || self.gap.is_open(&self.replica)
    }

    fn has_waiting(&self) -> bool {
        self.proposals.queued() > 0 || self.reads.is_waiting()
    }

    /// Tells the state machine of a change in this member's role or leader.
    fn update_role(&mut self, shared: &mut Shared) {
        let Some(change) = self.replica.refresh_role() else { return };
        let term = self.replica.raw.raft.term;
        let Replica { role, leader, .. } = self.replica;

        if change.lost_leadership {
            self.lost_leadership(shared);
        }
        if change.won_leadership {
            self.versions.clear();
            self.proposals.won_leadership();
        }
        if role == Role::Leader {
            self.proposals.encode_in(self.replica.state.version);
            self.maybe_raise_version();
            self.machine_timer.start(self.replica.now_ms(shared));
        }

        if self.replica.stop.is_none() {
            let cx = self.replica.cx(shared);
            self.replica.state.machine.role_changed(&cx);
        }
        shared.events.push(Event::Role { group: self.replica.id, term, role, leader });
    }

    fn lost_leadership(&mut self, shared: &mut Shared) {
        self.proposals.lost_leadership(&mut self.replica, shared);
        self.disk = DiskHandover::default();
        self.sender = SnapshotSender::default();
        self.followers = Followers::default();
        self.changes.fail(&self.replica, shared);
        if self.replica.raw.raft.leader_id == raft::INVALID_ID {
            wake_members(&self.replica, shared);
        }
    }

    /// The group stops here and keeps its log.
    pub fn fault(&mut self, reason: String, shared: &mut Shared) {
        if self.replica.is_raft_leader() {
            // Wake the followers. While they hibernate they run no election timer, and would never replace this leader.
            wake_members(&self.replica, shared);
        }

        self.replica.stop = Some(StopReason::Faulted(reason.clone()));
        self.replica.role = Role::Follower;
        self.writes.discard_messages();
        self.sender = SnapshotSender::default();
        self.followers = Followers::default();
        self.receiver.discard();
        self.proposals.forget_uncommitted();
        self.changes.fail(&self.replica, shared);
        self.reads.fail(&self.replica, shared);
        shared.events.push(Event::Stopped { group: self.replica.id, reason: StopReason::Faulted(reason) });
    }

    pub fn stop_on_version(&mut self, version: MachineVersion, shared: &mut Shared) {
        self.replica.stop = Some(StopReason::BlockedOnVersion(version.0));
        let reason = StopReason::BlockedOnVersion(version.0);
        shared.events.push(Event::Stopped { group: self.replica.id, reason });
        self.stop_machine(shared);
    }

    /// Fails all pending changes, reads and requests, and tells the machine that the group has stopped on this node.
    /// Further calls do nothing.
    pub fn stop_machine(&mut self, shared: &mut Shared) {
        if std::mem::replace(&mut self.stopped, true) {
            return;
        }
        self.replica.role = Role::Follower;
        self.replica.leader = None;
        self.changes.fail(&self.replica, shared);
        self.reads.fail(&self.replica, shared);
        self.proposals.refuse_waiting(&mut self.replica, shared);
        let cx = self.replica.cx(shared);
        self.replica.state.machine.stopped(&cx);
    }

    /// Checks what holds after each [run](Self::run).
    pub fn check_invariants(&self, shared: &Shared) {
        // Skip the checks for a stopped group, which a panic may have left halfway through a change. Also skip them
        // when a defect is injected, so that the test's own checker has to find it.
        let replica = &self.replica;
        if replica.stop.is_some() || self.stopped || super::defects::is_any_injected() {
            return;
        }

        replica.raw.store().check_invariants();
        self.reads.check_invariants();
        self.election.check_invariants(replica, shared);
        self.writes.check_invariants(shared);
        self.verified.check_invariants(replica, &self.writes);
        self.proposals.check_invariants(replica, shared);
        self.changes.check_invariants(replica);
        self.sender.check_invariants(replica, shared);
        self.followers.check_invariants();
        self.snapshots.check_invariants(replica);
        self.receiver.check_invariants();
        self.gap.check_invariants(replica);
        self.sleep.check_invariants();
    }
}
