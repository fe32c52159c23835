//! What the Raft host asks of a replicated state machine.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use warren_proto::batch::{Batch, BatchBuilder, BodyKey};
use warren_proto::ids::{GroupId, MachineVersion, NodeId, Reference};

use crate::live_commands::LiveCommands;
use crate::log_store::{BlobLocation, Membership, StoreError};
use crate::split_state::SplitState;

/// A member's part in its group, as the machine sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Follows, stands for election, or only listens.
    Follower,
    /// Won its term but has not applied an entry of it yet: must send no reply and deliver nothing.
    Elected,
    /// Leads, and its own term's first entry is applied.
    Leader,
}

/// Why a request came back without having been appended, or without its result being known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// This member does not lead. The leader that it knows of, if any. Nothing was appended.
    NotLeader(Option<NodeId>),
    /// This member leads but its term's first entry is not applied, or it is full. Nothing was appended; try again.
    Busy,
    /// The group stopped on this node (deleted, faulted, or blocked on a newer machine version).
    Stopped,
}

/// What a machine may read while it is called.
pub struct GroupCx<'a> {
    /// The group.
    pub group: GroupId,
    /// This member's role.
    pub role: Role,
    /// The term in which this member leads; for a follower, the latest that it has seen.
    pub term: u64,
    /// The leader that this member knows of.
    pub leader: Option<NodeId>,
    /// The group's time in ms as the host read it for this round of work. For effects only: `apply` takes time from its
    /// entry.
    pub now_ms: u64,
    /// The group's time minus the node's local time.
    pub offset_ms: i64,
    /// Reads bodies of entries, from memory or from the log.
    pub entries: &'a dyn EntryReader,
}

/// Reads committed entries' batches, also those below the snapshot that are still live.
pub trait EntryReader: Send + Sync {
    /// The batch of an entry that is still in memory.
    fn cached(&self, group: GroupId, index: u64) -> Option<Batch>;

    /// Batches by log index, read from disk where they are not in memory; `None` where the entry is gone. Blocks:
    /// never call it from `apply`.
    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Batch>>, ReadError>;

    /// Commands in any order, at a cost that follows their size and not that of their entries; `None` where one is
    /// gone. Blocks as [`read`](Self::read) does.
    fn read_commands(&self, group: GroupId, references: &[Reference]) -> Result<Vec<Option<Bytes>>, ReadError>;

    /// Whether this node's log has a shared body, for any group.
    fn has_body(&self, _key: BodyKey) -> bool {
        false
    }

    /// See [`LogStore::want_blobs`](crate::log_store::LogStore::want_blobs).
    fn want_blobs(&self, _group: GroupId, _wanted: bool) {}

    /// See [`LogStore::take_blob`](crate::log_store::LogStore::take_blob).
    fn take_blob(&self, _group: GroupId, _index: u64, _term: u64) -> Option<BlobLocation> {
        None
    }
}

/// A command that does not keep the rest of its entry in memory. `None` if it is not there, or empty.
pub fn detached_command(batch: &Batch, position: u16) -> Option<Bytes> {
    const COPIED_BYTES: usize = 1 << 20;
    let command = batch.get(usize::from(position)).filter(|command| !command.is_empty())?;
    Some(if batch.len() > 1 && command.len() < COPIED_BYTES { Bytes::copy_from_slice(&command) } else { command })
}

/// The log could not be read.
#[derive(Debug, thiserror::Error)]
#[error("reading the log failed: {0}")]
pub struct ReadError(#[from] pub StoreError);

/// A committed entry that reaches the machine.
pub struct Applied {
    /// Log index.
    pub index: u64,
    /// Term in which it was appended.
    pub term: u64,
    /// The group's effective machine version at this index.
    pub version: MachineVersion,
    /// The commands.
    pub batch: Batch,
    /// False while entries are replayed after a restart: state changes, but no effect may leave the machine.
    pub live: bool,
}

/// State as a machine hands it over; encoded, it is opaque to the host.
#[derive(Debug, Clone)]
pub enum State {
    /// Encoded.
    Encoded(Bytes),
    /// A cheap copy of the state, which another thread encodes while the machine keeps applying entries.
    Frozen(Frozen),
}

/// State that is yet to be encoded, as its bytes or as a whole [`Checkpoint`].
#[derive(Clone)]
pub struct Frozen<T = Bytes>(Arc<dyn Fn() -> T + Send + Sync>);

impl<T> Frozen<T> {
    /// Wraps an encoder, which must return the same on every call.
    pub fn new(encode: impl Fn() -> T + Send + Sync + 'static) -> Self {
        Frozen(Arc::new(encode))
    }

    /// Runs the encoder.
    pub fn encode(&self) -> T {
        (self.0)()
    }
}

impl<T> fmt::Debug for Frozen<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Frozen")
    }
}

