//! What a driver asks of its host.

use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_proto::peer::RaftMessage;

use super::replication::read_quota::ReadQuota;
use crate::log_store::{Entry, Membership, SnapshotMeta, Write};
use crate::machine::{Checkpoint, Frozen, Role};

/// Traffic classes between nodes, so that small things never wait behind big ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Heartbeats, votes, acknowledgements.
    Control,
    /// Entries on their way to followers.
    Append,
    /// Snapshots.
    Bulk,
}

/// Everything that one [`poll`](super::Driver::poll) produced. Reused between rounds.
#[derive(Default)]
pub struct Output {
    /// Changes for the store, to be written together and in order of number; then
    /// [`persisted`](super::Driver::persisted) is due.
    pub write: Option<WriteBatch>,
    /// Messages that may be sent now. Those that depend on a write stay inside the driver until it is durable.
    pub messages: Vec<Outgoing>,
    /// Reads and writes of snapshot transfers, off the hot path, in any order.
    pub work: Vec<Work>,
    /// What happened to groups.
    pub events: Vec<Event>,
    /// Groups whose [`status`](super::Driver::status) may have changed.
    pub touched: Vec<GroupId>,
    /// The most pressing requests that a leader has appended in this poll.
    pub proposed: Proposed,
}

/// How pressing the appended requests were.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proposed {
    /// There were none.
    #[default]
    Nothing,
    /// All were [deferrable](crate::machine::StateMachine::is_deferrable).
    Deferrable,
    /// Some could not wait.
    Urgent,
}

impl Output {
    /// Forgets everything, keeping the buffers.
    pub fn clear(&mut self) {
        self.write = None;
        self.messages.clear();
        self.work.clear();
        self.events.clear();
        self.touched.clear();
        self.proposed = Proposed::Nothing;
    }
}

/// Changes that become durable together.
#[derive(Debug, Clone)]
pub struct WriteBatch {
    /// Counts up by one per driver.
    pub number: u64,
    /// The changes, in order.
    pub writes: Vec<Write>,
}

/// A message to another node.
#[derive(Debug, Clone)]
pub struct Outgoing {
    /// Where to.
    pub to: NodeId,
    /// On which lane.
    pub lane: TrafficClass,
    /// The message.
    pub message: RaftMessage,
}

