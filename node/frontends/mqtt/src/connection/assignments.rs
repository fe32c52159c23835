//! QoS 2 in shared subscriptions (section 4.8.2): once sent, a message belongs to one session.
//!
//! Before a member sends a message, one metadata command assigns it and saves the member's flow. The message stays in
//! the shared queue until PUBREC, so after a lost connection any member can get it again. That member *hands it over*
//! to the assigned session's own queue, or drops it if the session has ended.

use std::sync::Arc;

use twox_hash::XxHash64;
use warren_broker::metadata::in_line_of;
use warren_broker::session::confirms::Resolved;
use warren_broker::{Delivered, Settlement};
use warren_metastore::machine::Write;
use warren_metastore::records::MqttAssignment;
use warren_proto::egress::FrameSink;
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::{Ack, Publish, Qos, Reason, write};

use super::Connection;
use super::deliver::SendStatus;
use crate::flows::MAX_RESERVED;
use crate::service::Mqtt;
use crate::sessions::PER_COMMAND;
use crate::subscriptions::SessionQueue;

/// Recognises a QoS 2 message of the shared queue `queue`, by whichever way it reaches a session.
pub(super) fn shared_fingerprint(queue: &str, attributes: MqttAttributes) -> u64 {
    XxHash64::oneshot(attributes.origin.wrapping_add(attributes.sequence), queue.as_bytes())
}

impl Connection {
    /// Decides on a QoS 2 message from the shared queue `queue`, or handed over from it, and returns whether to send
    /// it. `None` if it is this client's to treat like any other: it is too large, or unassigned and gets a lower QoS.
    pub(super) fn deliver_assigned(
        &mut self,
        publish: &mut Publish<'_>,
        (queue, attributes): (&Arc<str>, MqttAttributes),
        delivery: &Delivered,
    ) -> Option<(SendStatus, bool)> {
        let fits = self.encoder.fits(publish);
        let MqttAttributes { origin, sequence, .. } = attributes;
        let fingerprint = shared_fingerprint(queue, attributes);
        if delivery.tag != **queue {
            return fits.then(|| self.continue_flow(publish, fingerprint, delivery));
        }

        let assignment = MqttAssignment::new(&self.caller.vhost, queue, origin, sequence);
        let tree = self.mqtt.broker.metadata().tree();
        let outcome = match assignment.member(&tree) {
            Some(member) if member != &*self.client_id => {
                self.flows.cancel_reservation(fingerprint);
                (self.hand_over(member, queue, delivery), false)
            }
            _ if !fits => return None,
            Some(_) => self.continue_flow(publish, fingerprint, delivery),
            None if publish.qos == Qos::Two => {
                return Some((self.request(delivery, Some((assignment, fingerprint))), false));
            }
            // A redelivered message may have an assignment that this node has not applied yet. Look at it again after
            // the next metadata write.
            None if delivery.redelivered => return Some((self.request(delivery, None), false)),
            None => return None,
        };

        if !matches!(outcome.0, SendStatus::Blocked) {
            self.assignments.hold(delivery.delivery_tag, assignment);
        }
        Some(outcome)
    }

    fn request(&mut self, delivery: &Delivered, wanted: Option<(MqttAssignment, u64)>) -> SendStatus {
        // Use at most a quarter of `MAX_RESERVED`. A lost connection suspends all its flows, and they must not push out
        // the suspended flows of the previous connection.
        let crowded = self.flows.in_flight() + self.assignments.requested() >= MAX_RESERVED / 4;
        if crowded || self.is_window_full() || self.assignments.requested() >= PER_COMMAND {
            return SendStatus::Blocked;
        }
        let (assignment, fingerprint) = wanted.unzip();
        let delivery = Delivered { redelivered: false, ..delivery.clone() };
        self.assignments.request(delivery, assignment);
        if let Some(abandoned) = fingerprint.and_then(|fingerprint| self.flows.reserve(fingerprint)) {
            write::ack(self.transport.output.buffer(), self.version, Ack::Pubrel, abandoned, Reason::SUCCESS);
        }
        SendStatus::InFlight
    }

