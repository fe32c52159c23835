//! Sends messages to the client and settles them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use twox_hash::XxHash64;
use warren_broker::clock::now_ms;
use warren_broker::dead_letter::Treatment;
use warren_broker::defect::Defect;
use warren_broker::{Delivered, Settlement};
use warren_proto::egress::FrameSink;
use warren_proto::message::{Content, Message};
use warren_proto::mqtt::{Ack, Publish, Qos, Reason, Violation, write};
use warren_queues::quorum::DeadReason;

use super::Connection;
use super::assignments::shared_fingerprint;
use crate::encoder::{Template, Unsendable};
use crate::filter::Keys;
use crate::flows::Identity;
use crate::stats::MqttStats;
use crate::subscriptions::{SessionQueue, Subscription};

/// Bytes of unsent output at which deliveries pause.
const HIGH_WATER: usize = 256 << 10;
/// Bytes of a payload that go into the fingerprint of a QoS 1 message. A collision only swaps two packet identifiers.
const FINGERPRINTED_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Own(SessionQueue),
    /// An index into the session's shared subscriptions.
    Shared(usize),
}

/// The template of the last delivery. The next often has the same head.
pub struct Prepared {
    source: Source,
    /// `None` if the template fits no other message.
    head: Option<Box<[u8]>>,
    template: Template,
    expires_at_ms: Option<u64>,
    /// For a message that was published with QoS 2, the queue of the shared subscription that it belongs to.
    share: Option<Arc<str>>,
}

pub enum SendStatus {
    /// The window is full.
    Blocked,
    /// It is settled later, normally by the client's acknowledgement.
    InFlight,
    Done,
}

impl Connection {
    /// Whether the output can take another delivery.
    pub(super) fn has_room(&self) -> bool {
        self.transport.output.len() < HIGH_WATER && !self.transport.is_muted()
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.flows.in_flight() + self.assignments.requested() >= usize::from(self.window)
    }

    /// Sends what waits, retained messages first, as far as the window and the output allow.
    pub(super) fn deliver(&mut self) {
        if self.suspensions.holds_deliveries() {
            return;
        }
        self.replay_retained();
        if self.replay.is_pending() {
            return;
        }
        self.resend_expired();
        while self.has_room() && self.deliver_next() {
            self.resend_expired();
        }
        self.deliver_mail();
    }

    /// Resumes the QoS 2 flows whose messages have expired since they were sent. Each becomes due once the flows
    /// before it are resumed or abandoned.
    fn resend_expired(&mut self) {
        while let Some((packet_id, fingerprint, container)) = self.flows.expired_copy(now_ms)
            && !self.is_window_full()
        {
            if self.resend(packet_id, fingerprint, container).is_some() {
                self.flows.resume(fingerprint, None);
            } else {
                self.flows.drop_copy(packet_id);
            }
        }
    }

    /// `None` if this connection cannot take the message.
    fn resend(&mut self, packet_id: u16, fingerprint: u64, container: Bytes) -> Option<()> {
        let message = Message::parse(container).ok()?.into_amqp091();
        let by_subscription = self.is_permitted_by_subscription(&message, SessionQueue::Qos1);
        if by_subscription.or_else(|| self.may_read_topic(message.routing_key())) != Some(true) {
            return None;
        }
        let share = self
            .record
            .shares()
            .iter()
            .find(|share| shared_fingerprint(&share.queue, message.mqtt_attributes()) == fingerprint);
        let share = share.map(|share| Subscription::of_share(share, self.mqtt.settings.translation));
        let own = self.permitted_routing(Keys::of(&message), SessionQueue::Qos1);
        let routing = own.filter(|_| share.is_none()).chain(&share);

        let template =
            Template::with_expiry(&message, Some(0), routing, Qos::Two, self.version, &self.mqtt.settings).ok()?;
        let publish = Publish { packet_id, qos: Qos::Two, dup: true, ..template.publish(message.body()) };
        self.encoder.fits(&publish).then(|| self.encoder.write(&publish, message.body(), &mut self.transport.output))
    }

    /// False if the backlog is empty, or has to wait for the window.
    pub(super) fn deliver_next(&mut self) -> bool {
        let Some(delivery) = self.backlog.pop_front() else { return false };
        let taken = self.deliver_queued(&delivery);
        if !taken {
            self.backlog.push_front(delivery);
        }
        taken
    }

