//! Checks, routes and publishes incoming messages.

use bytes::{Buf, Bytes, BytesMut};
use smallvec::SmallVec;
use warren_broker::error::Refusal;
use warren_broker::{Attributes, BrokerError, PublishOptions, Publisher, QueuedMessage, Route};
use warren_connection::Gate;
use warren_proto::amqp10::address::{Address, MAX_NAME};
use warren_proto::amqp10::{Binary, Rejected, Sections, Symbol, Transfer, Value, condition};
use warren_proto::message::{CC_ANNOTATION, Message};

use super::confirms::{Confirms, write_dispositions};
use super::incoming::{Delivery, Incoming};
use super::{Io, Link, Session, unattached};
use crate::context::Context;
use crate::fault::Fault;
use crate::terminus::{Destination, TOPIC_EXCHANGE, jms, jms_destination};

/// Sections before the body are remembered up to this size, in bytes.
const MAX_CACHED_PREFIX: usize = 1024;
/// Bytes that are allocated at a time for the heads of messages.
const ARENA: usize = 16 << 10;

/// All that follows from the sections before a message's body.
#[derive(Default)]
pub struct Prepared {
    /// Whether `prefix` holds those sections.
    cached: bool,
    prefix: Vec<u8>,
    head: Bytes,
    attributes: Attributes,
    route: Route,
    /// Whether the message is for a JMS topic, and so needs no route.
    is_for_topic: bool,
}

impl Prepared {
    /// Checks and routes a message, and advances `payload` to its body.
    #[inline]
    fn update(
        &mut self,
        payload: &mut Bytes,
        to: &Destination,
        publisher: &mut Publisher,
        cx: &Context,
        arena: &mut BytesMut,
    ) -> Result<(), Fault> {
        if self.cached
            && payload.strip_prefix(&self.prefix[..]).is_some_and(|body| Sections::check_body(body).is_ok())
            && publisher.may_reuse(&self.route)
        {
            payload.advance(self.prefix.len());
            return Ok(());
        }
        let sections = Sections::parse(payload)?;
        let named = if matches!(to, Destination::Anonymous) { named_by_jms(&sections, publisher, cx)? } else { None };
        let to = named.as_ref().unwrap_or(to);
        (self.head, self.route) = route(&sections, to, publisher, cx, arena)?;
        self.is_for_topic = matches!(to, Destination::Topic(_));

        let header = sections.header;
        self.attributes =
            Attributes { delivery_count: 0, priority: header.priority, ttl_ms: header.ttl.map(u64::from) };
        let len = payload.len() - sections.body.len();
        self.cached = len <= MAX_CACHED_PREFIX;
        if self.cached {
            payload[..len].clone_into(&mut self.prefix);
        }
        payload.advance(len);
        Ok(())
    }
}

/// The destination of a message whose `to` is a plain name that is marked as a JMS queue or topic.
fn named_by_jms(
    sections: &Sections<'_>,
    publisher: &mut Publisher,
    cx: &Context,
) -> Result<Option<Destination>, Fault> {
    let Some(kind) = jms::destination_kind(sections.annotations) else { return Ok(None) };
    let name = sections.properties().to.as_str().filter(|to| !to.starts_with('/'));
    name.map(|name| jms_destination(cx, publisher, name, kind)).transpose()
}

