//! Writes PUBACK and PUBREC for the publishes whose queues have replied.

use warren_proto::egress::FrameSink;
use warren_proto::mqtt::{Ack, Qos, Reason, Version, write};

use super::Connection;
use super::state::Finished;

impl Connection {
    pub(super) fn write_acks(&mut self) {
        if let Some(mut resolved) = self.session.take_confirms() {
            self.resolve_handovers(&mut resolved);
            self.acks.resolve_all(&resolved);
        }

        while let Some(Finished { packet_id, qos, outcome, rejected_by }) = self.acks.pop() {
            // MQTT 3 has no negative acknowledgement, so send no reply for a failed publish. The client then keeps the
            // message and resends it. An unauthorised publish is acknowledged all the same.
            let replies = self.version == Version::V5 || !outcome.is_error() || outcome == Reason::NOT_AUTHORIZED;
            match (qos, outcome.is_error()) {
                (Qos::Two, true) if replies => _ = self.flows.release(packet_id),
                (Qos::Two, true) => self.flows.reject(packet_id, &rejected_by),
                (Qos::Two, false) => self.flows.routed(packet_id),
                (Qos::Zero | Qos::One, _) => {}
            }
            if replies {
                let (kind, outcome) = match (qos, outcome) {
                    // Report success instead of "no matching subscribers". That code is optional, and clients written
                    // against Mosquitto never see it in a PUBREC.
                    (Qos::Two, Reason::NO_MATCHING_SUBSCRIBERS) => (Ack::Pubrec, Reason::SUCCESS),
                    (Qos::Two, _) => (Ack::Pubrec, outcome),
                    (Qos::Zero | Qos::One, _) => (Ack::Puback, outcome),
                };
                write::ack(self.transport.output.buffer(), self.version, kind, packet_id, outcome);
            } else {
                self.acks.leave_unanswered();
            }
        }
    }
}
