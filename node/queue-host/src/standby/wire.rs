//! What the two clusters say to each other, and what a copy's log holds. All of it is Protocol Buffers, since the
//! clusters are upgraded separately.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use prost::{Message, Oneof};
use warren_proto::batch::{Batch, BatchBuilder, SharedBody, shared_bodies};
use warren_proto::ids::MachineVersion;
use warren_proto::peer::StreamSegment;

use super::fingerprint::Fingerprint;

/// The first byte of a [`Record`], and of the snapshot of a group that has applied one. No command or state of a
/// machine begins with this byte.
pub(super) const TAG: u8 = 0xfe;
/// The approximate size of a step without its data.
pub(super) const STEP_BYTES: usize = 160;

/// An entry in a queue's history. Two histories that share a position and its [`Fingerprint`] are equal up to it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Position {
    /// The entry's index in the machine's numbering.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The timestamp that the entry was first written with. It takes the place of the Raft term, which each cluster
    /// counts separately. It is 0 if the copy's state matches no entry of the primary.
    #[prost(uint64, tag = "2")]
    pub mark: u64,
}

/// The last entry that a state includes.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Head {
    #[prost(message, required, tag = "1")]
    pub position: Position,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint32, tag = "3")]
    pub version: u32,
}

impl Head {
    pub fn machine_version(&self) -> MachineVersion {
        MachineVersion(u16::try_from(self.version).unwrap_or(u16::MAX))
    }
}

/// An inclusive range of indexes.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Span {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(uint64, tag = "2")]
    pub last: u64,
}

/// One change to a copy.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Step {
    /// The transfer that it is part of, if any.
    #[prost(fixed64, tag = "1")]
    pub transfer: u64,
    /// The primary's entry, for [`Action::Apply`] and [`Action::Body`]. Empty in a [`Record`].
    #[prost(bytes = "bytes", tag = "2")]
    pub batch: Bytes,
    /// What the step does. With `None`, it only tells the copy the current `Round::complete_ms`.
    #[prost(oneof = "Action", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub action: Option<Action>,
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Step { action: Some(action), ..Step::default() }
    }
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Action {
    /// Makes the group a copy.
    #[prost(message, tag = "3")]
    Demote(()),
    /// Turns a copy into a working queue.
    #[prost(message, tag = "4")]
    Promote(()),
    /// Applies the primary's next entry.
    #[prost(message, tag = "5")]
    Apply(Succession),
    /// Begins or continues a transfer.
    #[prost(message, tag = "6")]
    State(StatePart),
    /// The two histories are equal up to this index, so the copy's bodies up to it are the primary's.
    #[prost(uint64, tag = "7")]
    Reuse(u64),
    /// Stores an entry without applying it, because the transferred state refers to its messages.
    #[prost(message, tag = "8")]
    Body(Position),
    /// Extends a stream.
    #[prost(message, tag = "9")]
    Chunks(ChunkRun),
    /// Empties a stream whose history is not the primary's, if this is its extent.
    #[prost(message, tag = "10")]
    Clear(StreamSegment),
    /// Ends a transfer, whose state replaces the copy's.
    #[prost(message, tag = "11")]
    Install(Head),
}

/// An entry, and the one before it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Succession {
    #[prost(message, required, tag = "1")]
    pub previous: Position,
    #[prost(message, required, tag = "2")]
    pub head: Head,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StatePart {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    #[prost(bool, tag = "3")]
    pub is_last: bool,
}

/// Consecutive chunks of one segment, as they are stored.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ChunkRun {
    /// The segment's first offset.
    #[prost(uint64, tag = "1")]
    pub segment: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub stored: Bytes,
}

