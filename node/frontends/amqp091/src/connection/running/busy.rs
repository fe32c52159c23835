//! Busy channels: those that are closing, or that run a method which waits for the metadata or for a queue.
//!
//! An operation has the channel to itself, while the connection goes on with the others. What comes for the channel
//! meanwhile waits in its slot: frames of the client and events of its queues, each in their order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashSet;
use tokio::sync::oneshot;
use tracing::warn;
use warren_broker::BrokerError;
use warren_broker::direct_reply::NO_QUEUE;
use warren_broker::intake::SMALL_READ;
use warren_broker::policy::settings::Setting;
use warren_broker::queue_rpc::protocol::ToSession;
use warren_connection::log_client;
use warren_proto::amqp091::{
    ChannelClose, ChannelCloseOk, ConnectionClose, Frame, FrameSink, Method, ProtocolError, QueueDeclare, TxCommit,
};
use warren_proto::ids::{GroupId, NodeId};

use super::{End, FLUSH_AT, Running, Slot, method_of};
use crate::channel::{Channel, MethodReply, TEARDOWN_TIMEOUT};

/// The bound on what waits for a connection's busy channels, once for frames and once for message bodies. Beyond it the
/// socket is not read, and deliveries are dropped for the channel to request again.
const MAX_BACKLOG_BYTES: usize = 8 << 20;
/// Bytes of late frames that are handled as one batch.
const BATCH: usize = 256 << 10;

/// A slow method or a close, which owns its channel meanwhile.
pub type Operation = Pin<Box<dyn Future<Output = Done> + Send>>;

/// The result of an operation.
pub struct Done {
    number: u16,
    outcome: Completion,
}

enum Completion {
    /// The method has finished, and gives the channel back.
    Method { channel: Box<Channel>, reply: Result<MethodReply, ProtocolError> },
    /// The channel's session has ended, because the client closed the channel or because of `error`.
    Ended { error: Option<ProtocolError>, in_time: bool },
    /// `connection.update-secret` has finished. It concerns no channel.
    Secret(Result<(), BrokerError>),
}

impl Done {
    pub fn secret(updated: Result<(), BrokerError>) -> Self {
        Done { number: 0, outcome: Completion::Secret(updated) }
    }

    /// The channel that a slow method gives back. `None` after a close.
    pub fn into_channel(self) -> Option<Channel> {
        match self.outcome {
            Completion::Method { channel, .. } => Some(*channel),
            Completion::Ended { .. } | Completion::Secret(_) => None,
        }
    }
}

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
    pub recheck: bool,
    /// The channel is closing with an error, so all frames but the client's own `channel.close` are dropped.
    failed: bool,
    /// Bytes of the publish that waits for an authorisation backend, which count as backlog.
    undecided_bytes: usize,
}

impl Busy {
    /// Keeps a frame for later. `backlog` counts the bytes of frames that wait for all busy and parked channels.
    pub fn keep_frame(&mut self, frame: Frame, backlog: &mut usize) {
        if self.failed && method_of(&frame) != Some(ChannelClose::IDS) {
            return;
        }
        self.frames.push_back(detach(frame, backlog));
    }

    /// Keeps an event for later. `bodies` counts the bytes of message bodies that wait for all busy channels.
    pub fn keep_event(&mut self, to: ToSession, bodies: &mut usize) {
        let bytes = to.event.body_bytes();
        // Once a delivery has been dropped, drop that queue's later deliveries too, or they would arrive out of order.
        // A direct reply is never dropped, since no queue could send it again.
        let droppable = bytes > 0 && to.group != NO_QUEUE;
        if droppable && (*bodies >= MAX_BACKLOG_BYTES || self.missed.contains(&to.group)) {
            self.missed.insert(to.group);
            return;
        }
        *bodies += bytes;
        self.events.push(to);
    }

    /// Deliveries were dropped on their way.
    pub fn missed(&mut self, group: GroupId) {
        self.missed.insert(group);
    }

    /// A node is reachable again.
    pub fn node_up(&mut self, node: NodeId) {
        self.back.insert(node);
    }
}

impl Slot {
    /// Whether the channel has a publish that waits for an authorisation backend.
    pub(super) fn awaits_backend(&self) -> bool {
        matches!(self, Slot::Busy(busy) if busy.undecided_bytes > 0)
    }
}

/// Frames that came for a channel while it was busy or parked.
pub struct Late {
    pub number: u16,
    pub frames: VecDeque<Frame>,
}

/// Copies a frame that has to wait, so that it does not pin the read buffer, and adds it to `backlog`.
pub fn detach(frame: Frame, backlog: &mut usize) -> Frame {
    *backlog += size(&frame);
    Frame { payload: Bytes::copy_from_slice(&frame.payload), ..frame }
}

/// Bytes that a frame counts for while it waits.
fn size(frame: &Frame) -> usize {
    size_of::<Frame>() + frame.payload.len()
}

