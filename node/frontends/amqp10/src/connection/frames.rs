//! Dispatches the client's frames, and begins and ends sessions.

use std::time::Duration;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_proto::amqp10::{self, Begin, Frame, FrameError, FrameKind, Performative, condition};

use super::End;
use super::running::Running;
use super::transport::take_frames;
use crate::fault::Fault;
use crate::session::Session;

/// How long a connection waits for its queues without looking whether the client is still there.
const HANGUP_DELAY: Duration = Duration::from_secs(2);

/// Frames that wait until a session has sent its publishes on, or the node has current routes and room for the
/// latest transfer. Nothing is read meanwhile.
pub struct Unhandled {
    pub buffer: Bytes,
    /// What is wrong with the input behind them.
    pub framing: Result<(), FrameError>,
    channel: u16,
    since: Instant,
}

impl Unhandled {
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }
}

/// Why the handling of frames stopped.
enum Stop {
    End,
    Begin,
    Saturated(u16),
    /// The session on this channel waits for the replies to its claims of deferred messages.
    Claims(u16),
    /// A transfer on this channel waits for the gate: the next one for current routes, or the latest one for room.
    Behind(u16),
    /// The latest transfer on this channel has yet to be authorised or admitted.
    Undecided(u16),
    /// The connection has had its thread for long enough.
    Yield,
}

impl Running {
    /// Handles the complete frames that have arrived, until a session can take no more publishes.
    pub(super) async fn handle_frames(&mut self) -> Result<(), End> {
        self.note_activity();
        // A transfer that was not admitted comes before the frames that wait.
        let mut undecided = self
            .unhandled
            .as_ref()
            .map(|unhandled| unhandled.channel)
            .filter(|channel| matches!(self.sessions.get(channel), Some(Some(session)) if session.has_undecided()));
        let (buffer, framing) = match self.unhandled.take() {
            Some(unhandled) => (unhandled.buffer, unhandled.framing),
            None => {
                self.gate.arm();
                let (buffer, framing) = take_frames(&mut self.io.transport.input, self.cx.settings.max_frame_size);
                self.io.transport.took(buffer.len());
                (buffer, framing)
            }
        };
        let mut rest = &buffer[..];
        loop {
            let mut stop = match undecided.take() {
                Some(channel) => Stop::Undecided(channel),
                None => self.handle_some(&mut rest, &buffer)?,
            };
            if let Stop::Undecided(channel) = stop {
                self.flush_quietly();
                Box::pin(self.decide(channel)).await;
                stop = match (self.gate.awaits_room(), self.is_saturated(channel)) {
                    (true, _) => Stop::Behind(channel),
                    (false, true) => Stop::Saturated(channel),
                    (false, false) => Stop::Yield,
                };
            }

            match stop {
                Stop::End => return Ok(framing?),
                Stop::Begin => {
                    // Waits for other nodes only if the user has a limit on channels.
                    let admitted = Box::pin(self.cx.broker.admit_channel(&self.cx.caller.user.name)).await;
                    admitted.map_err(|error| self.cx.fault(error))?;
                }
                Stop::Yield | Stop::Undecided(_) => self.io.transport.cooperate().await,
                Stop::Saturated(_) | Stop::Claims(_) if self.has_hung_up => {}
                Stop::Saturated(channel) | Stop::Claims(channel) | Stop::Behind(channel) => {
                    self.unhandled = Some(Box::new(Unhandled {
                        buffer: buffer.slice_ref(rest),
                        framing,
                        channel,
                        since: Instant::now(),
                    }));
                    return Ok(());
                }
            }
        }
    }

    /// Whether frames wait for a session that can take them now.
    pub(super) fn can_resume(&self) -> bool {
        self.unhandled.as_ref().is_some_and(|unhandled| !self.gate.is_behind() && !self.is_saturated(unhandled.channel))
    }

    /// Whether a transfer waits until the node has current routes, or room for it.
    pub(super) fn awaits_routes(&self) -> bool {
        self.unhandled.is_some() && self.gate.is_behind()
    }