/// Returns the stored head of a message, and its route.
fn route(
    sections: &Sections<'_>,
    to: &Destination,
    publisher: &mut Publisher,
    cx: &Context,
    arena: &mut BytesMut,
) -> Result<(Bytes, Route), Fault> {
    let properties = sections.properties();
    // Older versions of proton encode an absent user-id as empty.
    if let Some(Binary(user @ [_, ..])) = properties.user_id {
        let checked = publisher.check_user_id(user);
        checked.map_err(|error| Fault::new(condition::UNAUTHORIZED_ACCESS, error))?;
    }

    let address;
    let (exchange, key) = match to {
        Destination::Queue(queue) => ("", &*queue.name),
        Destination::Topic(key) => (TOPIC_EXCHANGE, &**key),
        Destination::Exchange { name, key } => (&**name, key.as_deref().or(properties.subject.as_str()).unwrap_or("")),
        Destination::Anonymous | Destination::Management => {
            let failed = |text: String| Fault::new(condition::PRECONDITION_FAILED, text);
            let to = properties
                .to
                .as_str()
                .ok_or_else(|| failed("the link has no target address, and 'to' is not set".into()))?;
            address = Address::parse(to).ok_or_else(|| failed(format!("bad 'to' address '{to}'")))?;
            address.route()
        }
    };
    let keys = routing_keys(key, sections)?;

    if arena.capacity() < MAX_CACHED_PREFIX {
        arena.reserve(ARENA);
    }
    let message = Message::from_amqp10(arena, exchange, key.as_bytes(), sections, Bytes::new());
    let route = publisher.route(exchange, &keys, Some(&message));
    let route = route.map_err(|error| match &error {
        // Unlike a missing permission, this ends only the link.
        BrokerError::AccessRefused(refusal) if matches!(**refusal, Refusal::InternalExchange { .. }) => {
            Fault::new(condition::UNAUTHORIZED_ACCESS, error)
        }
        _ => cx.fault(error),
    })?;
    Ok((message.head().clone(), route))
}

fn routing_keys<'a>(first: &'a str, sections: &Sections<'a>) -> Result<SmallVec<&'a [u8], 4>, Fault> {
    let invalid = || Fault::invalid("annotation 'x-cc' must be a list of strings");
    let mut keys: SmallVec<&[u8], 4> = SmallVec::from([first.as_bytes()]);
    match sections.annotations.get(CC_ANNOTATION) {
        None => {}
        Some(Value::List(list)) => {
            for key in list.iter() {
                keys.push(key.as_str().ok_or_else(invalid)?.as_bytes());
            }
        }
        Some(_) => return Err(invalid()),
    }
    if keys.iter().any(|key| key.len() > MAX_NAME) {
        return Err(Fault::invalid(format!("a routing key is longer than {MAX_NAME} bytes")));
    }
    Ok(keys)
}

/// A complete message that waits for an authorisation backend, or to be admitted.
pub struct Undecided {
    handle: u32,
    delivery: Delivery,
    payload: Bytes,
}

/// Hands the message that `link` has prepared to its queues.
#[inline]
fn submit(
    link: &mut Incoming,
    delivery: Delivery,
    body: Bytes,
    confirms: &mut Confirms,
    queues: &mut warren_broker::Session,
) -> Result<(), BrokerError> {
    // Track a confirm for pre-settled messages too, because the link's credit is renewed as confirms arrive.
    let prepared = &link.prepared;
    let message = QueuedMessage { head: prepared.head.clone(), body, attributes: prepared.attributes };
    let is_for_topic = prepared.is_for_topic && !confirms.is_for_shovel;
    let token = Some(confirms.track(link.id, delivery, message.len(), is_for_topic));
    link.unconfirmed += 1;
    let options = PublishOptions { token, mandatory: !delivery.settled && !is_for_topic };
    queues.submit(&prepared.route, message, options)
}

impl Session {
    #[inline]
    pub(super) fn transfer(&mut self, transfer: &Transfer<'_>, payload: Bytes, io: &mut Io) -> Result<(), Fault> {
        self.windows.received()?;
        let handle = transfer.handle;
        let Some(Link::Incoming(link)) = self.links.get_mut(&handle) else { return self.stray_transfer(transfer, io) };
        let received = link.receive(transfer, payload, &self.cx);
        link.note_if_low(&mut self.low_on_credit);
        let (delivery, mut body) = match received {
            Ok(Some(complete)) => complete,
            Ok(None) => return Ok(()),
            Err(fault) => return self.fail(handle, fault, io),
        };
        if matches!(link.destination, Destination::Management) {
            return self.request(handle, delivery, &body, io);
        }
        if self.cx.broker.router().may_lack_room() {
            self.undecided = Some(Box::new(Undecided { handle, delivery, payload: body }));
            return Ok(());
        }
        match link.prepared.update(&mut body, &link.destination, &mut self.publisher, &self.cx, &mut io.arena) {
            Ok(()) => submit(link, delivery, body, &mut self.confirms, &mut self.queues).map_err(|e| self.cx.fault(e)),
            Err(fault) => self.keep_or_refuse(Undecided { handle, delivery, payload: body }, fault, io),
        }
    }

