//! Checks and routes a client's PUBLISH (section 3.3).

use bytes::Bytes;
use warren_broker::clock::now_ms;
use warren_broker::{Attributes, PublishOptions, QueuedMessage, Route};
use warren_connection::log_client;
use warren_proto::message::{Message, MqttAttributes, MqttEnvelope};
use warren_proto::mqtt::{Properties, Publish, Qos, Reason, Version, Violation, topic};

use super::{Connection, delayed};
use crate::fault::Fault;
use crate::filter::Keys;
use crate::flows::Arrival;
use crate::settings::Settings;
use crate::subscriptions::SessionQueue;

/// The head and route of the last publish. The next often differs only in its payload.
pub struct Prepared {
    topic: String,
    properties: Vec<u8>,
    attributes: MqttAttributes,
    message: Message,
    queue_attributes: Attributes,
    route: Route,
}

/// A publish whose flow has begun, and which waits for an authorisation backend or for room in a backlog.
pub struct Undecided(MqttAttributes);

fn queue_attributes(message: &Message) -> Attributes {
    Attributes { ttl_ms: message.expiration_ms(), ..Attributes::default() }
}

pub fn queued(message: &Message) -> QueuedMessage {
    QueuedMessage { head: message.head().clone(), body: message.body().clone(), attributes: queue_attributes(message) }
}

/// Checks a publish or a will against the settings. Only MQTT 5 clients are told of those for QoS and RETAIN.
pub fn check_limits(
    settings: &Settings,
    version: Version,
    topic: &str,
    qos: Qos,
    retain: bool,
) -> Result<(), Violation> {
    let untold = version != Version::V5;
    Violation { reason: Reason::QOS_NOT_SUPPORTED, text: "QoS 2 is disabled" }
        .unless(untold || qos <= settings.max_qos)?;
    Violation { reason: Reason::RETAIN_NOT_SUPPORTED, text: "retained messages are disabled" }
        .unless(untold || !retain || settings.retain)?;
    Violation::protocol("the topic has too many levels").unless(topic::depth(topic) <= settings.max_topic_slashes)
}

impl Connection {
    /// The payload of `publish` is a slice of `buffer`. If the publish is left undecided, wait, and call
    /// again with that result as `earlier`.
    #[inline]
    pub(super) fn publish(
        &mut self,
        publish: &Publish<'_>,
        buffer: &Bytes,
        earlier: Option<Undecided>,
    ) -> Result<Option<Undecided>, Fault> {
        self.input.note_publish();
        let aliased = self.aliases.resolve(publish, self.mqtt.settings.topic_alias_maximum)?;
        let (seconds, topic) = delayed::split(aliased.as_deref().unwrap_or(publish.topic), publish.retain)?;
        let retain_only = self.retain_only(publish, topic);
        let publish = &Publish { topic: retain_only.unwrap_or(topic), ..*publish };
        let attributes = match earlier {
            Some(Undecided(attributes)) => attributes,
            None => {
                let Some(attributes) = self.begin_flow(publish)? else { return Ok(None) };
                delayed::identify(publish, seconds, attributes)
            }
        };

        let payload = buffer.slice_ref(publish.payload);
        let mut prepared = match self.prepare(publish, attributes, &payload) {
            Ok(prepared) => prepared,
            Err(_) if self.publisher.awaits_backend() => return Ok(Some(Undecided(attributes))),
            Err(fault) => {
                let reason = self.tolerate(fault)?;
                self.acks.owe(publish, Some(reason));
                return Ok(None);
            }
        };

        if retain_only.is_some() {
            prepared.route.queues.clear();
            prepared.route.retry_in = None;
            prepared.route.history.exchanges.clear();
            // Keep the commit from routing the message again, as it otherwise would if a binding changes meanwhile.
            prepared.route.repeatable = false;
        }
        if seconds > 0 {
            self.delay(seconds, &mut prepared.message, &mut prepared.route)?;
        }

        if !self.gate.admit(&prepared.route) {
            return Ok(Some(Undecided(attributes)));
        }

        let token = self.acks.owe(publish, None);
        let partial = publish.qos == Qos::Two && self.narrow_resend(publish, &mut prepared.route);
        if publish.retain && !partial && self.mqtt.settings.retain {
            self.staged.retain(prepared.message.clone(), token);
        }
        let message = QueuedMessage {
            head: prepared.message.head().clone(),
            body: payload,
            attributes: prepared.queue_attributes,
        };
        self.submit(&prepared.route, message, PublishOptions { token, mandatory: token.is_some() })?;

        // Cache the prepared publish for reuse, unless it is retained or expires. The head of an expiring message
        // contains its arrival time, so the next message cannot share it.
        self.last_publish =
            Some(prepared).filter(|prepared| !publish.retain && prepared.queue_attributes.ttl_ms.is_none());
        Ok(None)
    }

    /// Waits for the backend or for room, and handles the publish. Nothing may be committed in between, or a QoS 2 publish would be
    /// saved as received before it is routed.
    pub(super) async fn publish_undecided(
        &mut self,
        publish: &Publish<'_>,
        buffer: &Bytes,
        undecided: Undecided,
    ) -> Result<(), Fault> {
        self.session.flush();
        let mut undecided = Some(undecided);
        while undecided.is_some() {
            if self.gate.awaits_room() {
                self.await_room().await;
            } else {
                self.await_backend().await;
            }
            undecided = self.publish(publish, buffer, undecided)?;
        }
        Ok(())
    }

