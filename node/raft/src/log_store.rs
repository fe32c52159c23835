//! The interface between the driver and log storage. RocksDB's store and the simulation's disk both implement it.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};

use crate::live_commands::LiveCommands;
use crate::split_state::SplitState;

/// A log entry as Warren stores and sends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Log index, from 1.
    pub index: u64,
    /// Term of the leader that appended it.
    pub term: u64,
    /// What `data` holds.
    pub kind: EntryKind,
    /// A batch of commands, an encoded membership change, or nothing.
    pub data: Bytes,
}

/// What an entry's data holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A [`Batch`](warren_proto::batch::Batch) of commands; empty data is a new leader's no-op.
    Commands,
    /// A membership change.
    Membership,
    /// The group's effective machine version from the next entry on (u16, little-endian).
    Version,
}

/// Raft's hard state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// Current term.
    pub term: u64,
    /// Member voted for in this term; 0 = none.
    pub vote: u64,
    /// The highest index known to be committed. If it is beyond the end of the log, the disk has lost synced entries.
    pub commit: u64,
}

/// Whether a member votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MemberRole {
    /// Votes, counts, may lead.
    Voter,
    /// A learner that becomes a voter once its log reaches `target`.
    Promotable {
        /// The leader's next index when the member was added.
        target: u64,
    },
    /// A learner that stays one.
    NonVoter,
}

/// One member of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The id of this replica. A replica that is created again gets a new one.
    pub uid: MemberUid,
    /// The node that hosts it.
    pub node: NodeId,
    /// Whether it votes.
    pub role: MemberRole,
}

/// A group's membership as of a log index, including a joint configuration in progress.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// All members, of both halves of a joint configuration.
    pub members: Vec<Member>,
    /// Voters of the outgoing half; empty when no joint change is in progress.
    pub outgoing: Vec<MemberUid>,
    /// Members that become learners when the joint change ends.
    pub learners_next: Vec<MemberUid>,
    /// Whether Raft leaves the joint configuration by itself.
    pub auto_leave: bool,
    /// The index of the entry that produced this membership, or 0 for the founding membership.
    pub index: u64,
}

/// Describes a snapshot; the state's bytes are stored beside it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Last log index that the state includes.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// Membership at the index.
    pub membership: Membership,
    /// Effective machine version at the index.
    pub version: MachineVersion,
    /// Indexes at or below `index` whose entries must stay readable: ascending, disjoint.
    pub live: Vec<RangeInclusive<u64>>,
    /// Length of the state in bytes.
    pub state_len: u64,
    /// CRC-32C of the state.
    pub state_crc: u32,
    /// The log's time at the index, ms since 1970: it never goes back. 0 = not known.
    pub time_ms: u64,
}

/// Everything about a group's local member except entries and state bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRecord {
    /// The group.
    pub group: GroupId,
    /// This member.
    pub me: MemberUid,
    /// What the machine was created with; opaque.
    pub init: Bytes,
    /// Membership the group was created with (used while there is no snapshot).
    pub founding: Membership,
    /// Machine version the group was created with.
    pub founding_version: MachineVersion,
    /// Raft's hard state.
    pub hard_state: HardState,
    /// The newest membership that was applied.
    pub membership: Membership,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// Last index of the log; equals the snapshot's where the log is empty.
    pub last_index: u64,
}

/// One change to the store. All changes of one [`LogStore::write`] become durable together or not at all.
#[derive(Debug, Clone)]
#[allow(clippy::large_enum_variant, reason = "the large ones are as rare as snapshots, and lists of writes are short")]
pub enum Write {
    /// A new local member with an empty log. Fails if the group exists here.
    Create(GroupRecord),
    /// Appends entries; those at or above the first one's index that were there before are superseded.
    Append(GroupId, Vec<Entry>),
    /// Replaces the hard state.
    HardState(GroupId, HardState),
    /// Replaces the applied membership.
    Membership(GroupId, Membership),
    /// Stores a snapshot taken here: the log's floor rises to its index, entries at or below it that are not live may
    /// go.
    Snapshot(GroupId, SnapshotMeta, Bytes),
    /// Like `Snapshot`, for a state with blocks that the store may have already.
    SplitSnapshot(GroupId, SnapshotMeta, SplitState),
    /// Stores a snapshot received from the leader in place of the log. The member keeps its own live entries up to the
    /// given index, which it has applied. Those above it were written before, through [`LogStore::stage`].
    Install(GroupId, SnapshotMeta, Bytes, u64),
    /// Deletes the member and its data.
    Delete(GroupId),
}

/// Why the store could not do its work.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// A write or sync failed: the process must stop acknowledging and exit (74).
    #[error("log write failed: {0}")]
    Write(String),
    /// A read failed.
    #[error("log read failed: {0}")]
    Read(String),
    /// Stored bytes do not decode; names the repair.
    #[error("log is corrupt: {0}")]
    Corrupt(String),
    /// A newer version of Warren wrote it.
    #[error("log cannot be read: {0}")]
    Newer(String),
}

/// The disk space and memory that a store takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogStoreStats {
    /// Bytes of its files, all together.
    pub disk_bytes: u64,
    /// Bytes of what it keeps in memory: tables not yet written out, index, cache.
    pub memory_bytes: u64,
    /// Segments of the log that hold something.
    pub segments: u64,
    /// Files of the write-ahead log.
    pub wal_files: u64,
    /// Tables of log entries in memory: the open one, and those that wait to be flushed.
    pub mem_tables: u64,
}

/// What the disk alarm and the reserve must allow for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskDemand {
    /// Bytes that the store still has to write for flushes and compactions, even if it gets no more entries.
    pub unwritten: u64,
    /// Bytes of messages in its files.
    pub stored: u64,
}

