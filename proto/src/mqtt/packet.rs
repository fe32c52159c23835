//! The packets that a client sends after CONNECT (sections 3.3 to 3.14).

use super::properties::id::*;
use super::reader::Reader;
use super::{Frame, Properties, Reason, Violation, kind, topic};

const PUBLISH_PROPERTIES: &[u8] =
    &[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, TOPIC_ALIAS];

/// A version of the protocol, with its protocol level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1.
    V31 = 3,
    /// MQTT 3.1.1.
    #[default]
    V311 = 4,
    /// MQTT 5.0.
    V5 = 5,
}

/// A quality of service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Qos {
    /// At most once.
    #[default]
    Zero,
    /// At least once.
    One,
    /// Exactly once.
    Two,
}

impl Qos {
    /// The level in the two lowest bits.
    #[inline]
    pub fn from_bits(bits: u8) -> Result<Self, Violation> {
        [Qos::Zero, Qos::One, Qos::Two].get(usize::from(bits & 3)).copied().ok_or(Violation::malformed("QoS 3"))
    }
}

/// When a subscription gets retained messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RetainHandling {
    /// At every SUBSCRIBE.
    #[default]
    Always,
    /// Unless it existed already.
    IfNew,
    /// Never.
    Never,
}

/// The options of one topic filter (section 3.8.3.1).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as in the standard")]
pub struct SubscriptionOptions {
    pub qos: Qos,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub retain_handling: RetainHandling,
}

impl SubscriptionOptions {
    /// Reads the options byte.
    pub fn from_byte(byte: u8, version: Version) -> Result<Self, Violation> {
        let invalid = Violation::malformed("invalid subscription options");
        invalid.unless(version == Version::V5 || byte < 4)?;
        let handling = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never];
        Ok(SubscriptionOptions {
            qos: Qos::from_bits(byte)?,
            no_local: byte & 4 != 0,
            retain_as_published: byte & 8 != 0,
            retain_handling: *handling.get(usize::from(byte >> 4)).ok_or(invalid)?,
        })
    }

    /// The options byte.
    pub fn to_byte(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | (self.retain_handling as u8) << 4
    }
}

/// PUBLISH, in either direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as in the standard")]
pub struct Publish<'a> {
    pub dup: bool,
    pub qos: Qos,
    pub retain: bool,
    /// Empty if a topic alias stands for it.
    pub topic: &'a str,
    /// 0 with QoS 0.
    pub packet_id: u16,
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
}

/// A step in the flow of a message with QoS 1 or 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[allow(missing_docs, reason = "named as in the standard")]
pub enum Ack {
    Puback = kind::PUBACK,
    Pubrec = kind::PUBREC,
    Pubrel = kind::PUBREL,
    Pubcomp = kind::PUBCOMP,
}

