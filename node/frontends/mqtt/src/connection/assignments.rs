//! QoS 2 in shared subscriptions (section 4.8.2): once sent, a message belongs to one session.
//!
//! Before a member sends a message, one metadata command assigns it and saves the member's flow. The message stays in
//! the shared queue until PUBREC, so after a lost connection any member can get it again. That member *hands it over*
//! to the assigned session's own queue, or drops it if the session has ended.

use std::sync::Arc;

use twox_hash::XxHash64;
use warren_broker::metadata::in_line_of;
use warren_broker::session::Checkpoint;
use warren_broker::session::confirms::{Resolved, Token, UNREPORTED};
use warren_broker::{Delivered, Settlement};
use warren_metastore::machine::Write;
use warren_metastore::records::MqttAssignment;
use warren_proto::egress::FrameSink;
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::{Ack, Publish, Qos, Reason, write};

use super::deliver::SendStatus;
use super::{Connection, queued};
use crate::flows::MAX_RESERVED;
use crate::service::Mqtt;
use crate::sessions::PER_COMMAND;
use crate::subscriptions::SessionQueue;

/// A connection's unfinished work. The prefetch of its consumers bounds each list.
#[derive(Default)]
pub struct Assignments {
    /// Deliveries that wait for the next commit to assign them, or only to bring this node's metadata up to date.
    requested: Vec<(Delivered, Option<MqttAssignment>)>,
    /// Unsettled deliveries of assigned messages, by delivery tag.
    held: Vec<(u64, MqttAssignment)>,
    handovers: Vec<Handover>,
    /// Those whose deliveries were settled since the last tick.
    settled: Vec<MqttAssignment>,
    /// Those of earlier ticks, with the checkpoint that their queues have yet to pass.
    settling: Vec<(Checkpoint, Vec<MqttAssignment>)>,
}

struct Handover {
    delivery_tag: u64,
    /// The shared queue.
    queue: Arc<str>,
    message: Message,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    ToMember,
    /// The member's queue is full or down. At the next tick the message goes to the back of the shared queue, since at
    /// the front it would block the group.
    Refused,
    ToBack,
    /// The shared queue is full too. At the next tick the message is requeued.
    Stuck,
}

impl Assignments {
    /// Notes that a delivery is being settled.
    pub fn settle(&mut self, delivery_tag: u64, settlement: Settlement) {
        let ended = self.held.extract_if(.., |(tag, _)| *tag == delivery_tag).map(|(_, assignment)| assignment);
        self.settled.extend(ended.filter(|_| !matches!(settlement, Settlement::Requeue { .. })));
    }

    /// All that are settled once the session has closed.
    pub fn into_settled(self) -> Vec<MqttAssignment> {
        self.settling.into_iter().flat_map(|(_, settled)| settled).chain(self.settled).collect()
    }

    fn is_empty(&self) -> bool {
        self.requested.is_empty()
            && self.held.is_empty()
            && self.handovers.is_empty()
            && self.settled.is_empty()
            && self.settling.is_empty()
    }
}

/// Recognises a QoS 2 message of the shared queue `queue`, by whichever way it reaches a session.
pub(super) fn shared_fingerprint(queue: &str, attributes: MqttAttributes) -> u64 {
    XxHash64::oneshot(attributes.origin.wrapping_add(attributes.sequence), queue.as_bytes())
}

/// The token of a handover's publish. No publish of the client has one like it.
fn token(delivery_tag: u64) -> Token {
    UNREPORTED | delivery_tag
}