/// What all steps of a round share. Times are the standby's cluster time.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Round {
    /// Rises each time that the cluster becomes a standby.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// A time by which the primary had committed what the steps hold.
    #[prost(uint64, tag = "2")]
    pub fetched_ms: u64,
    /// The *complete time*, up to which the standby has the state of every queue, as its metadata records it; 0 if
    /// none.
    #[prost(uint64, tag = "3")]
    pub complete_ms: u64,
    /// How far the primary's clock is ahead of the standby's. Subtract it to convert a primary's timestamp.
    ///
    /// It starts as the difference of the two cluster times. A Raft group's clock can [run ahead](super#clocks) of its
    /// cluster's, so in a [`Record`] it is corrected to the difference between the queue's groups in the two clusters.
    #[prost(sint64, tag = "4")]
    pub shift_ms: i64,
    /// For [`Action::Promote`]: the primary may have gone on after the complete time. For [`Action::Demote`]: the other
    /// cluster does not follow this one, so its history does not contain the demotion.
    #[prost(bool, tag = "5")]
    pub is_unplanned: bool,
}

/// A step in a copy's log. It comes last in its entry, so that the commands copied from the primary's entry keep their
/// positions.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(message, required, tag = "1")]
    pub round: Round,
    #[prost(message, required, tag = "2")]
    pub step: Step,
    /// A random number in the last record of a request, by which the leader recognises that the request is applied. It
    /// is 0 in other records.
    #[prost(fixed64, tag = "3")]
    pub token: u64,
}

impl Record {
    /// Encodes the record as a log entry, with a timestamp in the time of the copy's group. `now_ms` is that group's
    /// current time. `None` if the step's batch is malformed.
    pub fn into_entry(mut self, now_ms: u64) -> Option<Bytes> {
        let mut builder = BatchBuilder::new(MachineVersion(0));
        let mut ts_ms = now_ms;
        if !self.step.batch.is_empty() {
            let batch = Batch::parse(std::mem::take(&mut self.step.batch)).ok()?;
            ts_ms = batch.ts_ms().saturating_add_signed(self.round.shift_ms.saturating_neg()).min(now_ms);
            let capacity = batch.as_bytes().len() + 1 + self.encoded_len();
            push_all(&mut builder, batch.iter(), &shared_bodies(batch.as_bytes()), capacity);
        }

        let pushed = builder.push(MachineVersion(0), |out| {
            out.put_u8(TAG);
            out.put_slice(&self.encode_to_vec());
        });
        pushed.ok().map(|_| builder.finish(ts_ms))
    }

    /// The record of an entry, if it has one.
    pub fn of(batch: &Batch) -> Option<Record> {
        let last = batch.get(batch.len().checked_sub(1)?).filter(|command| command.first() == Some(&TAG))?;
        Record::decode(last.slice(1..)).ok()
    }
}

/// The commands in front of an entry's record, under the time stamp `ts_ms`. The result is only applied and never
/// stored, so it lists no shared bodies.
pub(super) fn without_record(entry: &Batch, ts_ms: u64) -> Option<Batch> {
    let mut builder = BatchBuilder::new(MachineVersion(0));
    push_all(&mut builder, entry.iter().take(entry.len().checked_sub(1)?), &[], entry.as_bytes().len());
    Batch::parse(builder.finish(ts_ms)).ok()
}

/// Keeps the bodies in `shared` shared, so that the standby stores them once too. Their checksums are computed anew,
/// since the table comes from another cluster. Reserves `capacity` first, since a buffer that grows would copy the
/// bodies again.
fn push_all(
    builder: &mut BatchBuilder,
    commands: impl Iterator<Item = Bytes>,
    shared: &[(SharedBody, Range<usize>)],
    mut capacity: usize,
) {
    let mut shared = shared.iter().peekable();
    for (position, command) in commands.enumerate() {
        // The result is ignored, because a builder always accepts commands of version 0.
        let _ = builder.push(MachineVersion(0), |out| {
            out.reserve(std::mem::take(&mut capacity));
            out.put_slice(&command);
        });
        if let Some((row, body)) = shared.next_if(|(row, _)| usize::from(row.position) == position) {
            builder.share_body(row.key.id, body.len());
        }
    }
}