impl State {
    /// Its bytes.
    pub fn encode(self) -> Bytes {
        match self {
            State::Encoded(state) => state,
            State::Frozen(state) => state.encode(),
        }
    }
}

impl From<Vec<u8>> for State {
    fn from(encoded: Vec<u8>) -> Self {
        State::Encoded(encoded.into())
    }
}

/// State, without bodies, and what must stay readable for it.
pub struct MachineSnapshot {
    /// The state.
    pub state: State,
    /// Log indexes that hold a message still in the state: ascending, disjoint, inclusive ranges.
    pub live: Vec<RangeInclusive<u64>>,
}

/// All that a host keeps of a machine at one index.
#[derive(Debug, Clone)]
pub struct Checkpoint {
    pub(crate) state: SplitState,
    pub(crate) state_len: u64,
    pub(crate) state_crc: u32,
    pub(crate) live: Vec<RangeInclusive<u64>>,
    pub(crate) live_commands: LiveCommands,
}

impl Checkpoint {
    /// The parts are as in [`MachineSnapshot`] and [`StateMachine::live_commands`]. It reads all of `state` but its
    /// blocks.
    pub fn new(state: impl Into<SplitState>, live: Vec<RangeInclusive<u64>>, live_commands: LiveCommands) -> Self {
        let state = state.into();
        Checkpoint { state_len: state.len(), state_crc: state.crc(), state, live, live_commands }
    }
}

/// The stored state cannot be read by this binary.
#[derive(Debug, thiserror::Error)]
#[error("machine state cannot be decoded: {0}")]
pub struct RestoreError(Box<dyn std::error::Error + Send + Sync>);

impl RestoreError {
    /// Wraps the machine's own error.
    pub fn new(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        RestoreError(cause.into())
    }
}