impl Running {
    /// Whether a frame, and thus all input behind it, has to wait for busy or parked channels.
    pub(super) fn must_wait(&self, frame: &Frame) -> bool {
        let awaits_backend = |number| self.channels.get(&number).is_some_and(Slot::awaits_backend);
        match frame.channel {
            number if self.updates_secret || awaits_backend(number) => true,
            // `connection.close` waits until all earlier methods have taken effect.
            0 => method_of(frame) == Some(ConnectionClose::IDS),
            number => {
                let limit = if self.framed.transport.is_short_of_buffers() { SMALL_READ } else { MAX_BACKLOG_BYTES };
                self.backlog >= limit
                    && (self.parked.contains_key(&number) || matches!(self.channels.get(&number), Some(Slot::Busy(_))))
            }
        }
    }

    /// Starts a slow method, which makes its channel busy.
    pub(super) fn begin(&mut self, number: u16, method: Method) -> Result<(), End> {
        // Send the batch's requests and confirms now, so that they do not wait for the slow method.
        self.end_batch()?;

        let Some(Slot::Open(mut channel)) = self.channels.remove(&number) else { return Ok(()) };
        let (abort, aborted) = oneshot::channel();
        let busy = Busy { _abort: Some(abort), undecided_bytes: channel.undecided_bytes(), ..Busy::default() };
        self.backlog += busy.undecided_bytes;
        self.channels.insert(number, Slot::Busy(Box::new(busy)));

        // Events must find the channel's slot while the operation owns the channel.
        self.sessions.extend(channel.session_ids().into_iter().map(|session| (session, number)));
        // This channel's publishes now wait in its slot, so its back-pressure need not hold up the other channels.
        self.blocking.remove(&number);
        self.update_holding();

        let context = Arc::clone(&self.context);
        self.operations.push(Box::pin(async move {
            let reply = tokio::select! {
                biased;
                reply = channel.run_slow_method(method, &context) => reply,
                _ = aborted => Ok(MethodReply::Silence),
            };
            Done { number, outcome: Completion::Method { channel, reply } }
        }));
        Ok(())
    }

    /// Closes a channel. The client gets `channel.close-ok`, or the error, only after the session has ended.
    pub(super) fn close_channel(&mut self, number: u16, error: Option<ProtocolError>) -> Result<(), End> {
        self.end_batch()?;

        let Some(Slot::Open(channel)) = self.channels.remove(&number) else { return Ok(()) };
        let busy = Busy { failed: error.is_some(), ..Busy::default() };
        self.channels.insert(number, Slot::Busy(Box::new(busy)));

        self.unpark(number);
        self.registration.connection().close_channel(number);
        self.sessions.retain(|_, of| *of != number);
        self.blocking.remove(&number);
        self.update_holding();

        let ended = tokio::time::timeout(TEARDOWN_TIMEOUT, channel.close());
        self.operations.push(Box::pin(async move {
            let in_time = ended.await.is_ok();
            Done { number, outcome: Completion::Ended { error, in_time } }
        }));
        Ok(())
    }

    /// Handles a finished operation. The events that waited for its channel follow at once, and the frames with the
    /// next [`resume`](Self::resume).
    pub(super) fn done(&mut self, Done { number, outcome }: Done) -> Result<(), End> {
        if let Completion::Secret(updated) = outcome {
            return self.secret_updated(updated);
        }

        let Some(Slot::Busy(mut busy)) = self.channels.remove(&number) else { return Ok(()) };
        self.backlog -= busy.undecided_bytes;
        match outcome {
            Completion::Secret(_) => {}
            Completion::Method { channel, reply } => {
                self.channels.insert(number, Slot::Open(channel));
                self.active = true;
                self.touched.push(number);
                match reply {
                    Ok(reply) => self.reply(number, reply),
                    Err(error) => {
                        // Confirms that arrived meanwhile must reach the client before the channel closes.
                        self.catch_up(number, &mut busy);
                        self.fault(number, error)?;
                    }
                }
                if busy.recheck {
                    self.revoke(number)?;
                }
                self.catch_up(number, &mut busy);
                self.end_faulty()?;
            }
            Completion::Ended { error, in_time } => {
                if !in_time {
                    warn!(peer = %self.peer, channel = number, "timed out telling a queue that a channel has closed");
                }
                self.closed(number, error);
            }
        }

        if !busy.frames.is_empty() {
            self.late.push_back(Late { number, frames: busy.frames });
        }
        Ok(())
    }

    fn reply(&mut self, number: u16, reply: MethodReply) {
        let egress = &mut self.framed.transport.output;
        match reply {
            MethodReply::Silence => {}
            MethodReply::Method(method) => method.write_frame(number, egress.buffer()),
            MethodReply::Message(delivered, ready) => {
                if let Some(Slot::Open(channel)) = self.channels.get(&number)
                    && let Err(error) = channel.write_got(&delivered, ready, &self.context, egress)
                {
                    self.faulty.push((number, error));
                }
            }
        }
    }