    /// Returns the writes for the requested assignments, which must precede the write of the session's record. The
    /// deliveries that waited for them go back to the front of the backlog.
    pub(super) fn take_requests(&mut self) -> Vec<Write> {
        let Some(own) = self.record.stored().filter(|_| self.assignments.requested() > 0) else { return Vec::new() };
        // Make the writes conditional on the session's record being unchanged and connected. While this node was
        // unreachable, other nodes may have released the session, delivered these messages and deleted their
        // assignments.
        let stored = self.mqtt.record_of(&own.vhost, &own.client_id).ok().flatten();
        let connected = stored.filter(|stored| stored.disconnected_ms.is_none());
        let mut writes = vec![own.require_unchanged(connected.map(|stored| stored.mod_revision).unwrap_or_default())];
        for (delivery, assignment) in self.assignments.take_requests() {
            self.backlog.push_front(delivery);
            writes.extend(assignment.map(|assignment| assignment.assign(&self.client_id)));
        }
        writes
    }

    /// Sends a message that is assigned to this client. Without a flow that waits for it, the client has had it, or it
    /// belonged to an earlier session.
    fn continue_flow(
        &mut self,
        publish: &mut Publish<'_>,
        fingerprint: u64,
        delivery: &Delivered,
    ) -> (SendStatus, bool) {
        if self.is_window_full() {
            return (SendStatus::Blocked, false);
        }
        if let Some(resumed) = self.flows.resume(fingerprint, Some(delivery.delivery_tag)) {
            publish.packet_id = resumed.packet_id;
            publish.qos = resumed.qos;
            publish.dup = resumed.dup;
            return (SendStatus::InFlight, true);
        }

        // If the older delivery came from the shared queue too, that queue still has the message. So forget the older
        // delivery without settling its assignment.
        if delivery.tag != SessionQueue::Qos1.consumer_tag()
            && let Some(older) = self.flows.held(fingerprint)
            && !self.assignments.forget(older)
        {
            // Keep the copy that was handed over to the session's own queue, and drop this delivery. It may be a late
            // delivery of the very message from which that copy was made.
            return (self.drop_duplicate(), false);
        }
        (self.keep_newer_copy(fingerprint, delivery), false)
    }

    fn hand_over(&mut self, member: &str, queue: &Arc<str>, delivery: &Delivered) -> SendStatus {
        let target = self.mqtt.broker.metadata().queue_target(&self.caller.vhost, &SessionQueue::Qos1.name(member));
        let (Some(target), Ok(message)) =
            (target.filter(|target| target.durable), Message::parse(delivery.container.clone()))
        else {
            return SendStatus::Done;
        };
        self.assignments.hand_over(&mut self.session, delivery.delivery_tag, message, queue, &target);
        SendStatus::InFlight
    }

    /// Takes the outcomes of handovers out of `resolved`.
    pub(super) fn resolve_handovers(&mut self, resolved: &mut Resolved) {
        for tag in self.assignments.resolve_handovers(resolved) {
            self.settle(tag, Settlement::Ack);
        }
    }

    /// Continues handovers that were refused, and marks assignments as settled once their queues have applied that.
    pub(super) fn tick_assignments(&mut self) {
        let stuck = self.assignments.retry_handovers(&mut self.session);
        let applied = self.assignments.take_applied(&mut self.session);
        self.mqtt.mark_settled(&self.caller.vhost, applied);
        stuck.into_iter().for_each(|tag| self.settle(tag, Settlement::Requeue { failed: false }));
    }
}

impl Mqtt {
    /// Writes in the background. New assignments wait for the same metadata, so these cannot pile up.
    pub(super) fn mark_settled(self: &Arc<Self>, vhost: &Arc<str>, assignments: Vec<MqttAssignment>) {
        if assignments.is_empty() {
            return;
        }
        let mqtt = Arc::clone(self);
        let writes = MqttAssignment::settle(&self.broker.metadata().tree(), assignments);
        tokio::spawn(in_line_of(Some(Arc::clone(vhost)), async move { mqtt.tidy(writes).await }));
    }
}