impl Connection {
    /// Deliveries that wait for the next commit. They have their places in the window.
    pub(super) fn requested(&self) -> usize {
        self.assignments.as_ref().map_or(0, |assignments| assignments.requested.len())
    }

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
            self.assignments.get_or_insert_default().held.push((delivery.delivery_tag, assignment));
        }
        Some(outcome)
    }

    fn request(&mut self, delivery: &Delivered, wanted: Option<(MqttAssignment, u64)>) -> SendStatus {
        // Use at most a quarter of `MAX_RESERVED`. A lost connection suspends all its flows, and they must not push out
        // the suspended flows of the previous connection.
        let crowded = self.flows.in_flight() + self.requested() >= MAX_RESERVED / 4;
        if crowded || self.is_window_full() || self.requested() >= PER_COMMAND {
            return SendStatus::Blocked;
        }
        let (assignment, fingerprint) = wanted.unzip();
        let delivery = Delivered { redelivered: false, ..delivery.clone() };
        self.assignments.get_or_insert_default().requested.push((delivery, assignment));
        if let Some(abandoned) = fingerprint.and_then(|fingerprint| self.flows.reserve(fingerprint)) {
            write::ack(self.transport.output.buffer(), self.version, Ack::Pubrel, abandoned, Reason::SUCCESS);
        }
        SendStatus::InFlight
    }

    /// Returns the writes for the requested assignments, which must precede the write of the session's record. The
    /// deliveries that waited for them go back to the front of the backlog.
    pub(super) fn take_requests(&mut self) -> Vec<Write> {
        let Some(own) = self.record.as_ref().filter(|_| self.requested() > 0) else { return Vec::new() };
        // Make the writes conditional on the session's record being unchanged and connected. While this node was
        // unreachable, other nodes may have released the session, delivered these messages and deleted their
        // assignments.
        let stored = self.mqtt.record_of(&own.vhost, &own.client_id).ok().flatten();
        let connected = stored.filter(|stored| stored.disconnected_ms.is_none());
        let mut writes = vec![own.require_unchanged(connected.map(|stored| stored.mod_revision).unwrap_or_default())];
        for (delivery, assignment) in self.assignments.iter_mut().flat_map(|own| own.requested.drain(..).rev()) {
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
        if delivery.tag != SessionQueue::Qos1.consumer_tag()
            && let Some(older) = self.flows.held(fingerprint)
        {
            let held = &mut self.assignments.get_or_insert_default().held;
            let Some(at) = held.iter().position(|(tag, _)| *tag == older) else {
                // Keep the copy that was handed over to the session's own queue, and drop this delivery. It may be a
                // late delivery of the very message from which that copy was made.
                return (self.drop_duplicate(), false);
            };
            // The shared queue still has the message, so its assignment is not settled.
            held.swap_remove(at);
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
        let delivery_tag = delivery.delivery_tag;
        let stage = Stage::ToMember;
        self.session.publish_as(token(delivery_tag), &target, queued(&message.with_mqtt_share(queue)));
        let handover = Handover { delivery_tag, queue: Arc::clone(queue), message, stage };
        self.assignments.get_or_insert_default().handovers.push(handover);
        SendStatus::InFlight
    }

    /// Takes the outcomes of handovers out of `resolved`.
    pub(super) fn resolve_handovers(&mut self, resolved: &mut Resolved) {
        let Some(assignments) = self.assignments.as_mut().filter(|own| !own.handovers.is_empty()) else { return };
        let mut done = Vec::new();
        assignments.handovers.retain_mut(|handover| {
            let token = token(handover.delivery_tag);
            if resolved.nacks.binary_search(&token).is_ok() {
                handover.stage = if handover.stage == Stage::ToMember { Stage::Refused } else { Stage::Stuck };
            }
            let confirmed = resolved.acks.binary_search(&token).is_ok();
            if confirmed && handover.stage == Stage::ToBack {
                // The message was put at the back of the shared queue, so acknowledging the old delivery must not
                // settle its assignment.
                assignments.held.retain(|(tag, _)| *tag != handover.delivery_tag);
            }
            done.extend(confirmed.then_some(handover.delivery_tag));
            !confirmed
        });
        done.into_iter().for_each(|tag| self.settle(tag, Settlement::Ack));
        resolved.acks.retain(|token| *token < UNREPORTED);
        resolved.nacks.retain(|token| *token < UNREPORTED);
        resolved.failures.retain(|failure| failure.token < UNREPORTED);
    }

    /// Continues handovers that were refused, and marks assignments as settled once their queues have applied that.
    pub(super) fn tick_assignments(&mut self) {
        let Some(mut assignments) = self.assignments.take() else { return };
        let mut stuck = Vec::new();
        assignments.handovers.retain_mut(|handover| {
            let shared = self.session.consumed().find(|(tag, _)| **tag == *handover.queue);
            match (handover.stage, shared.map(|(_, queue)| Arc::clone(queue))) {
                (Stage::ToMember | Stage::ToBack, _) => {}
                (Stage::Refused, Some(queue)) => {
                    self.session.publish_as(token(handover.delivery_tag), &queue, queued(&handover.message));
                    handover.stage = Stage::ToBack;
                }
                (Stage::Refused | Stage::Stuck, _) => {
                    stuck.push(handover.delivery_tag);
                    return false;
                }
            }
            true
        });
        if !assignments.settled.is_empty() {
            assignments.settling.push((self.session.checkpoint(), std::mem::take(&mut assignments.settled)));
        }
        let applied = assignments.settling.extract_if(.., |(checkpoint, _)| self.session.has_settled(checkpoint));
        self.mqtt.mark_settled(&self.caller.vhost, applied.flat_map(|(_, settled)| settled).collect());
        self.assignments = Some(assignments).filter(|assignments| !assignments.is_empty());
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
