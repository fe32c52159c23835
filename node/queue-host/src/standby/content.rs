//! The interface that a queue's or stream's machine implements so that it can be copied to a standby.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{MachineVersion, Reference};
use warren_proto::peer::StreamSegment;
use warren_raft::machine::{Applied, GroupCx, StateMachine};

use super::{Kept, SizeIndex};
use crate::queue::group::{FrozenBacklog, GroupRequest};
use crate::queue::machine::MemberRequest;
use crate::queue_rpc::protocol::ToQueue;

/// A machine's state, and where its messages are.
#[derive(Default)]
pub struct Image {
    pub state: Bytes,
    /// A queue's live entries.
    pub entries: Vec<RangeInclusive<u64>>,
    /// Keeps `entries` in this member's log until it is dropped.
    pub _pin: Option<Arc<dyn Send + Sync>>,
    /// A stream's segments.
    pub segments: Vec<StreamSegment>,
}

/// How the state of a transfer relates to the copy's.
#[derive(Default)]
pub struct Comparison {
    /// The log entries that the transferred state needs, ascending. Each flag says whether the copy already has all the
    /// needed messages of that entry.
    pub entries: Vec<(u64, bool)>,
    /// Whether messages may have left for other queues between the copy's state and the transferred one.
    pub skips_departures: bool,
    /// The offset that a stream has to reach.
    pub next_offset: Option<u64>,
}

/// A machine that can be copied. The default methods are for what only queues, or only streams, have.
pub trait Content: StateMachine<Request = GroupRequest> {
    /// Whether the machine compares the terms of its entries, which then must rise across a promotion.
    const COMPARES_TERMS: bool;

    /// Handles a request that only some queue types support. `out` is `None` if this member must not append.
    fn request(&mut self, _request: MemberRequest, _out: Option<&mut BatchBuilder>, _cx: &GroupCx<'_>) {}

    /// Replies to a request for statistics, which appends nothing.
    fn report(&mut self, to: ToQueue, out: &mut BatchBuilder, cx: &GroupCx<'_>);

    /// Whether a standby can copy from this machine. False once the queue is deleted, and while its messages are in the
    /// classic store.
    fn is_source(&self) -> bool {
        true
    }

    /// Bytes of the messages that it holds.
    fn backlog_bytes(&self) -> u64;

    /// How the backlog's bytes are spread over log indexes or stream offsets. This visits each message of a queue.
    fn backlog(&self) -> SizeIndex;

    fn image(&self) -> Image;

    /// `None` if the state cannot be decoded.
    fn compare(&self, state: &[u8]) -> Option<Comparison>;

    /// Replaces the state by one that [`compare`](Self::compare) accepts, and tells no session.
    fn install(&mut self, state: &[u8], version: MachineVersion, cx: &GroupCx<'_>);

    /// Ends the primary's sessions and adds `shift_ms` to all times, in place of applying `entry`.
    fn promote(&mut self, entry: &Applied, kept: Kept, shift_ms: i64);

    /// Makes the letters in the outbox, and messages that are already overdue, wait for a route instead of being
    /// dropped without one.
    fn await_routes(&mut self, _promotion: &Applied) {}

    /// Applies an entry of the primary, and records in `kept` the messages that the entry passes on to other queues.
    fn apply_copied(&mut self, entry: Applied, _kept: &mut Kept, _at_ms: u64, cx: &GroupCx<'_>) {
        self.apply(entry, cx);
    }

    /// What [`StateMachine::freeze`] would make a checkpoint of.
    fn freeze_backlog(&mut self) -> Option<FrozenBacklog> {
        None
    }

    /// What [`StateMachine::live_commands`] lists, with the sizes.
    fn live_references(&self) -> impl Iterator<Item = (Reference, u64)> {
        std::iter::empty()
    }

    /// The index of each message's entry. Unlike [`Self::live_references`], it does not mark pins as in a snapshot.
    fn message_entries(&self) -> impl Iterator<Item = u64> {
        std::iter::empty()
    }

    /// A single segment description that spans the whole stream. `None` for a queue.
    fn extent(&self) -> Option<StreamSegment> {
        None
    }

    /// Appends copied chunks of the segment that starts at the offset `segment`, skipping those that do not continue
    /// the stream.
    fn adopt(&mut self, _segment: u64, _stored: Bytes, _now_ms: u64, _cx: &GroupCx<'_>) {}

    /// Empties a stream for the `generation`th time.
    fn clear(&mut self, _generation: u64, _cx: &GroupCx<'_>) {}

    /// How often the stream had been emptied when this member's files were written.
    fn generation(&self, _cx: &GroupCx<'_>) -> u64 {
        0
    }
}
