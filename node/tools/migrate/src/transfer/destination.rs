//! Publishes moved messages into a target queue, with as little change as the target allows.
//!
//! Warren lets an administrator *put* a message as it is. An *exact put* also keeps the message's state, such as its
//! delivery count and due time. Other brokers get it by the rules of [`republish`].

use std::collections::BTreeMap;
use std::io;

use bytes::{Bytes, BytesMut};
use sha2::{Digest, Sha256};
use warren_client::amqp091::{Error, Event};
use warren_client::republish::{self, Publish, Refusal, SMALL_BODY};
use warren_proto::amqp091::{
    ConfirmSelect, EXACT_PUTS, ExchangeDeclare, ExchangeDelete, Original, PUT_EXCHANGE, PutTerms, QueueBind,
    QueueDeclareOk, RawPublish, ShortStr, verbatim,
};

use super::snapshot::Queue;
use super::source::Delivery;
use crate::amqp::{Channel, REPLY_TIMEOUT};

/// A message as it is published.
pub struct Outgoing {
    exchange: String,
    routing_key: Vec<u8>,
    properties: Bytes,
    body: Bytes,
    user_id: Option<String>,
}

/// Why a message is not published.
pub enum Obstacle {
    /// The target can never accept the message.
    Unmovable(String),
    /// Publishing would drop a property that affects the message's routing or delivery. The operator can prevent or
    /// allow that.
    Change(String),
}

/// Where one source queue's messages go.
pub struct Route<'a> {
    pub queue: &'a str,
    source: &'a Queue,
    /// The fanout exchange that preserves routing keys on a target that cannot put a message directly into a queue.
    /// `None` if it is not needed, or the target does not allow it.
    exchange: Option<String>,
}

/// A channel in confirm mode to a virtual host of the target.
pub struct Destination {
    channel: Channel,
    pub has_puts: bool,
    /// Whether the target supports *exact puts*: Warren's publishes that preserve a message's state, such as its
    /// delivery count and due time. Such a target refuses a message that it would otherwise confirm and then drop.
    pub is_exact: bool,
    allow_changes: bool,
    published: u64,
    largest_accepted: usize,
    /// Whether the target accepts a `user_id`, for those that were tried.
    users: BTreeMap<String, bool>,
}

/// Whether the broker has puts, and lets this user use them.
pub fn has_puts(channel: &mut Channel) -> Result<bool, Error> {
    offers(channel, PUT_EXCHANGE)
}

/// Whether the broker has exact puts, and lets this user use them.
pub fn has_exact_puts(channel: &mut Channel) -> Result<bool, Error> {
    offers(channel, EXACT_PUTS)
}

fn offers(channel: &mut Channel, exchange: &str) -> Result<bool, Error> {
    if channel.client.server_properties().get("warren_version").is_none() {
        return Ok(false);
    }
    match channel.call(ExchangeDeclare { exchange: ShortStr::truncated(exchange), passive: true, ..fanout() }) {
        Err(Error::ChannelClosed(403 | 404 | 406, _)) => Ok(false),
        other => other.map(|_| true),
    }
}

fn fanout() -> ExchangeDeclare {
    ExchangeDeclare { kind: ShortStr::from_static("fanout"), ..Default::default() }
}

impl Destination {
    pub fn new(mut channel: Channel, allow_changes: bool) -> Result<Self, Error> {
        let has_puts = has_puts(&mut channel)?;
        let is_exact = has_puts && has_exact_puts(&mut channel)?;
        let largest_accepted = SMALL_BODY;
        let users = BTreeMap::new();
        let mut destination =
            Destination { channel, has_puts, is_exact, allow_changes, published: 0, largest_accepted, users };
        destination.select_confirms()?;
        Ok(destination)
    }

    fn select_confirms(&mut self) -> Result<(), Error> {
        self.published = 0;
        self.channel.client.events().clear();
        self.channel.call(ConfirmSelect::default()).map(drop)
    }

    pub fn open_route<'a>(&mut self, queue: &'a str, source: &'a Queue) -> Result<Route<'a>, Error> {
        let mut route = Route { queue, source, exchange: None };
        if self.has_puts {
            return Ok(route);
        }
        // Derive the exchange's name from the queue's, so that a repeated command cleans up after a killed one.
        let name = format!("warren-transfer.{:x}", bytes::Bytes::from_owner(Sha256::digest(queue)).slice(..8));
        let exchange = ShortStr::truncated(&name);
        let bind = QueueBind { queue: ShortStr::truncated(queue), exchange: exchange.clone(), ..Default::default() };
        let declared = self.channel.call(ExchangeDeclare { exchange, auto_delete: true, ..fanout() });
        let bound = declared.and_then(|_| self.channel.call(bind));
        route.exchange = Some(name);
        match bound {
            Err(Error::ChannelClosed(403, _)) => {
                self.select_confirms()?;
                self.close_route(&route)?;
                Ok(Route { exchange: None, ..route })
            }
            other => other.map(|_| route),
        }
    }

    pub fn close_route(&mut self, route: &Route<'_>) -> Result<(), Error> {
        let Some(name) = &route.exchange else { return Ok(()) };
        match self.channel.call(ExchangeDelete { exchange: ShortStr::truncated(name), ..Default::default() }) {
            Err(Error::ChannelClosed(403, _)) => self.select_confirms(),
            other => other.map(drop),
        }
    }

    /// The counts of a target queue, unless it is gone or may not be asked.
    pub fn count(&mut self, queue: &str) -> Result<Option<QueueDeclareOk>, Error> {
        match self.channel.count(queue) {
            Ok(None) | Err(Error::ChannelClosed(..)) => self.select_confirms().map(|()| None),
            counted => counted,
        }
    }