    fn deliver_mail(&mut self) {
        let mut count = 0;
        while self.has_room()
            && let Some(batch) = self.queues.mailbox().and_then(|mailbox| mailbox.pop())
        {
            if let Some(queue) = self.queues.get(SessionQueue::Qos0) {
                self.session.trace_deliveries(queue, batch.iter());
            }
            for container in batch.iter() {
                count += u64::from(self.send(Source::Own(SessionQueue::Qos0), container, batch.buffer(), None).is_ok());
            }
        }
        self.queues.count_mail(count);
    }

    /// False if it has to wait for the window.
    fn deliver_queued(&mut self, delivery: &Delivered) -> bool {
        let own = SessionQueue::BOTH.into_iter().find(|queue| delivery.tag == queue.consumer_tag()).map(Source::Own);
        let source = own
            .or_else(|| self.record.shares().iter().position(|share| delivery.tag == share.queue).map(Source::Shared));
        let settlement =
            match source.map(|source| self.send(source, &delivery.container, &delivery.container, Some(delivery))) {
                Some(Ok(SendStatus::Blocked) | Err(Unsendable::Undecided)) => return false,
                Some(Ok(SendStatus::InFlight)) => return true,
                Some(Ok(SendStatus::Done) | Err(Unsendable::Unmatched | Unsendable::DotsDiffer)) => Settlement::Ack,
                Some(Err(Unsendable::Expired)) => {
                    if let Some((_, queue)) = self.session.consumed().find(|(tag, _)| **tag == delivery.tag) {
                        self.mqtt.broker.dead_letters().count(queue.kind, DeadReason::Expired, Treatment::Disabled, 1);
                    }
                    self.count_drop(delivery, DeadReason::Expired.name());
                    Settlement::Ack
                }
                Some(Err(Unsendable::TooLarge(size))) if own.is_none() => {
                    self.hold_oversized(delivery, size);
                    return true;
                }
                Some(Err(Unsendable::TooLarge(_) | Unsendable::Unfit | Unsendable::Forbidden)) => {
                    Settlement::Discard { failed: true }
                }
                // The client has left that shared subscription.
                None => Settlement::Requeue { failed: false },
            };
        self.settle(delivery.delivery_tag, settlement);
        true
    }

    /// `container` is a slice of `buffer`.
    #[inline]
    fn send(
        &mut self,
        source: Source,
        container: &[u8],
        buffer: &Bytes,
        delivery: Option<&Delivered>,
    ) -> Result<SendStatus, Unsendable> {
        let body;
        let last = self.last_delivery.take().filter(|last| last.source == source);
        let (payload, prepared, buffer) =
            match last.and_then(|last| Some((container.strip_prefix(last.head.as_deref()?)?, last))) {
                Some((payload, last)) => (payload, last, buffer),
                None => {
                    let prepared;
                    (prepared, body) = self.prepare_delivery(source, buffer.slice_ref(container))?;
                    (&body[..], prepared, &body)
                }
            };

        let mut publish = prepared.template.publish(payload);
        let copy_expiry = self.copy_expiry(&prepared);
        let assigned = prepared.share.as_ref().zip(delivery).and_then(|(queue, delivery)| {
            if copy_expiry.is_some() && self.flows.is_copy_window_full(container.len()) {
                return Some((SendStatus::Blocked, false));
            }
            self.deliver_assigned(&mut publish, (queue, prepared.template.attributes), delivery)
        });
        if assigned.is_none() && !self.encoder.fits(&publish) {
            return Err(Unsendable::TooLarge(write::publish_size(self.version, &publish)));
        }

        let (outcome, wanted) = assigned.unwrap_or_else(|| match (publish.qos, delivery) {
            (_, None) => (SendStatus::Done, true),
            (Qos::Zero, Some(delivery)) => (
                SendStatus::Done,
                !delivery.redelivered || self.admit_repeat(delivery, source, prepared.template.attributes.qos),
            ),
            _ if self.is_window_full() => (SendStatus::Blocked, false),
            (_, Some(delivery)) => self.begin_delivery(&mut publish, &prepared, delivery),
        });
        if wanted {
            if let Some(expires_at_ms) = copy_expiry
                && publish.qos == Qos::Two
            {
                self.flows.keep_copy(publish.packet_id, expires_at_ms, container);
            }
            if source == Source::Own(SessionQueue::Qos1) && !prepared.template.attributes.replayed {
                self.replay.sent_live(publish.topic, publish.payload);
            }
            self.encoder.write(&publish, buffer, &mut self.transport.output);
        }

        self.last_delivery = Some(prepared);
        Ok(outcome)
    }