    /// Hands a channel the events that arrived while it was busy.
    fn catch_up(&mut self, number: u16, busy: &mut Busy) {
        let mut channel = match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => Some(channel),
            Some(Slot::Busy(_) | Slot::Closing) | None => None,
        };
        for to in busy.events.drain(..) {
            self.bodies -= to.event.body_bytes();
            if let Some(channel) = &mut channel
                && let Err(error) =
                    self.framed.write_deliveries(|out| channel.event(to, &self.context, out, &mut self.outputs))
            {
                self.faulty.push((number, error));
            }
        }

        let Some(channel) = channel else { return };
        busy.missed.drain().for_each(|group| channel.missed(group));
        busy.back.drain().for_each(|node| channel.node_up(node));
    }

    /// A channel's session has ended.
    fn closed(&mut self, number: u16, error: Option<ProtocolError>) {
        let out = self.framed.transport.output.buffer();
        let Some(error) = error else {
            ChannelCloseOk::default().write_frame(number, out);
            return;
        };

        let client = &self.registration.connection().info;
        if (error.class_id, error.method_id) == TxCommit::IDS {
            // A correct program can have a commit refused, for example by a full queue.
            log_client!(warn, client, channel = number, %error, "channel closed with an error");
        } else {
            log_client!(error, client, channel = number, %error, hint = hint(&error), "channel closed with an error");
        }

        let close = ChannelClose {
            reply_code: error.code.code(),
            reply_text: error.reply_text(),
            class_id: error.class_id,
            method_id: error.method_id,
        };
        close.write_frame(number, out);
        self.channels.insert(number, Slot::Closing);
    }

    /// Handles the frames that arrived for channels while they were busy, up to the first frame that must be held.
    pub(super) fn handle_late(&mut self) -> Result<(), End> {
        let mut handled = 0;
        while let Some(Late { number, mut frames }) = self.late.pop_front() {
            loop {
                // One of these frames may have made the channel busy or parked again. The rest then waits once more.
                if let Some(Slot::Busy(busy)) = self.channels.get_mut(&number) {
                    busy.frames = frames;
                    break;
                }
                if let Some(parked) = self.parked.get_mut(&number) {
                    *parked = frames;
                    break;
                }

                let Some(frame) = frames.pop_front() else { break };
                if self.must_hold(&frame) {
                    self.block_if_alarmed(&frame);
                    frames.push_front(frame);
                    self.late.push_front(Late { number, frames });
                    return self.end_batch();
                }

                self.backlog -= size(&frame);
                handled += size(&frame);
                self.frame(frame)?;
                if handled >= BATCH || (self.framed.transport.output.len() >= FLUSH_AT && !self.framed.is_clogged()) {
                    // End a batch after about one read's worth, so that back-pressure can take effect.
                    self.end_batch()?;
                    handled = 0;
                }
            }
        }
        self.end_batch()
    }
}

/// Advice for the log about a declare that differs in a changeable argument. The error's text cannot carry it, since
/// clients parse that text.
fn hint(error: &ProtocolError) -> Option<&'static str> {
    let (argument, _) = error.explanation.strip_prefix("inequivalent arg '")?.split_once('\'')?;
    ((error.class_id, error.method_id) == QueueDeclare::IDS && Setting::is_changeable(argument))
        .then_some("`warren queues set_arguments` changes the queue and keeps its messages")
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
        let mut backlog = 0;
        busy.keep_event(delivery(1, MAX_BACKLOG_BYTES - 1), &mut backlog);
        busy.keep_event(delivery(2, 2), &mut backlog);
        busy.keep_event(delivery(1, 1), &mut backlog);
        assert_eq!((busy.events.len(), backlog), (2, MAX_BACKLOG_BYTES + 1));
        assert!(busy.missed.contains(&GroupId(1)) && !busy.missed.contains(&GroupId(2)));
        // There is room again, but not for what is behind the gap.
        backlog = 0;
        busy.keep_event(delivery(1, 1), &mut backlog);
        busy.keep_event(delivery(2, 1), &mut backlog);
        assert_eq!((busy.events.len(), backlog), (3, 1));
    }

    #[test]
    fn a_frame_that_waits_does_not_hold_what_was_read_with_it() {
        let mut busy = Busy::default();
        let mut backlog = 0;
        let read = Bytes::from(vec![7; 1000]);
        busy.keep_frame(Frame { kind: FrameKind::Body, channel: 1, payload: read.slice(..10) }, &mut backlog);
        assert!(read.is_unique());
        assert_eq!((&busy.frames[0].payload[..], backlog), (&[7; 10][..], size_of::<Frame>() + 10));
    }
}