/// Smaller entries never go to a [blob file of their group](LogStore::want_blobs).
pub const MIN_BLOB_BYTES: usize = 64 << 10;

/// The place of an entry's data in a durable blob file. The bytes never change, and a hard link keeps them after the
/// log has deleted the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobLocation {
    /// The file.
    pub path: PathBuf,
    /// The position of the data's first byte.
    pub offset: u64,
}

/// What a store has read to find some commands of an entry.
#[derive(Debug)]
pub enum CommandsRead {
    /// Only the requested commands, each in a buffer of its own. A missing command is empty.
    Selected(Vec<Bytes>),
    /// The entry is stored in one piece.
    Whole(Entry),
}

/// Durable storage for the logs of many groups.
pub trait LogStore: Send + Sync + 'static {
    /// Every local member, for recovery. Called once, before anything else.
    fn groups(&self) -> Result<Vec<GroupRecord>, StoreError>;

    /// Applies all of `writes` atomically and makes them durable before it returns. Called from one thread at a time.
    fn write(&self, writes: &[Write]) -> Result<(), StoreError>;

    /// Does the part of a [`write`](Self::write) that needs no sync, or all of it. The changes become durable with the
    /// next [`finish_write`](Self::finish_write), and at the latest before those of any later write.
    fn begin_write(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.write(writes)
    }

    /// Returns once the writes that have been begun are durable. The next write may begin meanwhile, on another thread.
    fn finish_write(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Preallocates space for the next [`write`](Self::write). The same thread calls it after each write has been
    /// acknowledged.
    fn make_room(&self) {}

    /// The time that even the smallest write has taken lately. It does not block.
    fn sync_latency(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// The store's present demand for disk space. May block, but is cheap enough to ask many times a second.
    fn disk_demand(&self) -> DiskDemand {
        DiskDemand::default()
    }

    /// Whether the disk can take `bytes` in addition to the `waiting` bytes that are not written yet, as far as is
    /// known. Never blocks.
    fn has_room_for(&self, _bytes: usize, _waiting: usize) -> bool {
        true
    }

    /// Whether the store has an intact copy of a shared body, for any group.
    fn has_body(&self, _key: BodyKey) -> bool {
        false
    }

    /// Like [`has_room_for`](Self::has_room_for), for writes that can wait, and so must not set the disk alarm.
    fn has_room_above_limit(&self, bytes: usize, waiting: usize) -> bool {
        self.has_room_for(bytes, waiting)
    }

    /// Entries `from..to` above the floor, in order, stopping early once their data exceed `max_bytes` (one at least).
    fn entries(&self, group: GroupId, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError>;

    /// The term of an entry at or above the floor.
    fn term(&self, group: GroupId, index: u64) -> Result<Option<u64>, StoreError>;

    /// Entries by index, above the floor or live below it; `None` where there is none.
    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Entry>>, StoreError>;

    /// The commands of an entry at strictly ascending positions; `None` where [`read`](Self::read) finds no entry.
    fn read_commands(
        &self,
        group: GroupId,
        index: u64,
        _positions: &[u16],
    ) -> Result<Option<CommandsRead>, StoreError> {
        Ok(self.read(group, &[index])?.pop().flatten().map(CommandsRead::Whole))
    }

    /// The stored snapshot with its state.
    fn snapshot(&self, group: GroupId) -> Result<Option<(SnapshotMeta, Bytes)>, StoreError>;

    /// The bytes of the stored snapshot's state that the next snapshot would not write again if nothing changed. Does
    /// not block.
    fn reused_state_bytes(&self, _group: GroupId) -> u64 {
        0
    }

    /// Writes live entries of a snapshot that is being received; invisible until [`Write::Install`] of that snapshot.
    /// Without effect where the group was deleted meanwhile. Called from another thread than [`write`](Self::write), at
    /// any time.
    fn stage(&self, group: GroupId, snapshot_index: u64, entries: &[Entry]) -> Result<(), StoreError>;

    /// The highest index up to which a [`Write::Install`] may keep the group's entries. Does not block.
    fn keepable_up_to(&self, _group: GroupId) -> u64 {
        u64::MAX
    }

    /// Lists the commands that a group's newest snapshot needs, once the snapshot is durable. From then on the other
    /// commands of their entries may read as empty. Forgotten at a restart. Does not block.
    fn retain(&self, _group: GroupId, _live: LiveCommands) {}

    /// An estimate of the bytes that each group's entries take on disk, dead ones included; 0 where that is not known.
    /// A body that groups share is divided among them.
    fn stored_bytes(&self, groups: &[GroupId]) -> Vec<u64> {
        vec![0; groups.len()]
    }

    /// Says whether a group's large entries should go to blob files of its own, to which it can link.
    fn want_blobs(&self, _group: GroupId, _wanted: bool) {}

    /// Takes the location of an entry, if this process wrote it to a blob file of its group. Call it once for each
    /// entry, in log order. Does not block.
    fn take_blob(&self, _group: GroupId, _index: u64, _term: u64) -> Option<BlobLocation> {
        None
    }

    /// The store's use of disk and memory, for metrics.
    fn stats(&self) -> LogStoreStats {
        LogStoreStats::default()
    }

    /// The number of segments with entries of a group; 0 in a store without segments.
    fn segments_of(&self, _group: GroupId) -> u64 {
        0
    }

    /// Records an orderly stop, so that the next start can detect lost writes.
    fn note_stop(&self) {}

    /// Work that may be done now and then off the hot path: dropping dead segments, closing an idle open one.
    fn maintain(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