/// A replicated state machine together with what its leader does about it. Called from one thread at a time.
///
/// `apply` must be deterministic and total: the same entries give the same state on every member, whatever the bytes.
/// Everything else (replying to callers, sending deliveries) goes out through handles that the implementation owns,
/// must not block, and happens only where the role in `cx` allows.
pub trait StateMachine: Send + 'static {
    /// The version-neutral form in which work reaches the leader.
    type Request: Send + 'static;

    /// Versions that this binary can apply.
    fn supported(&self) -> RangeInclusive<MachineVersion>;

    /// The oldest version in which the machine appends commands. Every node must support it: a leader raises an older
    /// group to it at once, without asking the members or [`may_upgrade`](Self::may_upgrade).
    fn oldest_served(&self) -> MachineVersion {
        *self.supported().start()
    }

    /// The newest version to which a leader raises its group for now. A group that has reached it may hibernate, so
    /// whoever lifts this limit must wake the group.
    fn newest_allowed(&self) -> MachineVersion {
        *self.supported().end()
    }

    /// Ready leader only: all members support a higher version. Returns whether the group may move to it now. A machine
    /// that declines is asked again, and its group does not hibernate meanwhile.
    fn may_upgrade(&self) -> bool {
        true
    }

    /// Ready leader only: whether the group is about to get a member that `membership` lacks. A sole voter then waits
    /// for that member before it promotes a learner. The leader asks again for as long as it waits.
    fn expects_member(&self, _group: GroupId, _membership: &Membership) -> bool {
        false
    }

    /// Ready leader only: encodes a request as commands into `out`, or replies to it at once and appends nothing.
    /// After a round of `prepare` calls the host proposes the batch and calls [`proposed`](Self::proposed) once.
    fn prepare(&mut self, request: Self::Request, out: &mut BatchBuilder, cx: &GroupCx<'_>);

    /// The batch that collected the commands since the last call has this log index and term, or was not appended.
    /// Not called where no command was collected.
    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>);

    /// Asked after each [`prepare`](Self::prepare): encoded batches that are to be appended as they are, each as an
    /// entry of its own. Their time stamps may go back. [`proposed`](Self::proposed) is not called for them.
    fn take_entries(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Gives a request back: this member cannot append it.
    fn refuse(&mut self, request: Self::Request, why: Refusal, cx: &GroupCx<'_>);

    /// A committed entry, in log order, each exactly once per life of the in-memory state, on every member.
    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>);

    /// Whether a committed entry may be applied before this member's own disk has it. After a crash the member's log
    /// can then end before that entry, so a restart must cope with whatever applying has left on disk.
    fn applies_unsynced(&self) -> bool {
        false
    }

    /// Whether clients wait until their own node's member has applied an entry. The leader then announces every commit
    /// at once, and a follower with a slow disk sends receipts to keep the entries coming.
    fn needs_current_followers(&self) -> bool {
        false
    }

    /// Whether an encoded batch is an exception to [`applies_unsynced`](Self::applies_unsynced).
    fn waits_for_disk(&self, _batch: &Bytes) -> bool {
        false
    }

    /// Whether [`apply`](Self::apply) handles this batch so quickly that it may run on any thread, including the log's
    /// writer and the network threads.
    fn is_brief(&self, _batch: &Bytes) -> bool {
        false
    }

    /// Whether a request is so small that any thread may [`prepare`](Self::prepare) it, and that it should share an
    /// entry.
    fn is_small(_request: &Self::Request) -> bool {
        false
    }

    /// Whether no client waits for the outcome of a request, so that it can wait for another to share its sync.
    fn is_deferrable(&self, _request: &Self::Request) -> bool {
        false
    }

    /// The role or the known leader changed. Called after the entries applied so far.
    fn role_changed(&mut self, cx: &GroupCx<'_>);

    /// Ready leader only, about once a second, or while the group sleeps only when [`wake_at`](Self::wake_at) says: may
    /// append commands.
    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>);

    /// Ready leader only, before each [`tick`](Self::tick): the other nodes whose voters hold what was committed about
    /// a second ago, and are sent what is committed now.
    fn followers(&mut self, _keeping_up: &[NodeId], _cx: &GroupCx<'_>) {}

    /// Leader only: the nodes whose members have work to do for what was applied here. The host empties the list and
    /// sends them the commit index at once; the others get it with the next append, or within two ticks. `None`: all
    /// members get it at once.
    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        None
    }

    /// Reports that the member on `node` has applied the log up to `index`. A leader learns this from the append
    /// responses of its followers.
    fn applied_by(&mut self, _node: NodeId, _index: u64) {}

    /// The latest time at which the leader needs its next [`tick`](Self::tick), even if its group hibernates. It is in
    /// the group's time, like [`GroupCx::now_ms`]. `None` means that no timer is pending.
    fn wake_at(&self) -> Option<u64> {
        None
    }

    /// A time that [`wake_at`](Self::wake_at) covers, and that is to be met to the millisecond rather than at Raft's
    /// next tick.
    fn deadline(&self) -> Option<u64> {
        None
    }

    /// Estimated log bytes that a snapshot taken now would free since the last one.
    fn reclaimable_bytes(&self) -> u64;

    /// The state now. Resets [`reclaimable_bytes`](Self::reclaimable_bytes).
    fn snapshot(&mut self) -> MachineSnapshot;

    /// Takes the place of [`snapshot`](Self::snapshot) and [`live_commands`](Self::live_commands) if even listing what
    /// is live would hold up the other groups of the shard. Another thread then does all of it.
    fn freeze(&mut self) -> Option<Frozen<Checkpoint>> {
        None
    }

    /// The commands that this state or any later one may read, of the entries applied so far. Asked right after
    /// [`snapshot`](Self::snapshot) and [`restore`](Self::restore). By default all live entries stay whole.
    fn live_commands(&self) -> LiveCommands {
        LiveCommands::default()
    }

    /// Replaces the state by a snapshot's, taken at `index` under `version`.
    fn restore(
        &mut self,
        state: &[u8],
        index: u64,
        version: MachineVersion,
        cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError>;

    /// A number that equal states share, computed from all of the state; `None` where the machine does not compute one.
    fn digest(&self) -> Option<u64> {
        None
    }

    /// The group is deleted or stopped on this node: reply to all pending requests. Called once; after a panic too,
    /// with the state as the panic left it.
    fn stopped(&mut self, cx: &GroupCx<'_>);
}
