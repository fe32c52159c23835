//! A stream's member on this node: applies the log to the segment files, and as leader replies to sessions.

mod blobs;
mod copy;
mod names;
mod peek;
mod requests;
mod upkeep;

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use warren_metastore::records::{self, Definition};
use warren_policy::stream_config;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, NodeId, SessionRef};
use warren_proto::peer::StreamConfig;
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::stream::{Effect, Stream, entry_ranges};
use warren_raft::machine::{
    Applied, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, State, StateMachine,
};
use warren_stream_store::Blob;

use crate::queue::group::{GroupContext, GroupRequest, refusal, refuse};
use crate::queue::metadata_wait::MetadataWait;
use crate::queue_rpc::protocol::{EnqueueOutcome, QueueEvent, QueueReply, ToQueue, ToSession};
use crate::queue_rpc::sequencer::Sequencer;
use crate::stream::{Replica, Streams};

use names::NameWarnings;
pub(crate) use peek::peek;

/// The initial offset among a member's arguments. It is not the declared argument, which the stored arguments of a
/// member of Warren 0.8 can have although its stream began at 0.
const START_ARGUMENT: &str = "x-warren-initial-offset";

/// Puts the initial offset in a stream's record into its member's arguments, in place of any value that a client has
/// declared under that name.
pub(crate) fn with_initial_offset(arguments: Bytes, queue: &records::Queue) -> Bytes {
    let offset = queue.initial_offset().unwrap_or(0);
    let mut table = FieldTable::decode_bare(&arguments).unwrap_or_default();
    if offset == 0 && table.get(START_ARGUMENT).is_none() {
        return arguments;
    }
    table.set(START_ARGUMENT, FieldValue::I64(offset.cast_signed()));
    table.to_bytes()
}

/// A stream's member, as the Raft host drives it.
pub struct StreamMachine {
    context: Arc<GroupContext>,
    streams: Arc<Streams>,
    stream: Stream,
    /// The segment files. They are opened on first use, because the Raft host discards a new machine if its group
    /// already exists.
    replica: Option<Arc<Replica>>,
    /// Log bytes since the last snapshot.
    reclaimable: u64,
    /// The requests in the batch that is being collected.
    staged: Vec<ToQueue>,
    leader: Leader,
}

/// What a leader keeps for its term. Times are the group's, in ms.
#[derive(Default)]
struct Leader {
    sequencer: Sequencer,
    /// The configuration at the end of the log, once it was compared with the policies.
    config: Option<StreamConfig>,
    metadata_wait: MetadataWait,
    ticked_at: u64,
    pinged_at: u64,
    /// The wall clock minus the group's time.
    wall_offset_ms: i64,
    /// Whether `wall_offset_ms` was already added to the current batch, or found unnecessary for it.
    stamped: bool,
    /// Nodes with sessions that are unreachable, and since when.
    unreachable: BTreeMap<NodeId, u64>,
    names: NameWarnings,
}

impl StreamMachine {
    pub(crate) fn new(context: Arc<GroupContext>, streams: Arc<Streams>, arguments: &FieldTable) -> Self {
        let start = arguments.get(START_ARGUMENT).and_then(FieldValue::as_int).map_or(0, i64::cast_unsigned);
        let stream = Stream::starting_at(stream_config(arguments, &Definition::new()), start);
        StreamMachine {
            context,
            streams,
            stream,
            replica: None,
            reclaimable: 0,
            staged: Vec::new(),
            leader: Leader::default(),
        }
    }

    fn replica(&mut self, cx: &GroupCx<'_>) -> Arc<Replica> {
        Arc::clone(self.replica.get_or_insert_with(|| self.streams.open(cx.group)))
    }

    /// Whether the stream has applied the settings in this node's metadata.
    pub(crate) fn is_configured(&self, group: GroupId) -> bool {
        self.streams.metadata.stream_config(group) == Some(self.stream.config())
    }

