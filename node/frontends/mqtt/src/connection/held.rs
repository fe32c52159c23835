//! What a connection does with its input while publishes are held.
//!
//! An MQTT client hangs up unless its pings are answered, and they arrive behind its publishes. So the connection reads
//! ahead. It begins at the next tick, which spares nearly all of a busy publisher's short waits the search.

use warren_broker::HoldReason;
use warren_proto::egress::FrameSink;
use warren_proto::mqtt::{Frame, Packet, kind, write};

use super::Connection;
use crate::fault::End;
use crate::read_ahead::packet_len;

/// The input up to which a connection reads behind a held publish.
pub const READ_AHEAD: usize = 64 << 10;

impl Connection {
    /// Whether the next packet is a complete PUBLISH for which the node lacks current routes.
    #[inline]
    pub(super) fn awaits_routes(&self) -> bool {
        self.gate.is_behind() && self.is_at_publish() && packet_len(&self.transport.input).is_some()
    }

    pub(super) fn is_at_publish(&self) -> bool {
        matches!(self.transport.input.first(), Some(kind::PUBLISH..kind::PUBACK))
    }

    /// Whether there is room for more input behind the held packets, and for the replies to it.
    pub(super) fn may_read_ahead(&self) -> bool {
        self.input.reads_ahead() && self.transport.may_read_ahead(READ_AHEAD) && !self.is_output_full()
    }

    /// Starts to read ahead if publishes are held, and notices a client that has left while they wait for routes.
    pub(super) fn tick_held(&mut self) -> Result<(), End> {
        if matches!(self.gate.reason(), None | Some(HoldReason::Client | HoldReason::Intake)) {
            return Ok(());
        }
        // A long incomplete packet must stay charged to the intake as such, and has nothing behind it yet.
        if self.input.is_waiting() || self.transport.may_read_ahead(READ_AHEAD) {
            self.input.start_reading_ahead();
            self.handle_passing(self.transport.input.len())?;
        }
        if self.awaits_routes() {
            self.check_hangup()?;
        }
        Ok(())
    }

    pub(super) fn read_ahead(&mut self) -> Result<(), End> {
        let known = self.transport.input.len();
        let result = self.transport.try_read().map(drop);
        self.handle_passing(known)?;
        self.input.defer(result).map_err(End::Lost)
    }

    /// Releases the shared subscriptions of a client that has left, after applying its last acknowledgements.
    pub(super) fn check_hangup(&mut self) -> Result<(), End> {
        if self.consumed_shares().next().is_some() && self.transport.has_hung_up() {
            let known = self.transport.input.len();
            let is_complete = self.transport.read_rest();
            self.handle_passing(known)?;
            self.release_shares(!is_complete);
        }
        Ok(())
    }

    /// Handles the packets that need not wait. All but the first `known` bytes of the input have just been read.
    fn handle_passing(&mut self, known: usize) -> Result<(), End> {
        self.input.note_read_ahead(self.transport.input.len() - known);
        let mut passing = self.input.take_passing(&mut self.transport.input);
        while let Some(frame) = Frame::split(&mut passing, self.mqtt.settings.max_packet_size)? {
            match self.mqtt.settings.packet_limits.read(&frame, self.version)? {
                Packet::Ack { kind, packet_id, reason } => {
                    self.acknowledged(kind, packet_id, reason)?;
                }
                Packet::Pingreq => write::frame(self.transport.output.buffer(), kind::PINGRESP, &[]),
                _ => debug_assert!(false, "only pings and acknowledgements pass"),
            }
        }
        Ok(())
    }

    /// Arms the gate when the next packet is one that was read ahead. Arming it at each of those reads would let pings
    /// hold a publish for ever on a node that is always a little behind.
    #[inline]
    pub(super) fn arm_for_read_ahead(&mut self) {
        if self.input.begin_packet(&self.transport.input) {
            self.gate.arm();
        }
    }
}
