//! Dispatches the client's frames, and begins and ends sessions.

use bytes::Bytes;
use warren_proto::amqp10::{self, Begin, Frame, FrameKind, Performative, condition};

use super::End;
use super::running::Running;
use super::transport::take_frames;
use crate::fault::Fault;
use crate::session::Session;

impl Running {
    /// Handles every complete frame that has arrived.
    pub(super) async fn handle_frames(&mut self) -> Result<(), End> {
        self.note_activity();
        let (buffer, framing) = take_frames(&mut self.io.transport.input, self.cx.settings.max_frame_size);
        let mut rest = &buffer[..];
        while self.handle_until_begin(&mut rest, &buffer)? {
            // Waits for other nodes only if the user has a limit on channels.
            let admitted = Box::pin(self.cx.broker.admit_channel(&self.cx.caller.user.name)).await;
            admitted.map_err(|error| self.cx.fault(error))?;
        }
        Ok(framing?)
    }

    /// Returns true if it stopped after a `begin`.
    fn handle_until_begin(&mut self, rest: &mut &[u8], buffer: &Bytes) -> Result<bool, End> {
        let channel_max = self.cx.connection.info.channel_max;
        while let Some(Frame { channel, body }) = Frame::read(rest, FrameKind::Amqp, u32::MAX)? {
            if body.is_empty() {
                continue;
            }
            let (performative, payload) = Performative::decode(body)?;
            match &performative {
                Performative::Close(_) => return Err(End::Closed),
                Performative::Open(_) => return Err(Fault::new(condition::ILLEGAL_STATE, "open was sent twice").into()),
                _ if channel > channel_max => {
                    let text = format!("channel {channel} exceeds channel-max {channel_max}");
                    return Err(Fault::new(condition::FRAMING_ERROR, text).into());
                }
                Performative::Begin(begin) => {
                    self.begin_session(channel, begin)?;
                    return Ok(true);
                }
                Performative::End(_) => {
                    self.end_session(channel, None);
                    self.sessions.remove(&channel);
                }
                _ => self.with_session(channel, |session, io| session.frame(&performative, payload, buffer, io)),
            }
        }
        Ok(false)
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
            fault.log(self.cx.connection.info.peer, "session ended with an error");
        }
        session.end(&mut self.io);
        self.io.send(channel, &amqp10::End { error: fault.map(Fault::error) });
    }
}
