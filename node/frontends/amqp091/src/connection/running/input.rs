//! Takes frames from the socket, and holds them back under back-pressure and alarms.

use warren_broker::alarms::Resource;
use warren_connection::Blocking;
use warren_proto::amqp091::{BasicPublish, ConnectionClose, ConnectionUnblocked, Frame, FrameKind, Frames, TxCommit};

use super::{End, FLUSH_AT, Running, method_of};
use crate::connection::blocked;

impl Running {
    /// Handles what was read, unless earlier frames are still held.
    pub(super) fn received(&mut self) -> Result<(), End> {
        if self.has_held_frames() {
            return Ok(());
        }
        self.refresh_blockers();
        while !self.has_held_frames()
            && let Some(bytes) = self.framed.take_frames()
        {
            self.gate.arm();
            self.held.begin_buffer(bytes.len());
            let frames = self.framed.limits().frames(bytes);
            self.frames(frames)?;
        }
        Ok(())
    }

    /// Goes on with frames that came late or were held, if nothing holds them any more.
    pub(super) fn resume(&mut self) -> Result<(), End> {
        self.poll_parked()?;
        if !self.has_held_frames() {
            return Ok(());
        }

        // Keep the frames in order: first those that waited for a busy or parked channel (`late`), then those held back
        // by back-pressure (`held`), then the socket's buffer.
        self.refresh_blockers();
        self.handle_late()?;
        self.resume_held()
    }

    /// Goes on with the held frames, in the batch that is open.
    pub(super) fn resume_held(&mut self) -> Result<(), End> {
        if self.backlog.has_late() {
            return Ok(());
        }

        if self.held.is_empty() {
            self.received()?;
        }
        while let Some((first, rest)) = self.held.take() {
            if self.must_hold(&first) {
                self.keep(first, rest);
                return Ok(());
            }
            self.frame(first)?;
            self.frames(rest)?;
            if self.held.is_empty() {
                self.received()?;
            }
        }
        Ok(())
    }

    /// Whether any frame might have to be held, or to wait behind a method of its channel.
    pub(super) fn may_hold(&self) -> bool {
        self.framed.is_full()
            || self.framed.transport.must_yield()
            || self.back_pressure.is_holding()
            || self.gate.is_behind()
            || self.gate.checks_routes()
            || self.has_unfinished_methods()
    }

    pub(super) fn must_hold(&mut self, frame: &Frame) -> bool {
        self.framed.is_full()
            || self.framed.transport.must_yield()
            || (self.back_pressure.is_holding() && self.is_held_part(frame))
            || (self.gate.is_behind() && is_publish(frame))
            || (self.has_unfinished_methods() && self.must_wait(frame))
            || (self.deferred_close.is_some() && method_of(frame) == Some(TxCommit::IDS))
            || (frame.kind == FrameKind::Header && !self.admits(frame))
    }

    /// Whether a frame has to wait while publishes are held. A message that has begun may finish, since that frees its
    /// memory, but not during a disk alarm: the alarm leaves no space for unfinished messages.
    fn is_held_part(&self, frame: &Frame) -> bool {
        is_publish(frame)
            || (frame.kind == FrameKind::Body && self.back_pressure.blockers().alarms.contains(Resource::Disk))
    }

    /// Whether the node has room for the publish that a content header continues. If not, the body stays in the input.
    fn admits(&mut self, header: &Frame) -> bool {
        if self.gate.checks_routes()
            && !self.gate.awaits_room()
            && let Some(channel) = self.channels.get_mut(header.channel)
            && let Some(route) = channel.route_of_header(header)
        {
            self.gate.admit(&route);
        }
        !self.gate.awaits_room()
    }

    /// Holds a frame back, and all that were read behind it.
    fn keep(&mut self, first: Frame, rest: Frames) {
        if first.channel == 0 && method_of(&first) == Some(ConnectionClose::IDS) {
            self.context.departure.announce();
        }
        self.block_if_alarmed(&first);
        self.held.hold(first, rest);
    }

    /// Blocks the connection if the held frame is a publish during an alarm or at the quota.
    pub(super) fn block_if_alarmed(&mut self, held: &Frame) {
        if self.is_held_part(held) && self.back_pressure.block() {
            self.framed.pause(true);
            if self.blocked_notify {
                let notice = blocked::notice(self.back_pressure.blockers(), &self.context.caller.vhost);
                self.framed.send(0, &notice.into());
            }
        }
    }

    /// Asks the gate, and unblocks the connection once it is open.
    fn refresh_blockers(&mut self) {
        if self.back_pressure.set_blockers(self.gate.blockers()) {
            self.framed.pause(false);
            if self.blocked_notify {
                self.framed.send(0, &ConnectionUnblocked::default().into());
            }
        }
    }

    /// Handles frames as one batch, up to the first that must be held.
    fn frames(&mut self, mut frames: Frames) -> Result<(), End> {
        loop {
            // Publishes produce no output before their batch ends, so this loop need not check whether to flush.
            while self.whole_publish(&mut frames)? {}

            let Some(frame) = frames.next() else { break };
            let frame = match frame {
                Ok(frame) => frame,
                Err(error) => {
                    // The frames before the broken one still take effect.
                    self.end_batch()?;
                    return Err(error.into());
                }
            };

            if self.must_hold(&frame) {
                self.keep(frame, frames);
                // Leave the batch open across a yield. Ending a batch sends a request to each queue, and a wider
                // fan-out also yields more often, so the work would grow with the square of the number of queues.
                if self.framed.transport.must_yield() {
                    return Ok(());
                }
                break;
            }
            self.frame(frame)?;
            if self.framed.transport.output.len() >= FLUSH_AT && !self.framed.is_clogged() {
                self.framed.try_flush()?;
            }
        }
        self.end_batch()?;
        Ok(())
    }

    /// Whether frames have been taken from the input and cannot be handled yet.
    pub(super) fn has_held_frames(&self) -> bool {
        !self.held.is_empty() || self.backlog.has_late()
    }

    /// Alarms and quotas concern the connection once they have stopped one of its publishes.
    pub(super) fn blocking(&self) -> Blocking {
        if self.back_pressure.is_blocked() { Blocking::All } else { Blocking::Exempt }
    }
}

fn is_publish(frame: &Frame) -> bool {
    method_of(frame) == Some(BasicPublish::IDS)
}
