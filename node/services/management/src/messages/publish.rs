//! Publishes one message and waits for its outcome.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde_json::Value;
use warren_broker::operations::Context;
use warren_broker::session::confirms::{Cause, Resolved};
use warren_broker::{
    Attributes, Broker, EventReceiver, PublishOptions, Publisher, QueuedMessage, Route, Session, SessionEvent,
};
use warren_proto::amqp091::PropertiesRef;
use warren_proto::message::{Format, KeysHeader, Message, keys_in, parse_expiration};

use super::{CONFIRM_TIMEOUT, open_session, properties};
use crate::{Code, Error, Result};

const TICK: Duration = Duration::from_millis(100);
/// The size limit of the encoded properties. They must reach a consumer in one frame, which has 128 KiB by default.
const MAX_PROPERTIES: usize = 127 << 10;

/// A message to publish.
#[derive(Debug)]
pub struct Publication<'a> {
    /// Empty for the default exchange.
    pub exchange: &'a str,
    /// At most 255 bytes.
    pub routing_key: &'a str,
    /// AMQP 0-9-1 properties by name.
    pub properties: &'a Value,
    /// The body.
    pub payload: Bytes,
}

/// Publishes with the caller's permissions. Waits until all queues have confirmed, and returns whether the message was
/// routed to any.
#[warren_env::boxed]
pub async fn publish(broker: &Arc<Broker>, caller: &Context, publication: Publication<'_>) -> Result<bool> {
    broker.check_not_standby(&caller.vhost)?;
    if !broker.metadata().await_routes(&caller.vhost).await {
        return Err(Error::new(Code::Timeout, "the message was rejected: this node's metadata is behind"));
    }
    let (route, message) = prepare(broker, caller, publication).await?;
    let room = async {
        while !broker.router().has_room_for_all(&route) {
            tokio::time::sleep(TICK).await;
        }
    };
    let refusal = |_| Error::new(Code::Timeout, "the message was rejected: this node has no room to keep it");
    tokio::time::timeout(CONFIRM_TIMEOUT, room).await.map_err(refusal)?;

    let (mut session, mut events) = open_session(broker, caller);
    session.submit(&route, message, PublishOptions { token: Some(1), mandatory: true })?;
    let outcome = tokio::time::timeout(CONFIRM_TIMEOUT, outcome(&mut session, &mut events)).await;
    drop(session.close());
    let outcome = outcome.map_err(|_| invalid("confirm_timeout: the message may still arrive"))?;
    match outcome.failures.first().map(|failure| failure.cause) {
        None => Ok(outcome.unroutable.is_empty()),
        Some(Cause::Deleted) => Ok(false),
        Some(Cause::Full) => Err(invalid("the message was rejected: check the queue limits")),
        Some(Cause::TooLarge) => Err(invalid("the message was rejected: it is too large for a disk of a queue")),
        Some(Cause::Unavailable) => Err(Error::new(Code::Timeout, "the message was rejected: a queue is unavailable")),
    }
}

async fn prepare(
    broker: &Arc<Broker>,
    caller: &Context,
    publication: Publication<'_>,
) -> Result<(Route, QueuedMessage)> {
    let Publication { exchange, routing_key, properties, payload } = publication;
    let block = properties::parse(properties)?.to_bytes();
    if block.len() > MAX_PROPERTIES {
        return Err(invalid(format!("properties take more than {MAX_PROPERTIES} bytes")));
    }
    let properties = PropertiesRef::parse(&block).map_err(|error| invalid(format!("properties: {error}")))?;
    let mut keys = vec![routing_key.as_bytes()];
    for header in [KeysHeader::Cc, KeysHeader::Bcc] {
        keys.extend(keys_in(properties, header).map_err(invalid)?);
    }
    let mut publisher = Publisher::new(Arc::clone(broker), caller.user.clone(), caller.vhost.clone());
    let route = publisher.with_backend(|publisher| publisher.route(exchange, &keys, Some(&properties))).await?;
    if let Some(claimed) = properties.user_id() {
        publisher.check_user_id(claimed)?;
    }
    let ttl_ms = properties.expiration().map(parse_expiration).transpose();
    let ttl_ms = ttl_ms.map_err(|error| invalid(format!("properties.expiration: {error}")))?;
    let attributes = Attributes { delivery_count: 0, priority: properties.priority(), ttl_ms };
    let has_bcc = properties.headers().is_some_and(|headers| headers.get(KeysHeader::Bcc.name()).is_some());
    let message =
        Message::published(Format::Annotated, &mut BytesMut::new(), exchange, keys[0], &block, has_bcc, payload);
    Ok((route, QueuedMessage { head: message.head().clone(), body: message.body().clone(), attributes }))
}

async fn outcome(session: &mut Session, events: &mut EventReceiver) -> Resolved {
    let mut ticks = tokio::time::interval(TICK);
    loop {
        session.flush();
        if let Some(resolved) = session.take_confirms() {
            return resolved;
        }
        tokio::select! {
            Some(SessionEvent::Queue(event)) = events.recv() => session.handle(event, &mut Vec::new()),
            _ = ticks.tick() => session.tick(&mut Vec::new()),
        }
    }
}

fn invalid(reason: impl ToString) -> Error {
    Error::new(Code::Invalid, reason.to_string())
}
