//! What waits for a connection's busy and parked channels, and how much memory that takes.
//!
//! A frame is counted from the moment it is kept until it is handled. Meanwhile it is in the slot of a [`Busy`] channel
//! or in the list of a parked one, and then among the [`Late`] frames.

use std::collections::VecDeque;

use bytes::Bytes;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::sync::oneshot;
use warren_broker::direct_reply::NO_QUEUE;
use warren_broker::intake::SMALL_READ;
use warren_broker::queue_rpc::protocol::ToSession;
use warren_proto::amqp091::{ChannelClose, Frame};
use warren_proto::ids::{GroupId, NodeId};

use crate::channel::Channel;
use crate::connection::running::method_of;

/// The bound on what waits for a connection's busy channels, once for frames and once for message bodies. Beyond it the
/// socket is not read, and deliveries are dropped for the channel to request again.
const MAX_BACKLOG_BYTES: usize = 8 << 20;

/// The slot of a busy channel.
#[derive(Default)]
pub struct Busy {
    frames: VecDeque<Frame>,
    /// Mostly deliveries, which the consumers' credit bounds.
    events: Vec<ToSession>,
    /// Queues of which deliveries were dropped.
    missed: FxHashSet<GroupId>,
    /// Nodes that have become reachable again.
    back: FxHashSet<NodeId>,
    /// Dropped when the connection ends, which ends the operation.
    _abort: Option<oneshot::Sender<()>>,
    /// The user's permissions have changed meanwhile.
    recheck: bool,
    /// The channel is closing with an error, so all frames but the client's own `channel.close` are dropped.
    failed: bool,
    /// Bytes of the publish that waits for an authorisation backend, which count as backlog.
    undecided_bytes: usize,
}

impl Busy {
    /// The slot of a channel that is closing, with an error if it has `failed`.
    pub fn closing(failed: bool) -> Self {
        Busy { failed, ..Busy::default() }
    }

    /// The frames that wait for the channel.
    pub fn frames(&self) -> impl Iterator<Item = &Frame> {
        self.frames.iter()
    }

    /// Whether the frame is dropped, because the channel is closing with an error.
    pub fn discards(&self, frame: &Frame) -> bool {
        self.failed && method_of(frame) != Some(ChannelClose::IDS)
    }

    /// Whether the channel has a publish that waits for an authorisation backend.
    pub fn awaits_backend(&self) -> bool {
        self.undecided_bytes > 0
    }

    /// Notes that the user's permissions have changed, so that the channel's consumers have to be checked again.
    pub fn request_recheck(&mut self) {
        self.recheck = true;
    }

    pub fn needs_recheck(&self) -> bool {
        self.recheck
    }

    /// Deliveries were dropped on their way.
    pub fn missed(&mut self, group: GroupId) {
        self.missed.insert(group);
    }

    /// A node is reachable again.
    pub fn node_up(&mut self, node: NodeId) {
        self.back.insert(node);
    }

    /// Tells the channel of the deliveries that were dropped and the nodes that came back while it was busy.
    pub fn report_to(&mut self, channel: &mut Channel) {
        self.missed.drain().for_each(|group| channel.missed(group));
        self.back.drain().for_each(|node| channel.node_up(node));
    }

    /// Takes back the late frames of a channel that has become busy again. They are still counted.
    pub fn keep_late(&mut self, frames: VecDeque<Frame>) {
        self.frames = frames;
    }
}

/// Frames that came for a channel while it was busy or parked.
pub struct Late {
    pub number: u16,
    pub frames: VecDeque<Frame>,
}

#[derive(Default)]
pub struct Backlog {
    /// Parked channels, with the frames that wait for them.
    parked: FxHashMap<u16, VecDeque<Frame>>,
    /// Frames that waited for a channel which is ready again. They come before all other input.
    late: VecDeque<Late>,
    /// Bytes of frames that wait for busy and parked channels, or are late.
    frame_bytes: usize,
    /// Bytes of delivered message bodies that wait for busy channels.
    body_bytes: usize,
}

impl Backlog {
    /// Bytes of the client's input that wait.
    pub fn frame_bytes(&self) -> usize {
        self.frame_bytes
    }

    /// Whether no further frame may be kept. The bound is lower while the node is short of buffers.
    pub fn is_full(&self, is_short_of_buffers: bool) -> bool {
        self.frame_bytes >= if is_short_of_buffers { SMALL_READ } else { MAX_BACKLOG_BYTES }
    }

    /// Returns the slot of a channel that begins a slow method, and counts the bytes of its undecided publish. Dropping
    /// the slot drops `abort`.
    pub fn begin_method(&mut self, abort: oneshot::Sender<()>, undecided_bytes: usize) -> Busy {
        self.frame_bytes += undecided_bytes;
        Busy { _abort: Some(abort), undecided_bytes, ..Busy::default() }
    }

    /// Keeps a frame for a busy channel.
    pub fn keep_frame(&mut self, busy: &mut Busy, frame: Frame) {
        busy.frames.push_back(detach(frame, &mut self.frame_bytes));
    }

    /// Keeps an event for a busy channel.
    pub fn keep_event(&mut self, busy: &mut Busy, to: ToSession) {
        let bytes = to.event.body_bytes();
        // Once a delivery has been dropped, drop that queue's later deliveries too, or they would arrive out of order.
        // A direct reply is never dropped, since no queue could send it again.
        let droppable = bytes > 0 && to.group != NO_QUEUE;
        if droppable && (self.body_bytes >= MAX_BACKLOG_BYTES || busy.missed.contains(&to.group)) {
            busy.missed.insert(to.group);
            return;
        }
        self.body_bytes += bytes;
        busy.events.push(to);
    }

