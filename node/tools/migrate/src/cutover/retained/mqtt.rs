//! Reads and sets retained messages as an MQTT client.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Buf as _;
use sha2::{Digest as _, Sha256};
use warren_client::Uri;
use warren_client::mqtt::{Client, VERSION};
use warren_proto::mqtt::properties::{self, Properties, id};
use warren_proto::mqtt::topic::{self, RETAIN_ONLY, Translation};
use warren_proto::mqtt::{Ack, Frame, Packet, Publish, Qos, Reason, SubscriptionOptions, kind, write};

use super::copies::Digest;

/// Bytes of one virtual host's retained messages, which are held in memory.
const MAX_BYTES: usize = 512 << 20;
/// A broker is assumed to have sent all retained messages once it answers this many pings in a row with no message in
/// between.
const QUIET_PINGS: u32 = 3;
/// Seconds by which the lifetimes of a message and its copy may differ, since they are read one after the other.
const EXPIRY_SLACK: u32 = 5;

/// What some filters have found.
#[derive(Default)]
pub struct Retained {
    /// PUBLISH packets by topic.
    packets: BTreeMap<String, Frame>,
    /// The filters that the broker did not accept.
    pub refused: Vec<String>,
}

impl Retained {
    pub fn topics(&self) -> impl Iterator<Item = String> {
        self.packets.keys().cloned()
    }

    /// Whether the topic may have a retained message that was missed: none was read for it, and the broker refused a
    /// subscription whose filter matches it.
    pub fn may_hide(&self, name: &str) -> bool {
        let covers = |filter: &String| {
            let matches = |key: fn(Translation, &str) -> String| {
                topic::matches(&key(Translation::Plain, filter), key(Translation::Plain, name).as_bytes())
            };
            matches(Translation::key) || matches(Translation::exact_key)
        };
        !self.packets.contains_key(name) && self.refused.iter().any(covers)
    }

    fn get(&self, topic: &str) -> Option<Publish<'_>> {
        let Ok(Packet::Publish(publish)) = self.packets.get(topic)?.packet(VERSION) else { return None };
        Some(publish)
    }

    /// A hash of the payload and the properties that no broker changes, in an order that is the same for all brokers.
    pub fn digest(&self, topic: &str) -> Option<Digest> {
        let publish = self.get(topic)?;
        let mut encoded = Vec::new();
        for wanted in [id::CONTENT_TYPE, id::RESPONSE_TOPIC, id::CORRELATION_DATA, id::USER_PROPERTY] {
            for (_, value) in publish.properties.iter().filter(|(found, _)| *found == wanted) {
                properties::put(&mut encoded, wanted, value);
            }
        }
        // A zero byte separates the properties from the payload, since no property has the identifier 0.
        let hash = Sha256::new().chain_update(encoded).chain_update([0_u8]).chain_update(publish.payload).finalize();
        Some((&hash[..]).get_u64())
    }

    /// Whether it has the same message as `other`, with a later expiry.
    pub fn renews(&self, other: &Retained, topic: &str) -> bool {
        let lifetime = |all: &Retained| {
            all.get(topic).and_then(|publish| publish.properties.number(id::MESSAGE_EXPIRY)).unwrap_or(u32::MAX)
        };
        lifetime(self) > lifetime(other).saturating_add(EXPIRY_SLACK) && self.digest(topic) == other.digest(topic)
    }
}

/// Sets each of `topics` in a Warren cluster to its message in `wanted`, or clears it if there is none. Subscribers do
/// not receive these publishes.
pub async fn retain(uri: &Uri, topics: &[&String], wanted: &Retained) -> io::Result<()> {
    let mut client = Client::open(uri).await?;
    for topic in topics {
        let properties = Properties::default();
        let empty = Publish { dup: false, qos: Qos::One, retain: true, topic, packet_id: 1, properties, payload: &[] };
        let publish = wanted.get(topic).unwrap_or(empty);
        let topic = &format!("{RETAIN_ONLY}{topic}");
        write::publish_head(client.output(), VERSION, &Publish { topic, dup: false, packet_id: 1, ..publish });
        client.output().extend_from_slice(publish.payload);
        if publish.qos != Qos::Zero {
            client.reply(kind::PUBACK).await?;
        }
    }

    client.ping().await?;
    client.close();
    Ok(())
}

pub async fn read(uri: &Uri, filters: &BTreeSet<String>) -> io::Result<Retained> {
    let mut client = Client::open(uri).await?;
    let mut found = Retained::default();
    let mut bytes = 0;
    let mut filters = filters.iter();
    let mut quiet = 0;
    while quiet < QUIET_PINGS {
        let options = SubscriptionOptions { qos: Qos::One, ..Default::default() };
        let filter = filters.next();
        match filter {
            Some(filter) => write::subscribe(client.output(), VERSION, 1, filter, options),
            None => write::frame(client.output(), kind::PINGREQ, &[]),
        }
        loop {
            let frame = client.next().await?;
            match frame.kind {
                kind::SUBACK if frame.body.last().is_some_and(|code| *code < 0x80) => break,
                kind::SUBACK => {
                    found.refused.extend(filter.cloned());
                    break;
                }
                kind::PINGRESP => {
                    quiet += 1;
                    break;
                }
                _ => {}
            }
            let Packet::Publish(publish) = frame.packet(VERSION).map_err(io::Error::other)? else { continue };
            if publish.qos != Qos::Zero {
                write::ack(client.output(), VERSION, Ack::Puback, publish.packet_id, Reason::SUCCESS);
            }
            if publish.retain {
                (quiet, bytes) = (0, bytes + frame.body.len());
                found.packets.insert(publish.topic.to_owned(), frame.clone());
            }
            if bytes > MAX_BYTES {
                return Err(io::Error::other(format!("they have more than {} MiB", MAX_BYTES >> 20)));
            }
        }
    }
    client.close();
    Ok(found)
}