    /// Whether frames have begun to wait a moment ago. A client that has published and left keeps its pace meanwhile.
    pub(super) fn has_just_paused(&self) -> bool {
        self.unhandled.as_ref().is_some_and(|unhandled| unhandled.since.elapsed() < HANGUP_DELAY)
    }

    fn is_saturated(&self, channel: u16) -> bool {
        matches!(self.sessions.get(&channel), Some(Some(session)) if session.is_saturated() || session.has_too_many_claims())
    }

    fn handle_some(&mut self, rest: &mut &[u8], buffer: &Bytes) -> Result<Stop, End> {
        let channel_max = self.cx.connection.info.channel_max;
        loop {
            let unread = *rest;
            let Some(Frame { channel, body }) = Frame::read(rest, FrameKind::Amqp, u32::MAX)? else { break };
            if body.is_empty() {
                continue;
            }
            self.io.transport.count_frame();
            let (performative, payload) = Performative::decode(body)?;
            match &performative {
                _ if self.is_too_late(&performative) => {}
                Performative::Close(_) => return Err(End::Closed),
                Performative::Open(_) => return Err(Fault::new(condition::ILLEGAL_STATE, "open was sent twice").into()),
                _ if channel > channel_max => {
                    let text = format!("channel {channel} exceeds channel-max {channel_max}");
                    return Err(Fault::new(condition::FRAMING_ERROR, text).into());
                }
                Performative::Begin(begin) => {
                    self.begin_session(channel, begin)?;
                    return Ok(Stop::Begin);
                }
                Performative::End(_) => {
                    self.end_session(channel, None);
                    self.sessions.remove(&channel);
                }
                Performative::Transfer(_) if self.gate.is_behind() => {
                    *rest = unread;
                    return Ok(Stop::Behind(channel));
                }
                _ => {
                    let mut stop = None;
                    self.with_session(channel, |session, io| {
                        let handled = session.frame(&performative, payload, buffer, io);
                        if session.has_undecided() {
                            stop = Some(Stop::Undecided(channel));
                        } else if matches!(performative, Performative::Transfer(_)) && session.is_saturated() {
                            stop = Some(Stop::Saturated(channel));
                        } else if session.is_held_by_claims(&performative) {
                            stop = Some(Stop::Claims(channel));
                        }
                        handled
                    });
                    if let Some(stop) = stop {
                        return Ok(stop);
                    }
                    if self.io.transport.must_yield() {
                        return Ok(Stop::Yield);
                    }
                }
            }
        }
        Ok(Stop::End)
    }

    fn begin_session(&mut self, channel: u16, begin: &Begin<'_>) -> Result<(), Fault> {
        if self.sessions.contains_key(&channel) {
            return Err(Fault::new(condition::ILLEGAL_STATE, format!("channel {channel} is in use")));
        }
        if let Some(limit) = self.cx.settings.channel_max_per_node
            && self.cx.broker.connections().channel_count() >= limit
        {
            return Err(Fault::new(
                condition::RESOURCE_LIMIT_EXCEEDED,
                format!("node channel limit ({limit}) is reached"),
            ));
        }
        let room = self.cx.broker.sessions().budget().check_room_beyond_allowance("a session", self.sessions.len());
        room.map_err(|error| Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, error))?;
        let session = Session::begin(&self.cx, channel, begin, self.alarm, &mut self.io);
        self.sessions.insert(channel, Some(Box::new(session)));
        if begin.remote_channel.is_some() {
            self.end_session(channel, Some(&Fault::invalid("remote-channel is set, but the broker began no session")));
        }
        Ok(())
    }

    /// Sends `end`, once. The channel ignores frames until the client's `end`.
    pub(super) fn end_session(&mut self, channel: u16, fault: Option<&Fault>) {
        let Some(session) = self.sessions.get_mut(&channel).and_then(Option::take) else { return };
        if let Some(fault) = fault {
            fault.log(&self.cx.connection.info, "session ended with an error");
        }
        session.end(&mut self.io);
        self.io.send(channel, &amqp10::End { error: fault.map(Fault::error) });
    }
}