    /// Whether to send a redelivered message with QoS 0. It may never have been sent, so it is dropped only if the QoS
    /// of its publisher rules out a duplicate (section 3.8.4).
    fn admit_repeat(&self, delivery: &Delivered, source: Source, published: Qos) -> bool {
        let admitted = match published {
            Qos::Zero => false,
            Qos::One => true,
            // In a shared subscription, another member may have requeued the message without sending it.
            Qos::Two => matches!(source, Source::Shared(_)),
        };
        if !admitted {
            self.mqtt.broker.stats().totals::<MqttStats>().dropped_redeliveries.fetch_add(1, Relaxed);
            self.count_drop(delivery, "qos0_redelivery");
        }
        admitted
    }

    /// Counts a delivery that is acknowledged without being sent as a drop of its queue.
    fn count_drop(&self, delivery: &Delivered, reason: &'static str) {
        if let Some((_, queue)) = self.session.consumed().find(|(tag, _)| **tag == delivery.tag) {
            self.mqtt.broker.sessions().queue_drops().add(queue.group, reason, 1);
        }
    }

    /// When a message expires, if the session has to keep a copy of it from its PUBLISH until its PUBREC.
    #[inline]
    fn copy_expiry(&self, prepared: &Prepared) -> Option<u64> {
        let broker = &self.mqtt.broker;
        prepared.expires_at_ms.filter(|_| {
            prepared.template.qos == Qos::Two
                && self.record.keeps_flows()
                && broker.sessions().budget().check_room("a copy of a message").is_ok()
        })
    }

    /// Also returns the payload.
    fn prepare_delivery(&mut self, source: Source, container: Bytes) -> Result<(Box<Prepared>, Bytes), Unsendable> {
        let message = Message::parse(container).map_err(|error| {
            tracing::error!(client_id = &*self.client_id, %error, "rejected an unreadable message");
            Unsendable::Unfit
        })?;
        let reusable = matches!(message.content(), Content::Amqp091(_)) && message.received_at_ms().is_none();
        let message = message.into_amqp091();
        if let Source::Own(queue) = source {
            self.admit_message(&message, queue)?;
        }

        let settings = &self.mqtt.settings;
        let of_share = |share| {
            let share = Subscription::of_share(share, settings.translation);
            let routes = share.filter.routes(Keys::of(&message));
            Template::new(&message, routes.then_some(&share).into_iter(), share.options.qos, self.version, settings)
        };
        let (template, share) = match (source, message.mqtt_share()) {
            (Source::Shared(at), _) => {
                (of_share(&self.record.shares()[at]), Some(self.record.shares()[at].queue.as_str()))
            }
            (Source::Own(_), Some(queue)) => match self.record.shares().iter().find(|share| share.queue == queue) {
                Some(share) => (of_share(share), Some(queue)),
                None => (Template::new(&message, std::iter::empty(), Qos::Two, self.version, settings), Some(queue)),
            },
            (Source::Own(queue), None) => {
                let routing = self.permitted_routing(Keys::of(&message), queue);
                (Template::new(&message, routing, queue.default_qos(), self.version, settings), None)
            }
        };
        // Neither client would notice otherwise: the publisher has its acknowledgement, and the subscriber gets nothing.
        if matches!(template, Err(Unsendable::DotsDiffer)) && self.mqtt.warnings.dots_differ.is_due() {
            tracing::warn!(
                client_id = &*self.client_id,
                topic = message.mqtt_topic(settings.translation),
                "MQTT topic and filter differ only in dots, so they do not match; separate levels with /"
            );
        }
        let template = template?;

        let share = share.filter(|_| template.attributes.qos == Qos::Two).map(Arc::from);
        let head = reusable.then(|| message.head()[..].into());
        Ok((
            Box::new(Prepared { source, head, template, expires_at_ms: message.expires_at_ms(), share }),
            message.body().clone(),
        ))
    }