    /// The form in which a message is published, or why it cannot be. `follows` means that it is sent before the
    /// previous message is confirmed.
    pub fn prepare(&self, delivery: &Delivery, route: &Route<'_>, follows: bool) -> Result<Outgoing, Obstacle> {
        let is_ahead = |due_at: u64| due_at > jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let outgoing = if self.is_exact {
            as_put(delivery, route, &PutTerms { after_previous: follows, ..delivery.terms.clone() })
        } else if delivery.terms.due_at.is_some_and(is_ahead) && !self.allow_changes {
            return Err(Obstacle::Change(
                "it would lose its due time; --allow-changed-messages moves it anyway".into(),
            ));
        } else if self.has_puts {
            as_put(delivery, route, &PutTerms::default())
        } else {
            self.as_publish(delivery, route)?
        };
        if !republish::fits_frame(&outgoing.properties, self.channel.client.frame_max()) {
            return Err(Obstacle::Unmovable("its headers do not fit into a frame of the target".into()));
        }
        Ok(outgoing)
    }

    fn as_publish(&self, delivery: &Delivery, route: &Route<'_>) -> Result<Outgoing, Obstacle> {
        let rules = republish::Route {
            queue: route.queue,
            exchange: route.exchange.as_deref(),
            dead_letters: route.source.dead_letter_exchange.is_some(),
            needs_keys: route.source.needs_keys,
            allows_changes: self.allow_changes,
        };
        let Delivery { exchange, routing_key, properties, body, .. } = delivery;
        let original = Original { exchange, routing_key, properties };
        match rules.prepare(original, |user| self.users.get(user) == Some(&false)) {
            Ok(Publish { exchange, routing_key, properties, user_id }) => {
                Ok(Outgoing { exchange, routing_key, properties, body: body.clone(), user_id })
            }
            Err(refusal @ Refusal::Change(_)) => Err(Obstacle::Change(refusal.to_string())),
            Err(Refusal::Malformed(error)) => Err(Obstacle::Unmovable(error.to_string())),
        }
    }

    /// Whether the target may refuse this message by closing the channel. Such a message is sent alone, since a close
    /// would lose the confirms of earlier messages, and they would be sent twice.
    pub fn is_doubtful(&self, message: &Outgoing) -> bool {
        message.body.len() > self.largest_accepted
            || message.user_id.as_ref().is_some_and(|user| !self.users.contains_key(user))
    }

    /// Notes that the target refused a message with this text. Returns whether it can be prepared in another form.
    pub fn learn_refusal(&mut self, message: &Outgoing, text: &str) -> bool {
        // The target may be RabbitMQ, which gives every refusal of a message the code 406. Only its text says which.
        let user = message.user_id.clone().filter(|_| text.contains("user_id"));
        user.map(|user| self.users.insert(user, false)).is_some()
    }

    /// Publishes, and sets the flag of each message that the target confirms, also if it then fails.
    pub fn send(&mut self, messages: &[Outgoing], confirmed: &mut [bool]) -> Result<(), Error> {
        let first = self.published + 1;
        for message in messages {
            let Outgoing { exchange, routing_key, properties, body, .. } = message;
            let publish = RawPublish { exchange, routing_key, mandatory: true, immediate: false };
            self.channel.client.publish(publish, verbatim(properties), body);
            self.published += 1;
        }
        let outcome = self.await_confirms(first, confirmed);
        for (message, _) in messages.iter().zip(confirmed).filter(|(_, confirmed)| **confirmed) {
            self.largest_accepted = self.largest_accepted.max(message.body.len());
            self.users.extend(message.user_id.clone().map(|user| (user, true)));
        }
        if let Err(Error::ChannelClosed(..)) = outcome {
            self.select_confirms()?;
        }
        outcome
    }

    fn await_confirms(&mut self, first: u64, confirmed: &mut [bool]) -> Result<(), Error> {
        let mut resolved = vec![false; confirmed.len()];
        let mut returned = false;
        while resolved.contains(&false) {
            let exchanged = self.channel.exchange(REPLY_TIMEOUT);
            while let Some(event) = self.channel.client.events().pop_front() {
                // After a return, treat all later confirms as failures. A return precedes its message's confirm, but
                // does not identify the message.
                returned |= matches!(event, Event::Returned(_));
                let Event::Confirm { tag, multiple, accepted } = event else { continue };
                let covered = (first..).zip(resolved.iter_mut().zip(&mut *confirmed));
                for (_, (resolved, confirmed)) in covered.filter(|(at, _)| *at == tag || (multiple && *at < tag)) {
                    *confirmed |= !std::mem::replace(resolved, true) && accepted && !returned;
                }
            }
            if !exchanged? {
                let blocked = self.channel.client.is_blocked();
                let text = if blocked { "it has a resource alarm" } else { "it sends no confirms" };
                return Err(io::Error::new(io::ErrorKind::TimedOut, text).into());
            }
        }
        Ok(())
    }

    pub fn close(self) {
        self.channel.close();
    }
}

fn as_put(delivery: &Delivery, route: &Route<'_>, terms: &PutTerms) -> Outgoing {
    let Delivery { exchange, routing_key, properties, .. } = delivery;
    let original = terms.head.is_none().then_some(Original { exchange, routing_key, properties });
    let mut envelope = BytesMut::new();
    terms.write(original.as_ref(), &mut envelope);
    Outgoing {
        exchange: PUT_EXCHANGE.to_owned(),
        routing_key: route.queue.as_bytes().to_vec(),
        properties: envelope.freeze(),
        body: delivery.body.clone(),
        user_id: None,
    }
}