    /// Removes the events that have waited for a busy channel, oldest first.
    pub fn take_events(&mut self, busy: &mut Busy) -> impl Iterator<Item = ToSession> {
        let bytes: usize = busy.events.iter().map(|to| to.event.body_bytes()).sum();
        debug_assert!(bytes <= self.body_bytes, "a delivery was kept without being counted");
        self.body_bytes -= bytes;
        busy.events.drain(..)
    }

    /// Ends the slot of a channel whose operation has finished. Its frames become late.
    pub fn end_busy(&mut self, number: u16, busy: Busy) {
        self.release(busy.undecided_bytes);
        self.make_late(number, busy.frames);
    }

    /// Makes the frames for a channel wait from now on.
    pub fn park(&mut self, number: u16) {
        self.parked.entry(number).or_default();
    }

    /// Ends the wait of a channel, if it is parked. Its frames become late.
    pub fn unpark(&mut self, number: u16) {
        if let Some(frames) = self.parked.remove(&number) {
            self.make_late(number, frames);
        }
    }

    #[inline]
    pub fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    #[inline]
    pub fn is_parked(&self, number: u16) -> bool {
        self.has_parked() && self.parked.contains_key(&number)
    }

    /// The numbers of the parked channels.
    pub fn parked(&self) -> impl Iterator<Item = u16> {
        self.parked.keys().copied()
    }

    /// Keeps a frame for a parked channel.
    pub fn keep_parked_frame(&mut self, frame: Frame) {
        debug_assert!(self.is_parked(frame.channel));
        self.parked.entry(frame.channel).or_default().push_back(detach(frame, &mut self.frame_bytes));
    }

    /// Takes back the late frames of a channel that is parked again. They are still counted.
    pub fn park_late(&mut self, late: Late) {
        debug_assert!(self.is_parked(late.number));
        *self.parked.entry(late.number).or_default() = late.frames;
    }

    fn make_late(&mut self, number: u16, frames: VecDeque<Frame>) {
        if !frames.is_empty() {
            self.late.push_back(Late { number, frames });
        }
    }

    pub fn has_late(&self) -> bool {
        !self.late.is_empty()
    }

    /// Removes the late frames of the channel that was ready first. Each counts until it is passed to
    /// [`release_frame`](Self::release_frame).
    pub fn take_late(&mut self) -> Option<Late> {
        self.late.pop_front()
    }

    /// Puts late frames back at the front, because the first of them has to be held.
    pub fn hold_late(&mut self, late: Late) {
        debug_assert!(!late.frames.is_empty(), "the socket's input would wait for no frame");
        self.late.push_front(late);
    }

    /// Stops counting a late frame that is about to be handled. Returns the bytes that it counted for.
    pub fn release_frame(&mut self, frame: &Frame) -> usize {
        let bytes = size(frame);
        self.release(bytes);
        bytes
    }

    fn release(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.frame_bytes, "input was kept without being counted");
        self.frame_bytes -= bytes;
    }

    /// The frames of the parked channels, and the late ones.
    pub fn frames(&self) -> impl Iterator<Item = &Frame> {
        self.parked.values().chain(self.late.iter().map(|late| &late.frames)).flatten()
    }
}

/// Copies a frame that has to wait, so that it does not pin the read buffer, and adds it to `total`.
fn detach(frame: Frame, total: &mut usize) -> Frame {
    *total += size(&frame);
    Frame { payload: Bytes::copy_from_slice(&frame.payload), ..frame }
}

/// Bytes that a frame counts for while it waits.
fn size(frame: &Frame) -> usize {
    size_of::<Frame>() + frame.payload.len()
}

#[cfg(test)]
mod tests {
    use warren_broker::queue_rpc::protocol::{Body, Delivery, QueueEvent};
    use warren_proto::amqp091::FrameKind;
    use warren_proto::ids::{Reference, SessionRef};

    use super::*;

    fn delivery(group: u64, bytes: usize) -> ToSession {
        let body = Body::Here(Bytes::from(vec![0; bytes]));
        let messages = vec![Delivery { msg_id: 0, acquired_count: 0, delivery_count: 0, body }];
        let event = QueueEvent::Deliver { tag: Bytes::new(), key: Reference(1), messages, again: false };
        let session = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
        ToSession { session, group: GroupId(group), leader: NodeId(1), term: 1, event }
    }

    #[test]
    fn deliveries_to_a_busy_channel_are_dropped_from_the_first_that_finds_no_room() {
        let mut busy = Busy::default();
        let mut backlog = Backlog::default();
        backlog.keep_event(&mut busy, delivery(1, MAX_BACKLOG_BYTES - 1));
        backlog.keep_event(&mut busy, delivery(2, 2));
        backlog.keep_event(&mut busy, delivery(1, 1));
        assert_eq!((busy.events.len(), backlog.body_bytes), (2, MAX_BACKLOG_BYTES + 1));
        assert!(busy.missed.contains(&GroupId(1)) && !busy.missed.contains(&GroupId(2)));
        // There is room again, but not for what is behind the gap.
        backlog.body_bytes = 0;
        backlog.keep_event(&mut busy, delivery(1, 1));
        backlog.keep_event(&mut busy, delivery(2, 1));
        assert_eq!((busy.events.len(), backlog.body_bytes), (3, 1));
    }

    #[test]
    fn a_frame_that_waits_does_not_hold_what_was_read_with_it() {
        let mut busy = Busy::default();
        let mut backlog = Backlog::default();
        let read = Bytes::from(vec![7; 1000]);
        backlog.keep_frame(&mut busy, Frame { kind: FrameKind::Body, channel: 1, payload: read.slice(..10) });
        assert!(read.is_unique());
        assert_eq!((&busy.frames[0].payload[..], backlog.frame_bytes), (&[7; 10][..], size_of::<Frame>() + 10));
    }
}