    /// Gives a delivery its packet identifier. Also returns whether to send it.
    fn begin_delivery(
        &mut self,
        publish: &mut Publish<'_>,
        prepared: &Prepared,
        delivery: &Delivered,
    ) -> (SendStatus, bool) {
        let attributes = prepared.template.attributes;
        let tag = Some(delivery.delivery_tag);
        let own = matches!(prepared.source, Source::Own(_));
        let fingerprint = (own && self.record.is_stored()).then(|| {
            let seed = XxHash64::oneshot(attributes.origin.wrapping_add(attributes.sequence), publish.topic.as_bytes());
            XxHash64::oneshot(seed, &publish.payload[..publish.payload.len().min(FINGERPRINTED_BYTES)])
        });
        if let Some(resumed) = fingerprint.and_then(|fingerprint| self.flows.resume(fingerprint, tag)) {
            publish.packet_id = resumed.packet_id;
            publish.qos = resumed.qos;
            publish.dup = resumed.dup;
            return (SendStatus::InFlight, true);
        }
        if publish.qos == Qos::Two
            && let Some(fingerprint) = fingerprint.filter(|fingerprint| self.flows.held(*fingerprint).is_some())
            && !Defect::DropLastCopy.is_injected()
        {
            return (self.keep_newer_copy(fingerprint, delivery), false);
        }
        if own && !delivery.redelivered {
            // A queue sends its redeliveries before any new message. So the messages of the flows that are still
            // suspended will not come again, and those flows are abandoned.
            let out = self.transport.output.buffer();
            self.flows.abandon_suspended(now_ms, |packet_id| {
                write::ack(out, self.version, Ack::Pubrel, packet_id, Reason::SUCCESS)
            });
            self.resend_expired();
        }
        // Check the windows before `note_sent`, or a blocked message would count as a duplicate when it is retried.
        let awaits_copy =
            self.copy_expiry(prepared).is_some() && self.flows.is_copy_window_full(delivery.container.len());
        if awaits_copy || self.is_window_full() {
            return (SendStatus::Blocked, false);
        }

        if own && attributes.replayed && self.is_replay_outdated(publish) {
            return (self.drop_duplicate(), false);
        }
        let identity = Identity { origin: attributes.origin, sequence: attributes.sequence };
        if publish.qos == Qos::Two && self.flows.note_sent(identity, self.window) {
            return (self.drop_duplicate(), false);
        }
        publish.dup = own && delivery.redelivered && publish.qos == Qos::One;
        publish.packet_id = self.flows.begin(publish.qos, fingerprint, tag);
        (SendStatus::InFlight, true)
    }

    /// Takes another delivery of a QoS 2 message. Its queue may have taken the earlier one back, so until PUBREC this
    /// one can be the last copy.
    pub(super) fn keep_newer_copy(&mut self, fingerprint: u64, delivery: &Delivered) -> SendStatus {
        match self.flows.supersede(fingerprint, delivery.delivery_tag) {
            tag if tag == delivery.delivery_tag => self.drop_duplicate(),
            older => {
                self.settle(older, Settlement::Ack);
                SendStatus::InFlight
            }
        }
    }

    /// Only the session's owner knows what the client has had, so the acknowledgement waits for a commit.
    pub(super) fn drop_duplicate(&mut self) -> SendStatus {
        self.staged.set_needs_owner(self.record.is_stored() && !Defect::DropLastCopy.is_injected());
        SendStatus::Done
    }

    pub(super) fn acknowledged(&mut self, kind: Ack, packet_id: u16, reason: Reason) -> Result<(), Violation> {
        let known = if kind == Ack::Pubrel {
            self.flows.release(packet_id)
        } else {
            let flow = self.flows.acknowledge(kind, packet_id, reason)?;
            if let Some(Some(tag)) = flow {
                self.settle(
                    tag,
                    if reason.is_error() { Settlement::Discard { failed: true } } else { Settlement::Ack },
                );
            }
            flow.is_some()
        };
        let reply = match kind {
            Ack::Pubrel => Ack::Pubcomp,
            Ack::Pubrec if !reason.is_error() => Ack::Pubrel,
            Ack::Puback | Ack::Pubrec | Ack::Pubcomp => return Ok(()),
        };
        let reason = if known { Reason::SUCCESS } else { Reason::PACKET_IDENTIFIER_NOT_FOUND };
        write::ack(self.transport.output.buffer(), self.version, reply, packet_id, reason);
        Ok(())
    }
}