    /// Limits the route of a QoS 2 publish to the queues that have rejected it before. Returns whether any has.
    fn narrow_resend(&mut self, publish: &Publish<'_>, route: &mut Route) -> bool {
        if !publish.dup {
            self.flows.forget_rejections(publish.packet_id);
            return false;
        }
        // Narrow only a repeatable route. A random exchange may now choose another queue, which must not be left out.
        let lacking = if route.repeatable { self.flows.rejected_by(publish.packet_id) } else { Vec::new() };
        if !lacking.is_empty() {
            route.queues.retain(|queue| lacking.binary_search(&queue.group).is_ok());
            route.repeatable = false;
            route.narrowed = true;
        }
        !lacking.is_empty()
    }

    /// Turns a refusal into a reason code if the connection may stay open.
    pub(super) fn tolerate(&self, fault: Fault) -> Result<Reason, Fault> {
        if fault.reason != Reason::NOT_AUTHORIZED || self.mqtt.settings.disconnect_on_unauthorized {
            return Err(fault);
        }

        let client = self.registration.client();
        log_client!(error, client, client_id = &*self.client_id, reason = fault.text, "MQTT request refused");
        Ok(fault.reason)
    }

    /// `None` for a resend that must not be routed.
    fn begin_flow(&mut self, publish: &Publish<'_>) -> Result<Option<MqttAttributes>, Violation> {
        // Keep unconfirmed QoS 2 publishes within the window in which subscribers recognise a resend. Input normally
        // pauses before that limit, but not for the last packets of a client that is gone or replaced.
        if self.record.is_persistent() {
            self.flows.limit_origin(self.acks.qos2());
        }

        let plain = MqttAttributes { qos: publish.qos, retain: publish.retain, ..MqttAttributes::default() };
        let attributes = match publish.qos {
            Qos::Zero => return Ok(Some(plain)),
            Qos::One if publish.dup && self.acks.owes(publish.packet_id) => return Ok(None),
            Qos::One => plain,
            Qos::Two => match self.flows.arrive(publish.packet_id)? {
                Arrival::Route(identity) => {
                    MqttAttributes { origin: identity.origin, sequence: identity.sequence, ..plain }
                }
                Arrival::Acknowledge => {
                    self.acks.owe(publish, Some(Reason::SUCCESS));
                    return Ok(None);
                }
                Arrival::Ignore => return Ok(None),
            },
        };
        let unfinished = self.flows.unreleased() + self.acks.qos1() + usize::from(publish.qos == Qos::One);
        let allowed = self.version != Version::V5 || unfinished <= usize::from(self.mqtt.settings.receive_maximum);
        Violation { reason: Reason::RECEIVE_MAXIMUM_EXCEEDED, text: "too many unfinished publishes" }
            .unless(allowed)?;
        Ok(Some(attributes))
    }

    fn prepare(
        &mut self,
        publish: &Publish<'_>,
        attributes: MqttAttributes,
        payload: &Bytes,
    ) -> Result<Box<Prepared>, Fault> {
        if let Some(last) = self.last_publish.take()
            && (&*last.topic, &last.properties[..], last.attributes)
                == (publish.topic, publish.properties.0, attributes)
            && self.publisher.may_reuse(&last.route)
        {
            return Ok(last);
        }
        check_limits(&self.mqtt.settings, self.version, publish.topic, publish.qos, publish.retain)?;
        let retained_payload = if publish.retain { payload.clone() } else { Bytes::new() };
        let message =
            Message::from_mqtt(&self.envelope(publish.topic, attributes, publish.properties), retained_payload, now_ms);
        let route = self.route(&message)?;
        let queue_attributes = queue_attributes(&message);
        Ok(Box::new(Prepared {
            topic: publish.topic.to_owned(),
            properties: publish.properties.0.to_vec(),
            attributes,
            message,
            queue_attributes,
            route,
        }))
    }

    pub(super) fn envelope<'a>(
        &'a self,
        topic: &'a str,
        attributes: MqttAttributes,
        properties: Properties<'a>,
    ) -> MqttEnvelope<'a> {
        let settings = &self.mqtt.settings;
        let client_id = settings.annotate_client_id.then_some(&*self.client_id);
        MqttEnvelope {
            exchange: &settings.exchange,
            translation: settings.translation,
            topic,
            attributes,
            properties,
            client_id,
        }
    }

    /// Like [`route`](Self::route), and waits for an authorisation backend if it has to.
    pub(super) async fn route_waiting(&mut self, message: &Message) -> Result<Route, Fault> {
        loop {
            match self.route(message) {
                Err(_) if self.publisher.awaits_backend() => {}
                outcome => return outcome,
            }
            let _asking = self.claim.asking();
            self.publisher.ask_backend().await;
        }
    }

    /// Authorises and routes a message, and applies No Local.
    fn route(&mut self, message: &Message) -> Result<Route, Fault> {
        let key = message.routing_key();
        // Allow `$SYS/broker/connection/.../state`. A Mosquitto bridge publishes its state there as soon as it has
        // connected, and in its will.
        let is_bridge_state =
            || key.strip_prefix(b"$SYS.broker.connection.").is_some_and(|rest| rest.ends_with(b".state"));
        if key.starts_with(b"$SYS.") && !is_bridge_state() {
            return Err(Fault::new(Reason::NOT_AUTHORIZED, "topics below $SYS/ are reserved"));
        }
        let mut route = self.publisher.route(message.exchange(), &[key], Some(message))?;
        for (which, own) in SessionQueue::BOTH.into_iter().zip(self.queues.both()) {
            let Some(own) = own.as_ref().filter(|_| self.version == Version::V5) else { continue };
            let keys = Keys::of(message);
            let matching =
                self.subscriptions.routing(keys, which).filter(|other| other.filter.matches(keys, &self.mqtt.settings));
            if matching.map(|subscription| subscription.options.no_local).min() == Some(true) {
                route.queues.retain(|queue| queue.group != own.group);
                route.narrowed = true;
            }
        }
        Ok(route)
    }
}
