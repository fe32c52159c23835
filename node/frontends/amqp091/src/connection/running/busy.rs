//! Busy channels: those that are closing, or that run a method which waits for the metadata or for a queue.
//!
//! An operation has the channel to itself, while the connection goes on with the others. What comes for the channel
//! meanwhile waits in its slot: frames of the client and events of its queues, each in their order.

use std::sync::Arc;

use tokio::sync::oneshot;
use tracing::warn;
use warren_broker::policy::settings::Setting;
use warren_connection::log_client;
use warren_proto::amqp091::{
    ChannelClose, ChannelCloseOk, ConnectionClose, ConnectionCloseOk, Frame, FrameSink, Method, ProtocolError,
    QueueDeclare, TxCommit,
};

use super::state::{Busy, Completion, Done, Late, Slot};
use super::{End, FLUSH_AT, Running, method_of};
use crate::channel::{MethodReply, TEARDOWN_TIMEOUT};

/// Bytes of late frames that are handled as one batch.
const BATCH: usize = 256 << 10;

impl Running {
    /// Whether a frame, and thus all input behind it, has to wait for busy or parked channels.
    pub(super) fn must_wait(&self, frame: &Frame) -> bool {
        let awaits_backend = |number| self.channels.slot(number).is_some_and(Slot::awaits_backend);
        match frame.channel {
            number if self.operations.updates_secret() || awaits_backend(number) => true,
            // `connection.close` waits until all earlier methods have taken effect.
            0 if method_of(frame) == Some(ConnectionClose::IDS) => true,
            // The answer to the server's close waits only if frames, which may be publishes, wait for those methods.
            0 => method_of(frame) == Some(ConnectionCloseOk::IDS) && self.backlog.frame_bytes() > 0,
            number => {
                self.backlog.is_full(self.framed.transport.is_short_of_buffers())
                    && (self.backlog.is_parked(number) || matches!(self.channels.slot(number), Some(Slot::Busy(_))))
            }
        }
    }

    /// Starts a slow method, which makes its channel busy.
    pub(super) fn begin(&mut self, number: u16, method: Method) -> Result<(), End> {
        // Send the batch's requests and confirms now, so that they do not wait for the slow method.
        self.end_batch()?;

        let (abort, aborted) = oneshot::channel();
        let lent = self.channels.lend(number, |channel| self.backlog.begin_method(abort, channel.undecided_bytes()));
        let Some(mut channel) = lent else { return Ok(()) };
        // This channel's publishes now wait in its slot, so its back-pressure need not hold up the other channels.
        self.back_pressure.set_channel(number, false);

        let context = Arc::clone(&self.context);
        self.operations.start(async move {
            let reply = tokio::select! {
                biased;
                reply = channel.run_slow_method(method, &context) => reply,
                _ = aborted => Ok(MethodReply::Silence),
            };
            Done { number, outcome: Completion::Method { channel, reply } }
        });
        Ok(())
    }

    /// Closes a channel. The client gets `channel.close-ok`, or the error, only after the session has ended.
    pub(super) fn close_channel(&mut self, number: u16, error: Option<ProtocolError>) -> Result<(), End> {
        self.end_batch()?;

        let Some(channel) = self.channels.begin_close(number, error.is_some()) else { return Ok(()) };
        self.backlog.unpark(number);
        self.registration.connection().close_channel(number);
        self.back_pressure.set_channel(number, false);

        let ended = tokio::time::timeout(TEARDOWN_TIMEOUT, channel.close());
        self.operations.start(async move {
            let in_time = ended.await.is_ok();
            Done { number, outcome: Completion::Ended { error, in_time } }
        });
        Ok(())
    }

    /// Handles a finished operation. The events that waited for its channel follow at once, and the frames with the
    /// next [`resume`](Self::resume).
    pub(super) fn done(&mut self, Done { number, outcome }: Done) -> Result<(), End> {
        if let Completion::Secret(updated) = outcome {
            return self.secret_updated(updated);
        }

        let Some(mut busy) = self.channels.take_busy(number) else { return Ok(()) };
        match outcome {
            Completion::Secret(_) => {}
            Completion::Method { channel, reply } => {
                self.channels.give_back(number, channel);
                self.ticker.note_activity();
                self.batch.append(number);
                match reply {
                    Ok(reply) => self.reply(number, reply),
                    Err(error) => {
                        // Confirms that arrived meanwhile must reach the client before the channel closes.
                        self.catch_up(number, &mut busy);
                        self.fault(number, error)?;
                    }
                }
                if busy.needs_recheck() {
                    self.revoke(number)?;
                }
                self.catch_up(number, &mut busy);
                self.end_faulty()?;
            }
            Completion::Ended { error, in_time } => {
                if !in_time {
                    let peer = self.registration.connection().info.peer;
                    warn!(%peer, channel = number, "timed out telling a queue that a channel has closed");
                }
                self.closed(number, error);
            }
        }

        self.backlog.end_busy(number, *busy);
        Ok(())
    }

    fn reply(&mut self, number: u16, reply: MethodReply) {
        let egress = &mut self.framed.transport.output;
        match reply {
            MethodReply::Silence => {}
            MethodReply::Method(method) => method.write_frame(number, egress.buffer()),
            MethodReply::Message(delivered, ready) => {
                if let Some(channel) = self.channels.get(number)
                    && let Err(error) = channel.write_got(&delivered, ready, &self.context, egress)
                {
                    self.batch.fail(number, error);
                }
            }
        }
    }

    /// Hands a channel the events that arrived while it was busy.
    fn catch_up(&mut self, number: u16, busy: &mut Busy) {
        let mut channel = self.channels.get_mut(number);
        for to in self.backlog.take_events(busy) {
            if let Some(channel) = &mut channel
                && let Err(error) =
                    self.framed.write_deliveries(|out| channel.event(to, &self.context, out, self.batch.outputs()))
            {
                self.batch.fail(number, error);
            }
        }

        if let Some(channel) = channel {
            busy.report_to(channel);
        }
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
        self.channels.await_close_ok(number);
    }

    /// Handles the frames that arrived for channels while they were busy, up to the first frame that must be held.
    pub(super) fn handle_late(&mut self) -> Result<(), End> {
        let mut handled = 0;
        while let Some(Late { number, mut frames }) = self.backlog.take_late() {
            loop {
                // One of these frames may have made the channel busy or parked again. The rest then waits once more.
                if let Some(Slot::Busy(busy)) = self.channels.slot_mut(number) {
                    busy.keep_late(frames);
                    break;
                }
                if self.backlog.is_parked(number) {
                    self.backlog.park_late(Late { number, frames });
                    break;
                }

                let Some(frame) = frames.pop_front() else { break };
                if self.must_hold(&frame) {
                    self.block_if_alarmed(&frame);
                    frames.push_front(frame);
                    self.backlog.hold_late(Late { number, frames });
                    return self.end_batch();
                }

                handled += self.backlog.release_frame(&frame);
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