/// A checked packet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as in the standard")]
pub enum Packet<'a> {
    Publish(Publish<'a>),
    Ack { kind: Ack, packet_id: u16, reason: Reason },
    Subscribe { packet_id: u16, subscription_id: Option<u32>, filters: Vec<(&'a str, SubscriptionOptions)> },
    Unsubscribe { packet_id: u16, filters: Vec<&'a str> },
    Pingreq,
    Disconnect { reason: Reason, session_expiry: Option<u32> },
}

impl Frame {
    /// Reads a packet of an open connection.
    #[inline]
    pub fn packet(&self, version: Version) -> Result<Packet<'_>, Violation> {
        let reader = &mut Reader(&self.body);
        // MQTT 3.1 sets DUP on every packet that it resends.
        let first = if version == Version::V31 { self.kind & !0x08 } else { self.kind };
        let packet = match first {
            kind::PUBLISH..kind::PUBACK => return publish(reader, self.kind, version).map(Packet::Publish),
            kind::PUBACK => ack(reader, Ack::Puback, version)?,
            kind::PUBREC => ack(reader, Ack::Pubrec, version)?,
            kind::PUBREL => ack(reader, Ack::Pubrel, version)?,
            kind::PUBCOMP => ack(reader, Ack::Pubcomp, version)?,
            kind::SUBSCRIBE => subscribe(reader, version)?,
            kind::UNSUBSCRIBE => unsubscribe(reader, version)?,
            kind::PINGREQ => Packet::Pingreq,
            kind::DISCONNECT => {
                let (reason, properties) =
                    outcome(reader, version, &[SESSION_EXPIRY, SERVER_REFERENCE, REASON_STRING])?;
                Packet::Disconnect { reason, session_expiry: properties.number(SESSION_EXPIRY) }
            }
            ..kind::PUBLISH | kind::SUBACK | kind::UNSUBACK | kind::PINGRESP | kind::AUTH => {
                return Err(Violation::protocol("unexpected packet type"));
            }
            _ => return Err(Violation::malformed("invalid flags in the fixed header")),
        };
        reader.end()?;
        Ok(packet)
    }

    /// All properties of a packet of an open connection, of which [`packet`](Self::packet) keeps only some.
    pub fn properties(&self, version: Version) -> Result<Properties<'_>, Violation> {
        let reader = &mut Reader(&self.body);
        match self.kind {
            kind::PUBLISH..kind::PUBACK => publish(reader, self.kind, version).map(|publish| publish.properties),
            kind::PUBACK | kind::PUBREC | kind::PUBREL | kind::PUBCOMP => {
                reader.u16()?;
                Ok(outcome(reader, version, &[REASON_STRING])?.1)
            }
            kind::SUBSCRIBE | kind::UNSUBSCRIBE => {
                reader.u16()?;
                Properties::read(reader, version, &[SUBSCRIPTION_ID])
            }
            kind::DISCONNECT => Ok(outcome(reader, version, &[SESSION_EXPIRY, SERVER_REFERENCE, REASON_STRING])?.1),
            _ => Ok(Properties::default()),
        }
    }
}

fn publish<'a>(reader: &mut Reader<'a>, flags: u8, version: Version) -> Result<Publish<'a>, Violation> {
    let qos = Qos::from_bits(flags >> 1)?;
    let topic = reader.text()?;
    let packet_id = if qos == Qos::Zero { 0 } else { reader.u16()? };
    Violation::protocol("packet identifier 0").unless(qos == Qos::Zero || packet_id != 0)?;
    let properties = Properties::read(reader, version, PUBLISH_PROPERTIES)?;
    let valid = topic::is_name(topic) || (topic.is_empty() && properties.get(TOPIC_ALIAS).is_some());
    Violation::protocol("the topic is empty or contains a wildcard").unless(valid)?;
    Ok(Publish { dup: flags & 8 != 0, qos, retain: flags & 1 != 0, topic, packet_id, properties, payload: reader.0 })
}

fn ack<'a>(reader: &mut Reader<'a>, kind: Ack, version: Version) -> Result<Packet<'a>, Violation> {
    Ok(Packet::Ack { kind, packet_id: reader.u16()?, reason: outcome(reader, version, &[REASON_STRING])?.0 })
}

/// A reason code and properties, both optional.
fn outcome<'a>(
    reader: &mut Reader<'a>,
    version: Version,
    allowed: &[u8],
) -> Result<(Reason, Properties<'a>), Violation> {
    Ok(match (version, reader.0.len()) {
        (Version::V31 | Version::V311, _) | (_, 0) => (Reason::SUCCESS, Properties::default()),
        (Version::V5, 1) => (Reason(reader.u8()?), Properties::default()),
        (Version::V5, _) => (Reason(reader.u8()?), Properties::read(reader, version, allowed)?),
    })
}

fn subscribe<'a>(reader: &mut Reader<'a>, version: Version) -> Result<Packet<'a>, Violation> {
    let packet_id = request_id(reader)?;
    let subscription_id = Properties::read(reader, version, &[SUBSCRIPTION_ID])?.number(SUBSCRIPTION_ID);
    let mut filters = Vec::new();
    while filters.is_empty() || !reader.0.is_empty() {
        let filter = filter(reader)?;
        let options = SubscriptionOptions::from_byte(reader.u8()?, version)?;
        Violation::protocol("No Local on a shared subscription")
            .unless(!(options.no_local && filter.starts_with(topic::SHARE)))?;
        filters.push((filter, options));
    }
    Ok(Packet::Subscribe { packet_id, subscription_id, filters })
}

fn unsubscribe<'a>(reader: &mut Reader<'a>, version: Version) -> Result<Packet<'a>, Violation> {
    let packet_id = request_id(reader)?;
    Properties::read(reader, version, &[])?;
    let mut filters = Vec::new();
    while filters.is_empty() || !reader.0.is_empty() {
        filters.push(filter(reader)?);
    }
    Ok(Packet::Unsubscribe { packet_id, filters })
}

fn request_id(reader: &mut Reader<'_>) -> Result<u16, Violation> {
    Some(reader.u16()?).filter(|id| *id != 0).ok_or(Violation::malformed("packet identifier 0"))
}

/// An invalid shared subscription is refused in SUBACK instead.
fn filter<'a>(reader: &mut Reader<'a>) -> Result<&'a str, Violation> {
    let filter = reader.text()?;
    Violation::malformed("invalid topic filter")
        .unless(topic::is_filter(filter) || filter.starts_with(topic::SHARE))?;
    Ok(filter)
}
