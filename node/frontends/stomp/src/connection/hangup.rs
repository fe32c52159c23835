//! Releases the consumers of a client that hangs up while a SEND is held.

use warren_broker::HoldReason;
use warren_proto::stomp::Decoder;

use super::Connection;

impl Connection {
    /// Whether the client has left during a wait that has no time limit. The other waits end the connection soon.
    pub(super) fn must_release_consumers(&self) -> bool {
        (matches!(self.gate.reason(), Some(HoldReason::Metadata | HoldReason::Intake)) || self.gate.awaits_room())
            && self.socket.left_at().is_some()
            && !self.has_released
            && !self.is_committing
            && self.session.is_consuming()
    }

    /// Keeps only the deliveries that the frames behind the SEND may settle. Those frames are handled in their turn.
    pub(super) fn release_consumers(&mut self) {
        let is_complete = self.socket.check_open().is_err() || self.socket.transport.read_rest();
        let last_kept = if is_complete { self.last_settled_tag() } else { u64::MAX };
        self.session.release_consumers(last_kept);
        self.has_released = true;
        if is_complete && self.session.consumer_count() > 0 {
            self.gate.admit_rest();
        }
    }

    fn last_settled_tag(&self) -> u64 {
        let mut input = self.socket.transport.input.clone();
        let mut decoder = Decoder::default();
        std::iter::from_fn(|| decoder.decode(&mut input, self.stomp.settings.max_frame_size).ok().flatten())
            .filter(|frame| matches!(frame.command(), b"ACK" | b"NACK"))
            .filter_map(|frame| self.settled_tag(&frame.headers_in(self.state.version)))
            .chain(self.transactions.settled_tags())
            .max()
            .unwrap_or(0)
    }
}