/// How far a copy is, as its leader reports it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Status {
    #[prost(fixed64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(bool, tag = "3")]
    pub is_copy: bool,
    #[prost(message, required, tag = "4")]
    pub position: Position,
    /// The machine version of the copy's group. The copy must not be sent entries of a higher version.
    #[prost(uint32, tag = "5")]
    pub version: u32,
    #[prost(message, optional, tag = "6")]
    pub transfer: Option<TransferStatus>,
    /// The latest [`Round::fetched_ms`] that it has applied.
    #[prost(uint64, tag = "7")]
    pub fetched_ms: u64,
    /// Once `Round::complete_ms` is later than this, the copy can drop some of what it retains for a promotion: its
    /// fallback state, or messages that have left for other queues.
    #[prost(uint64, optional, tag = "8")]
    pub keeps_ms: Option<u64>,
    /// Once `Round::complete_ms` is later than this, the copy can drop its fallback: the state that a snapshot transfer
    /// replaced, to which a promotion would return.
    #[prost(uint64, optional, tag = "9")]
    pub fallback_ms: Option<u64>,
    /// The first index, or offset of a stream, whose messages the copy lacks. It is used only to compute the lag.
    #[prost(uint64, tag = "15")]
    pub lacks_from: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TransferStatus {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// Bytes of the state that have arrived. The other fields are meaningful only once the whole state has arrived.
    #[prost(uint64, tag = "2")]
    pub received: u64,
    /// A sample of the entries that the copy already has and may [reuse](Action::Reuse), newest first.
    #[prost(message, repeated, tag = "3")]
    pub probes: Vec<Position>,
    /// The first entries that the copy lacks, ascending.
    #[prost(message, repeated, tag = "4")]
    pub missing: Vec<Span>,
    /// The total number of entries that the copy lacks.
    #[prost(uint64, tag = "5")]
    pub missing_count: u64,
    /// What a stream holds.
    #[prost(message, optional, tag = "6")]
    pub extent: Option<StreamSegment>,
    /// One for each probe.
    #[prost(message, repeated, tag = "7")]
    pub fingerprints: Vec<Fingerprint>,
    /// The checksum of the last chunk of `extent`.
    #[prost(fixed32, optional, tag = "8")]
    pub chunk_checksum: Option<u32>,
}

/// The request to the primary.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Fetch {
    #[prost(message, repeated, tag = "1")]
    pub copies: Vec<Status>,
    /// The standby's [window](super::window::ReplyWindow).
    #[prost(uint64, tag = "2")]
    pub window_bytes: u64,
    /// The memory that the standby has for the whole reply.
    #[prost(uint64, tag = "3")]
    pub room_bytes: u64,
    /// If set, the request also covers the copies that rest in this session.
    #[prost(message, optional, tag = "4")]
    pub session: Option<RestSession>,
}

/// Names a set of [resting](super::resting) copies.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct RestSession {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(uint64, tag = "2")]
    pub id: u64,
}

/// The reply of a standby's node.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Statuses {
    #[prost(message, repeated, tag = "1")]
    pub copies: Vec<Status>,
}

/// What the leader of a queue has for its copy.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Update {
    #[prost(fixed64, tag = "1")]
    pub group: u64,
    /// The queue's latest entry. It covers all publishes that were confirmed before the request arrived.
    #[prost(message, required, tag = "2")]
    pub head: Head,
    #[prost(message, repeated, tag = "3")]
    pub steps: Vec<Step>,
    /// Whether the copy's position is among the recent entries that the leader buffers for the standby. That proves
    /// that the copy and the queue have the same history.
    #[prost(bool, tag = "4")]
    pub is_fed: bool,
    /// The bytes that the copy still lacks after these steps.
    #[prost(uint64, tag = "5")]
    pub lag_bytes: u64,
    /// How far the queue's clock is [ahead](super#clocks) of the primary's cluster time.
    #[prost(uint64, tag = "6")]
    pub lead_ms: u64,
}

/// The primary's reply. It leaves out queues without a leader.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Updates {
    #[prost(message, repeated, tag = "1")]
    pub queues: Vec<Update>,
    /// The primary's cluster time.
    #[prost(uint64, tag = "2")]
    pub now_ms: u64,
    /// The digest of the idle copies that were left out of the request and are still up to date. If it is absent, no
    /// copy may be left out.
    #[prost(fixed64, optional, tag = "3")]
    pub resting_digest: Option<u64>,
}
