//! Turns stored messages into PUBLISH packets for one client.

use std::collections::HashMap;

use bytes::Bytes;
use warren_broker::clock::now_ms;
use warren_proto::egress::{Egress, FrameSink, SHARE_BODY_ABOVE};
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::properties::{self, Value, id};
use warren_proto::mqtt::{Properties, Publish, Qos, Version, write};

use crate::filter::Keys;
use crate::settings::Settings;
use crate::subscriptions::Subscription;

/// Bytes that a topic alias can add to a packet: itself, and one to each of two lengths.
const ALIAS_SIZE: usize = 5;

/// Why a message is not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsendable {
    /// A binding routed it, but its filter does not match by the rules of MQTT.
    Unmatched,
    /// It is unmatched only because a dot does not separate levels.
    DotsDiffer,
    Expired,
    /// Its packet has this many bytes, more than the client takes.
    TooLarge(usize),
    /// It has no valid topic, or is corrupt.
    Unfit,
    /// Its subscription is suspended, or has ended and the user may not read its topic.
    Forbidden,
    /// No subscription routes it any more, and a server has yet to say whether the user may read its topic.
    Undecided,
}

/// All of a PUBLISH that follows from the head of a message and the subscriptions.
#[derive(Debug, Default)]
pub struct Template {
    pub attributes: MqttAttributes,
    pub qos: Qos,
    pub retain: bool,
    topic: String,
    properties: Vec<u8>,
}

impl Template {
    /// `routing` are the subscriptions that routed the message. Without any it gets `default_qos`: the client has
    /// unsubscribed since, or it came by a CC key or by someone else's binding.
    pub fn new<'s>(
        message: &Message,
        routing: impl Iterator<Item = &'s Subscription>,
        default_qos: Qos,
        version: Version,
        settings: &Settings,
    ) -> Result<Self, Unsendable> {
        Self::with_expiry(message, remaining_seconds(message)?, routing, default_qos, version, settings)
    }

    /// The same with the seconds that the message is said to have left.
    pub fn with_expiry<'s>(
        message: &Message,
        expiry: Option<u32>,
        routing: impl Iterator<Item = &'s Subscription>,
        default_qos: Qos,
        version: Version,
        settings: &Settings,
    ) -> Result<Self, Unsendable> {
        let attributes = message.mqtt_attributes();
        let topic = message.mqtt_topic(settings.translation);
        if topic.is_empty() || topic.len() > usize::from(u16::MAX) {
            return Err(Unsendable::Unfit);
        }

        let mut properties = Vec::new();
        let mut retain = attributes.replayed;
        if version == Version::V5 {
            message.write_mqtt_properties(&settings.exchange, settings.translation, &mut properties);
            expiry
                .into_iter()
                .for_each(|seconds| properties::put(&mut properties, id::MESSAGE_EXPIRY, Value::Long(seconds)));
        }

        let mut routing = routing.peekable();
        let mut granted = routing.peek().is_none().then_some(default_qos);
        let keys = Keys::of(message);
        let mut mismatch = Unsendable::Unmatched;
        for subscription in routing {
            if !subscription.filter.matches(keys, settings) {
                if subscription.filter.differs_by_dots(keys, settings) {
                    mismatch = Unsendable::DotsDiffer;
                }
                continue;
            }

            granted = granted.max(Some(subscription.options.qos));
            retain |= attributes.retain && subscription.options.retain_as_published && version == Version::V5;
            subscription
                .id
                .into_iter()
                .for_each(|number| properties::put(&mut properties, id::SUBSCRIPTION_ID, Value::Varint(number)));
        }

        let qos = granted.ok_or(mismatch)?.min(attributes.qos);
        Ok(Template { attributes, qos, retain, topic, properties })
    }

    #[inline]
    pub fn publish<'a>(&'a self, payload: &'a [u8]) -> Publish<'a> {
        Publish {
            dup: false,
            qos: self.qos,
            retain: self.retain,
            topic: &self.topic,
            packet_id: 0,
            properties: Properties(&self.properties),
            payload,
        }
    }
}

fn remaining_seconds(message: &Message) -> Result<Option<u32>, Unsendable> {
    let seconds = match (message.expiration_ms(), message.expires_at_ms()) {
        (None, _) => return Ok(None),
        // An expiry interval of 0 means "deliver at once or never". The queue has delivered the message, so it does not
        // count as expired here.
        (Some(ms), None) | (Some(ms @ 0), _) => ms / 1000,
        (_, Some(at)) => at.checked_sub(now_ms()).ok_or(Unsendable::Expired)?.div_ceil(1000),
    };
    Ok(Some(seconds.try_into().unwrap_or(u32::MAX)))
}

/// What a client can receive.
#[derive(Debug)]
pub struct Encoder {
    version: Version,
    pub max_packet_size: usize,
    max_aliases: u16,
    aliases: HashMap<Box<str>, u16>,
}

impl Encoder {
    pub fn new(version: Version, max_packet_size: usize, max_aliases: u16) -> Self {
        Encoder { version, max_packet_size, max_aliases, aliases: HashMap::new() }
    }

    #[inline]
    pub fn fits(&self, publish: &Publish<'_>) -> bool {
        write::publish_size(self.version, publish) <= self.max_packet_size
    }

    /// Writes a packet whose payload is a slice of `buffer`.
    #[inline]
    pub fn write(&mut self, publish: &Publish<'_>, buffer: &Bytes, out: &mut Egress) {
        match self.alias(publish) {
            None => write::publish_head(out.buffer(), self.version, publish),
            Some((alias, topic)) => {
                let mut properties = publish.properties.0.to_vec();
                properties::put(&mut properties, id::TOPIC_ALIAS, Value::Short(alias));
                write::publish_head(
                    out.buffer(),
                    self.version,
                    &Publish { topic, properties: Properties(&properties), ..*publish },
                );
            }
        }
        if publish.payload.len() > SHARE_BODY_ABOVE {
            out.put_body(&buffer.slice_ref(publish.payload));
        } else {
            out.buffer().extend_from_slice(publish.payload);
        }
    }

    /// The alias to send, and the topic beside it. The first topics keep their aliases.
    fn alias<'a>(&mut self, publish: &Publish<'a>) -> Option<(u16, &'a str)> {
        if self.max_aliases == 0
            || publish.topic.len() == 1
            || write::publish_size(self.version, publish) + ALIAS_SIZE > self.max_packet_size
        {
            return None;
        }
        if let Some(alias) = self.aliases.get(publish.topic) {
            return Some((*alias, ""));
        }
        let alias = u16::try_from(self.aliases.len() + 1).ok().filter(|alias| *alias <= self.max_aliases)?;
        self.aliases.insert(publish.topic.into(), alias);
        Some((alias, publish.topic))
    }
}