    /// Whether the latest transfer has yet to be [published](Self::publish_undecided).
    #[inline]
    pub fn has_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    /// The bytes of that transfer's message.
    pub fn undecided_bytes(&self) -> usize {
        self.undecided.as_ref().map_or(0, |kept| kept.payload.len())
    }

    /// Whether that transfer waits for an authorisation backend.
    pub fn awaits_backend(&self) -> bool {
        self.has_undecided() && self.publisher.awaits_backend()
    }

    /// Waits for the backend's answer, which [`publish_undecided`](Self::publish_undecided) then uses. Cancel safe.
    pub async fn ask_backend(&mut self) {
        self.publisher.ask_backend().await;
    }

    /// Handles the message that was kept. It may have to wait again, for another check or because `gate` does not admit
    /// it.
    pub fn publish_undecided(&mut self, gate: &mut Gate, io: &mut Io) -> Result<(), Fault> {
        let Some(kept) = self.undecided.take() else { return Ok(()) };
        let Undecided { handle, delivery, payload } = *kept;
        let Some(Link::Incoming(link)) = self.links.get_mut(&handle) else { return Ok(()) };
        let mut body = payload.clone();
        match link.prepared.update(&mut body, &link.destination, &mut self.publisher, &self.cx, &mut io.arena) {
            Ok(()) if !gate.admit(&link.prepared.route) => {
                self.undecided = Some(Box::new(Undecided { handle, delivery, payload }));
                Ok(())
            }
            Ok(()) => submit(link, delivery, body, &mut self.confirms, &mut self.queues).map_err(|e| self.cx.fault(e)),
            Err(fault) => self.keep_or_refuse(Undecided { handle, delivery, payload }, fault, io),
        }
    }

    fn keep_or_refuse(&mut self, message: Undecided, fault: Fault, io: &mut Io) -> Result<(), Fault> {
        if self.publisher.awaits_backend() {
            self.undecided = Some(Box::new(message));
            return Ok(());
        }

        let link = self.links.get(&message.handle);
        let anonymous =
            matches!(link, Some(Link::Incoming(link)) if matches!(link.destination, Destination::Anonymous));
        self.refuse(message.handle, message.delivery, anonymous, fault, io)
    }

    /// A routing error on an anonymous link fails only that message and keeps the link attached, provided that an
    /// outcome can report the error.
    fn refuse(
        &mut self,
        handle: u32,
        delivery: Delivery,
        anonymous: bool,
        fault: Fault,
        io: &mut Io,
    ) -> Result<(), Fault> {
        if [condition::DECODE_ERROR, condition::UNAUTHORIZED_ACCESS].contains(&&*fault.condition) {
            return self.fail(handle, fault, io);
        }
        if anonymous && !delivery.settled {
            write_dispositions(self.channel, [delivery.id], Rejected { error: Some(fault.error()) }, io);
            return Ok(());
        }
        self.confirms.release(delivery);
        self.fail(handle, fault.with_info(|info| info.entry(Symbol("delivery-tag"), Binary(delivery.tag()))), io)
    }

    fn stray_transfer(&mut self, transfer: &Transfer<'_>, io: &mut Io) -> Result<(), Fault> {
        let handle = transfer.handle;
        match self.links.get_mut(&handle).ok_or_else(|| unattached(handle))? {
            Link::Detached { credit: 0 } => {
                Err(Fault::new(condition::ERRANT_LINK, format!("handle {handle} was detached")))
            }
            Link::Detached { credit } => {
                *credit -= u32::from(!transfer.more || transfer.aborted);
                let is_unnoticed = transfer.settled == Some(true) && !transfer.more;
                self.cx.broker.sessions().count_dropped_publishes(is_unnoticed.into());
                Ok(())
            }
            _ => self.fail(handle, Fault::new(condition::TRANSFER_LIMIT_EXCEEDED, "the link has no credit"), io),
        }
    }
}