    fn close_replica(&mut self) {
        if let Some(replica) = self.replica.take() {
            self.streams.close(&replica);
        }
    }

    fn wake_readers(&self, replica: &Replica) {
        if warren_env::is_simulated() {
            replica.store.check_invariants();
        }

        let next = self.stream.stored_extent().next_offset;
        replica.end.send_if_modified(|end| std::mem::replace(end, next.max(*end)) < next);
    }

    fn send_event(&self, session: SessionRef, cx: &GroupCx<'_>, event: QueueEvent) {
        let group = cx.group;
        let leader = self.context.me;
        let term = cx.term;
        self.context.queue_transport.to_session(ToSession { session, group, leader, term, event });
    }
}

impl StateMachine for StreamMachine {
    type Request = GroupRequest;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        self.context.supported.clone()
    }

    fn newest_allowed(&self) -> MachineVersion {
        self.context.newest_allowed()
    }

    fn prepare(&mut self, request: GroupRequest, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.leader.config.is_none() {
            self.configure(out, cx);
        }
        match request {
            GroupRequest::Session(to) if to.publishes_or_subscribes() && self.context.metadata.is_sealed(cx.group) => {
                self.refuse(GroupRequest::Session(to), Refusal::Busy, cx);
            }
            GroupRequest::Session(to) if self.leader.sequencer.admit(&to, cx.now_ms) => self.take(to, out, cx),
            GroupRequest::Session(to) => self.refuse(GroupRequest::Session(to), Refusal::Busy, cx),
            GroupRequest::Configure => self.configure(out, cx),
            GroupRequest::NodeUp(_) => self.ping(cx),
            GroupRequest::NodeDown(_) => self.check_sessions(out, cx),
            GroupRequest::NodesLeft(nodes) => self.forget_nodes(nodes, out),
            GroupRequest::EvictKeys { .. } => {}
        }
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        let staged = std::mem::take(&mut self.staged);
        self.leader.stamped = false;
        if let Err(why) = outcome {
            self.leader.config = None;
            self.leader.sequencer.reset();
            staged.into_iter().for_each(|to| self.refuse(GroupRequest::Session(to), why, cx));
        }
    }

    fn refuse(&mut self, request: GroupRequest, why: Refusal, cx: &GroupCx<'_>) {
        let GroupRequest::Session(to) = request else { return };
        let (leader, busy) = refusal(why);
        refuse(&self.context.queue_transport, self.context.me, cx.term, to, leader, busy);
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        let replica = self.replica(cx);
        let data = entry.batch.as_bytes();
        let location = cx.entries.take_blob(cx.group, entry.index, entry.term);
        let mut blob = location.as_ref().map(|location| Blob {
            path: &location.path,
            offset: location.offset,
            data,
            entries: entry_ranges(&entry.batch).into_iter(),
        });
        self.reclaimable += entry.batch.iter().map(|command| command.len() as u64).sum::<u64>();

        let effects = self.stream.apply(&entry.batch, entry.term, entry.version);
        self.choose_blobs(data.len(), &effects, &replica, cx);

        for effect in effects {
            match effect {
                Effect::Write { after, chunk } => {
                    let appended = replica.store.append_shared(&after, chunk, blob.as_mut());
                    appended.unwrap_or_else(|error| (self.streams.write_failed)(error));
                }
                Effect::Trim(offset) => self.streams.trim(&replica, offset),
                Effect::Discard(first) => {
                    replica.store.discard(first).unwrap_or_else(|error| (self.streams.write_failed)(error))
                }
                _ if !entry.live || cx.role != Role::Leader => {}
                Effect::Enqueued { session, first_seq, last_seq, in_sequence } => {
                    let outcome = if in_sequence { EnqueueOutcome::Enqueued } else { EnqueueOutcome::OutOfSequence };
                    self.send_event(session, cx, QueueEvent::Enqueued { first_seq, last_seq, outcome });
                }
                Effect::Reply { session, correlation, reply } => {
                    self.send_event(session, cx, QueueEvent::Replied { correlation, reply: QueueReply::Stream(reply) });
                }
                Effect::ActivityChanged { session, tag } => {
                    self.send_event(session, cx, QueueEvent::ActivityChanged { tag })
                }
                Effect::OffsetForgotten(name) => self.report_forgotten("offset", &name, cx),
                Effect::SequenceForgotten(name) => self.report_forgotten("publisher", &name, cx),
                Effect::NoRoomForOffset(name) => self.report_no_room("offset", &name, cx),
                Effect::NoRoomForSequence(name) => self.report_no_room("publisher", &name, cx),
            }
        }
        *replica.crowding.lock() = self.stream.crowding();
        self.wake_readers(&replica);
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        if cx.leader.is_some() {
            self.replica(cx);
        }
        self.leader = Leader::default();
        if cx.role == Role::Leader {
            self.stream
                .sessions()
                .into_iter()
                .for_each(|session| self.send_event(session, cx, QueueEvent::LeaderChanged));
        }
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        self.on_tick(out, cx);
    }

    fn wake_at(&self) -> Option<u64> {
        self.next_tick_at()
    }

    fn reclaimable_bytes(&self) -> u64 {
        self.reclaimable
    }

    /// A snapshot truncates the log, so the thread that encodes it first syncs the segment files.
    fn snapshot(&mut self) -> MachineSnapshot {
        self.reclaimable = 0;
        let state = Bytes::from(self.stream.encode());
        let replica = self.replica.clone();
        let failed = self.streams.write_failed;
        let synced = Frozen::new(move || match replica.as_ref().map(|replica| replica.store.sync()) {
            Some(Err(error)) => failed(error),
            Some(Ok(())) | None => state.clone(),
        });
        MachineSnapshot { state: State::Frozen(synced), live: Vec::new() }
    }

    fn restore(&mut self, state: &[u8], _: u64, _: MachineVersion, cx: &GroupCx<'_>) -> Result<(), RestoreError> {
        self.stream = Stream::decode(state).map_err(RestoreError::new)?;
        let replica = self.replica(cx);
        replica.store.restore(self.stream.segments()).unwrap_or_else(|error| (self.streams.write_failed)(error));
        // Do not trim up to the initial offset of an empty stream: the log may go on to restore chunks below it.
        self.streams.trim(&replica, self.stream.stored_extent().first_offset);

        // Report missing segments only while no leader is known, as during recovery. A snapshot from a leader is
        // expected to name segments that this member never had.
        if cx.leader.is_none() {
            self.streams.note_incomplete(&replica);
        }
        self.streams.repair(&replica);
        *replica.crowding.lock() = self.stream.crowding();
        self.wake_readers(&replica);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(rustc_hash::FxBuildHasher.hash_one(self.stream.encode()))
    }

    fn stopped(&mut self, cx: &GroupCx<'_>) {
        self.close_replica();
        if self.context.metadata.is_deleted(cx.group) {
            self.stream.sessions().into_iter().for_each(|session| self.send_event(session, cx, QueueEvent::Eol));
        }
    }
}

impl Drop for StreamMachine {
    /// Closes the replica, because `stopped` is not called for a group whose recovery fails.
    fn drop(&mut self) {
        self.close_replica();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_record_gives_a_member_its_initial_offset() {
        let declared = FieldTable::new().with("x-stream-initial-offset", 1000_i64).with(START_ARGUMENT, 1000_i64);
        let start = |queue: &records::Queue| {
            let arguments = FieldTable::decode_bare(&with_initial_offset(declared.to_bytes(), queue)).unwrap();
            arguments.get(START_ARGUMENT).and_then(FieldValue::as_int)
        };

        let mut stream = records::Queue::default();
        assert_eq!(start(&stream), Some(0));
        stream.set_initial_offset(7);
        assert_eq!(start(&stream), Some(7));
    }
}
