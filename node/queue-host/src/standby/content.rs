//! What copying asks of the machine of a queue or stream.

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
use crate::queue::protocol::ToQueue;

/// A machine's state, and where its messages are.
#[derive(Default)]
pub struct Image {
    pub state: Bytes,
    /// A queue's live entries.
    pub entries: Vec<RangeInclusive<u64>>,
    /// Keeps those in this member's log until it is dropped.
    pub _pin: Option<Arc<dyn Send + Sync>>,
    /// A stream's segments.
    pub segments: Vec<StreamSegment>,
}

/// How the state of a transfer relates to the copy's.
#[derive(Default)]
pub struct Comparison {
    /// The entries that it needs, ascending. With each, whether the copy has all of these messages.
    pub entries: Vec<(u64, bool)>,
    /// Whether messages may have left for other queues between the two.
    pub skips_departures: bool,
    /// The offset that a stream has to reach.
    pub next_offset: Option<u64>,
}

/// A machine that can be copied. The default methods are for what only queues, or only streams, have.
pub trait Content: StateMachine<Request = GroupRequest> {
    /// Whether the machine compares the terms of its entries, which then must rise across a promotion.
    const COMPARES_TERMS: bool;

    /// Takes a request that is not for every type of queue. `out` is `None` if this member must not append.
    fn request(&mut self, _request: MemberRequest, _out: Option<&mut BatchBuilder>, _cx: &GroupCx<'_>) {}

    /// Replies to a request for statistics, which appends nothing.
    fn report(&mut self, to: ToQueue, out: &mut BatchBuilder, cx: &GroupCx<'_>);

    /// False once the queue is deleted, and while its messages are in the classic store.
    fn is_source(&self) -> bool {
        true
    }

    /// Bytes of the messages that it holds.
    fn backlog_bytes(&self) -> u64;

    /// Where those bytes are. It visits each message of a queue.
    fn backlog(&self) -> SizeIndex;

    fn image(&self) -> Image;

    /// `None` if the state cannot be decoded.
    fn compare(&self, state: &[u8]) -> Option<Comparison>;

    /// Replaces the state by one that [`compare`](Self::compare) accepts, and tells no session.
    fn install(&mut self, state: &[u8], version: MachineVersion, cx: &GroupCx<'_>);

    /// Ends the primary's sessions and adds `shift_ms` to all times, in place of applying `entry`.
    fn promote(&mut self, entry: &Applied, kept: Kept, shift_ms: i64);

    /// Keeps the letters that are owed or overdue from being dropped for want of a route.
    fn await_routes(&mut self, _promotion: &Applied) {}

    /// Applies an entry of the primary, and keeps what it passes on to other queues.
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

    /// All of a stream's segments as one.
    fn extent(&self) -> Option<StreamSegment> {
        None
    }

    /// Appends those chunks of the segment at this offset that come next.
    fn adopt(&mut self, _segment: u64, _stored: Bytes, _now_ms: u64, _cx: &GroupCx<'_>) {}

    /// Empties a stream for the `generation`th time.
    fn clear(&mut self, _generation: u64, _cx: &GroupCx<'_>) {}

    /// How often the stream had been emptied when this member's files were written.
    fn generation(&self, _cx: &GroupCx<'_>) -> u64 {
        0
    }
}
