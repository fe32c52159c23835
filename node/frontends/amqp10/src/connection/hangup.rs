//! Releases the consumers of a client that hangs up while a transfer waits for routes or for room. No other wait
//! outlasts a hangup.

use rustc_hash::FxHashMap;
use warren_proto::amqp10::{Frame, FrameKind, Performative, Role};

use super::running::Running;
use super::transport::take_frames;

impl Running {
    /// Keeps only the deliveries that the frames behind the transfer may settle. Those frames are handled in their turn.
    pub(super) fn check_hangup(&mut self) {
        if self.has_released
            || !self.awaits_routes()
            || !self.sessions.values().flatten().any(|session| session.is_consuming())
            || !self.io.transport.has_hung_up()
        {
            return;
        }
        let Some(unhandled) = &mut self.unhandled else { return };
        self.has_released = true;

        // The rest of the input joins the frames that wait. It may need newer routes than they do.
        let is_complete = self.io.transport.read_rest();
        if unhandled.framing.is_ok() {
            let (rest, framing) = take_frames(&mut self.io.transport.input, self.cx.settings.max_frame_size);
            unhandled.buffer = [&unhandled.buffer[..], &rest[..]].concat().into();
            unhandled.framing = framing;
            self.gate.arm();
        }

        let mut settled = FxHashMap::default();
        let mut rest = &unhandled.buffer[..];
        while let Ok(Some(Frame { channel, body })) = Frame::read(&mut rest, FrameKind::Amqp, u32::MAX) {
            if let Ok((Performative::Disposition(disposition), _)) = Performative::decode(body)
                && matches!(disposition.role, Role::Receiver)
                && let Some(Some(session)) = self.sessions.get_mut(&channel)
            {
                let last = settled.entry(channel).or_default();
                *last = session.last_settled_tag(&disposition).max(*last);
            }
        }

        let mut all_released = true;
        for (channel, session) in &mut self.sessions {
            let Some(session) = session else { continue };
            let last_kept = if is_complete { settled.get(channel).copied().unwrap_or(0) } else { u64::MAX };
            all_released &= session.release_consumers(last_kept);
        }
        if is_complete && !all_released {
            self.gate.admit_rest();
        }
    }
}
