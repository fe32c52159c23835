//! A *take*: reads the messages of a Warren queue and their state through the HTTP API, without delivering them, and
//! deletes those that have moved.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::{Value, json};
use warren_proto::amqp091::PutTerms;
use warren_proto::message::{DeliveryCounts, Message};

use super::source::Delivery;
use crate::api::{Api, Name, path, text};
use crate::error::{Error, Result};

/// The source's reply to one step.
#[derive(Deserialize)]
pub struct Page {
    cursor: Value,
    /// How many of the moved messages were still there.
    pub deleted: u64,
    /// The ready and delayed messages that remain in the queue.
    pub left: u64,
    /// Clients use the queue, so its ready messages must be fetched over AMQP instead.
    pub shared: bool,
    pub messages: Vec<Taken>,
}

#[derive(Deserialize)]
pub struct Taken {
    content: String,
    delivery_count: u32,
    expires_at: Option<u64>,
    due_at: Option<u64>,
}

pub struct Take<'a> {
    api: &'a Api,
    resource: String,
    cursor: Value,
    is_shared: bool,
}

impl<'a> Take<'a> {
    pub fn new(api: &'a Api, (vhost, name): &Name, is_shared: bool) -> Self {
        Take { api, resource: path(&["queues", vhost, name, "take"]), cursor: Value::Null, is_shared }
    }

    /// Deletes the messages at these positions of the last page, and reads up to `count` more. A cursor is valid only
    /// once, so a failed request is not retried.
    pub fn step(&mut self, moved: &[u64], count: u16) -> Result<Page> {
        let request = json!({"cursor": self.cursor, "moved": moved, "count": count, "shared": self.is_shared});
        let failed = |reason: String| Error::Request { request: format!("POST /api/{}", self.resource), reason };
        let reply = self.api.http.send("POST", &self.resource, &request.to_string());

        let mut page: Page = match reply.map_err(|error| failed(error.to_string()))? {
            (200, body) => serde_json::from_slice(&body).map_err(|_| failed("the reply is no page".into()))?,
            (status, body) => {
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                return Err(failed(format!("HTTP {status} {}", text(&body, "reason"))));
            }
        };
        self.cursor = page.cursor.take();
        Ok(page)
    }
}

impl Taken {
    /// Converts the message to a delivery: in its stored form for a target with exact puts, or else as a consumer would
    /// get it. `None` if it is malformed.
    pub fn into_delivery(self, tag: u64, is_exact: bool) -> Option<Delivery> {
        let Taken { content, delivery_count, expires_at, due_at } = self;
        let mut message = Message::parse(Bytes::from(STANDARD.decode(content).ok()?)).ok()?;
        let mut properties = BytesMut::new();
        if !is_exact {
            message = message.into_amqp091();
            message.write_delivered_properties(DeliveryCounts::default(), &mut properties);
        }

        let head = is_exact.then(|| message.head().clone());
        Some(Delivery {
            tag,
            is_redelivered: false,
            exchange: message.exchange().to_owned(),
            routing_key: message.routing_key().to_vec(),
            properties: properties.freeze(),
            body: message.body().clone(),
            terms: PutTerms { head, delivery_count, expires_at, due_at, after_previous: false },
        })
    }
}