/// Work that takes too long for the driver's thread: store access for snapshot transfers, and encoding. Its result goes
/// to [`work_done`](super::Driver::work_done).
#[derive(Debug, Clone)]
pub enum Work {
    /// Read the stored snapshot: reply with `WorkDone::State`.
    LoadState {
        /// The group.
        group: GroupId,
        /// The transfer.
        transfer: u64,
    },
    /// Read a prefix of these entries, and reply with `WorkDone::Entries`.
    LoadEntries {
        /// The group.
        group: GroupId,
        /// The transfer.
        transfer: u64,
        /// Their indexes.
        indexes: Vec<u64>,
        /// Reading ends once it has this many bytes.
        max_bytes: usize,
        /// Nothing is read while this has no room.
        quota: ReadQuota,
    },
    /// Stage these entries of a snapshot that is being received: reply with `WorkDone::Staged`.
    Stage {
        /// The group.
        group: GroupId,
        /// The transfer.
        transfer: u64,
        /// Index of the snapshot.
        snapshot_index: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// Encode the state of a snapshot that was taken: reply with `WorkDone::Encoded`.
    Encode {
        /// The group.
        group: GroupId,
        /// The snapshot.
        number: u64,
        /// Its state.
        state: Frozen<Checkpoint>,
    },
}

impl Work {
    /// The group that it is for, and the number of the transfer or of the snapshot.
    pub fn whose(&self) -> (GroupId, u64) {
        match self {
            Work::LoadState { group, transfer }
            | Work::LoadEntries { group, transfer, .. }
            | Work::Stage { group, transfer, .. } => (*group, *transfer),
            Work::Encode { group, number, .. } => (*group, *number),
        }
    }
}

/// What came of a [`Work`].
#[derive(Debug, Clone)]
pub enum WorkDone {
    /// The stored snapshot, if there is one.
    State(Option<(SnapshotMeta, Bytes)>),
    /// A prefix of the entries asked for; empty if the quota had no room.
    Entries(Vec<Option<Entry>>),
    /// Entries from the leader are staged.
    Staged,
    /// A snapshot that was taken here.
    Encoded(Checkpoint),
    /// The store failed.
    Failed(String),
}

/// Something that happened to a group.
#[derive(Debug, Clone)]
pub enum Event {
    /// The role or the known leader of the local member changed.
    Role {
        /// The group.
        group: GroupId,
        /// Its term.
        term: u64,
        /// The local member's role.
        role: Role,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A membership was applied.
    Membership {
        /// The group.
        group: GroupId,
        /// The membership now.
        membership: Membership,
    },
    /// The membership change with this token was applied, was refused, or has an unknown outcome.
    Changed {
        /// The group.
        group: GroupId,
        /// The token.
        token: u64,
        /// What came of it.
        outcome: Result<(), ChangeError>,
    },
    /// The state now covers everything that was committed when this read was asked for.
    Read {
        /// The group.
        group: GroupId,
        /// The context given with the request.
        ctx: u64,
        /// The index, applied here; `None` = no leader confirmed it in time.
        index: Option<u64>,
    },
    /// The group stopped on this node and keeps its log: a panic, or a machine version that this binary cannot apply.
    Stopped {
        /// The group.
        group: GroupId,
        /// Why.
        reason: StopReason,
    },
    /// The local member's log is shorter than what it once acknowledged: the disk lost synced writes. It does not vote
    /// until a leader has covered the gap.
    LostWrites {
        /// The group.
        group: GroupId,
        /// Index known to be committed.
        commit: u64,
        /// Last index that the log has.
        last_index: u64,
    },
    /// A committed entry held no batch that this binary can read; it changed nothing, here as on every member.
    Undecodable {
        /// The group.
        group: GroupId,
        /// Its index.
        index: u64,
    },
    /// A Raft message was dropped because it contradicts itself.
    Malformed {
        /// The group.
        group: GroupId,
        /// Its sender.
        from: NodeId,
    },
    /// A member has installed the snapshot that this one sent.
    SnapshotSent {
        /// The group.
        group: GroupId,
        /// The node of the receiving member.
        to: NodeId,
    },
    /// The transfer of a snapshot to a member was given up. Another begins after a pause.
    SnapshotFailed {
        /// The group.
        group: GroupId,
        /// The node of the receiving member.
        to: NodeId,
    },
}

/// Why a group stopped on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// The machine or the driver panicked, or stored state could not be read.
    Faulted(String),
    /// The group's machine version is outside this binary's range: it goes on after an upgrade.
    BlockedOnVersion(u16),
}

/// A change of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member, or changes its role. For a promotable member the leader sets the target.
    Add(crate::log_store::Member),
    /// Removes a member.
    Remove(MemberUid),
    /// Makes a learner a voter.
    Promote(MemberUid),
}

/// Why members were not changed, or leadership not transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This member does not lead.
    #[error("not the leader")]
    NotLeader(Option<NodeId>),
    /// Another change is in progress, or the leader has not committed in its term: try again.
    #[error("cluster change not permitted now")]
    NotPermitted,
    /// It would leave no voter.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// Too few of the voters that would stay are reachable, up to date and not about to stop.
    #[error("the other voters are no working majority")]
    NoMajority(crate::majority::NoMajority),
    /// The removal is safe, but it is this leader's own: hand the leadership over, and ask the next leader.
    #[error("the leader cannot remove itself")]
    RemovesLeader,
    /// There is no such member, or it is not a voter.
    #[error("no such voter")]
    NoSuchMember,
    /// No such group here, or it is stopped.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// Leadership was lost before the change was applied: it may or may not be.
    #[error("leadership was lost before the change was applied")]
    Unknown,
    /// It did not happen in time.
    #[error("timed out")]
    Timeout,
}

/// The number of indexes in these ranges.
pub(crate) fn live_len(live: &[RangeInclusive<u64>]) -> u64 {
    live.iter().map(|r| r.end() - r.start() + 1).sum()
}
