//! Releases the consumers of a client that hangs up while its publishes are held.
//!
//! The connection lives on until the publishes are routed. Acknowledgements behind them keep their place, since a worker
//! acknowledges a job only after it has published the result. So the deliveries that they settle are not requeued.
//!
//! A queue's back-pressure ends with the input, so that no successor waits for an absent node. The acknowledgements then
//! take effect, and the unconfirmed results wait in the node's backlog of closed channels. A publish for which that
//! backlog has no room goes on waiting, with the acknowledgements behind it.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::amqp091::{ChannelClose, ConnectionClose, ConnectionCloseOk, Frame, FrameKind, Method};

use super::state::Slot;
use super::{End, FramedError, Running, method_of};

impl Running {
    /// Whether the timer has to look for a hangup. A blocked connection notices one by itself, and ends at once.
    pub(super) fn awaits_hangup(&self) -> bool {
        self.gate.reason().is_some_and(|reason| !reason.blocks() || self.hangup.has_input_ended())
            && !self.hangup.has_released_consumers()
            && self.channels.slots().any(|slot| matches!(slot, Slot::Open(channel) if channel.is_consuming()))
    }

    pub(super) fn check_hangup(&mut self) -> Result<(), End> {
        if !self.awaits_hangup() || !self.framed.transport.has_hung_up() {
            return Ok(());
        }
        self.context.departure.announce();

        // Input that is still unread could settle any delivery.
        let is_complete = self.hangup.has_input_ended() || self.framed.transport.read_rest();
        let settled = self.last_settled_tags();
        let mut all_released = true;
        for (number, channel) in self.channels.iter_mut() {
            let last_kept = if is_complete { settled.get(&number).copied().unwrap_or(0) } else { u64::MAX };
            all_released &= channel.release_consumers(last_kept);
        }

        // A successor waits for this connection to end, so the rest of the input must not wait for a slow queue.
        if is_complete && !all_released {
            self.gate.admit_rest();
            if !self.hangup.has_input_ended() {
                self.end_input(FramedError::Eof);
            }
        }

        // A busy channel gets its turn at a later tick.
        if self.operations.is_empty() {
            self.hangup.note_consumers_released();
        }
        self.received()
    }

    /// Lets a close be answered although the publishes before it wait for an unavailable queue. They are in memory
    /// already, and the node's backlog of closed channels keeps them.
    pub(super) fn check_held_close(&mut self) {
        let holds_publishes = |slot: &Slot| matches!(slot, Slot::Open(channel) if channel.holds_publishes());
        // After the server's close there is no time to wait even for a queue that is only slow.
        let is_stuck = self.back_pressure.awaits_queues()
            && (self.announced.is_some() || self.channels.slots().any(holds_publishes));
        if !is_stuck || !self.hangup.begin_search(self.framed.transport.traffic().received.load(Relaxed)) {
            return;
        }

        let is_close = |frame: &Frame| match method_of(frame) {
            Some(ConnectionCloseOk::IDS) => self.announced.is_some(),
            ids => matches!(ids, Some(ChannelClose::IDS | ConnectionClose::IDS)),
        };
        let closing: FxHashSet<u16> = self.unhandled_frames().filter(is_close).map(|frame| frame.channel).collect();
        for (number, channel) in self.channels.iter_mut() {
            if closing.contains(&number) || closing.contains(&0) {
                channel.expect_close();
                self.batch.append(number);
            }
        }
    }

    /// Notes that the socket has ended. The input that is in memory then no longer waits for the queues' back-pressure.
    pub(super) fn end_input(&mut self, error: FramedError) {
        self.framed.end();
        self.hangup.end_input(error);
        self.context.departure.announce();
        self.back_pressure.ignore_queues();

        let only_ends = |frame: Frame| frame.channel == 0 || method_of(&frame) == Some(ChannelClose::IDS);
        if self.backlog.frame_bytes() == 0 && self.unhandled_frames().all(only_ends) {
            self.context.abandonment.announce();
        }
    }

    /// The frames that have been read and not handled, except those that wait for busy channels.
    fn unhandled_frames(&self) -> impl Iterator<Item = Frame> {
        let unparsed = self.framed.limits().frames(Bytes::copy_from_slice(self.framed.unread())).flatten();
        self.backlog.frames().cloned().chain(self.held.iter()).chain(unparsed)
    }

    /// For each open channel, the highest delivery tag that an unhandled frame settles.
    fn last_settled_tags(&self) -> FxHashMap<u16, u64> {
        let mut tags = FxHashMap::default();
        for frame in self.unhandled_frames() {
            if let Some(tag) = last_settled_tag(&frame) {
                let last = tags.entry(frame.channel).or_default();
                *last = tag.max(*last);
            }
        }
        tags
    }
}

fn last_settled_tag(frame: &Frame) -> Option<u64> {
    if frame.kind != FrameKind::Method {
        return None;
    }
    let tag = match Method::decode(&frame.payload).ok()? {
        Method::BasicAck(ack) => ack.delivery_tag,
        Method::BasicNack(nack) => nack.delivery_tag,
        Method::BasicReject(reject) => reject.delivery_tag,
        _ => return None,
    };
    // Tag 0 stands for all deliveries.
    Some(if tag == 0 { u64::MAX } else { tag })
}
