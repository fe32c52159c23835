//! Fetching messages, and looking at them where they are.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use warren_broker::operations::Context;
use warren_broker::queue_rpc::protocol::Body;
use warren_broker::{Broker, Session, Settlement};
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp091::PropertiesRef;
use warren_proto::message::{DeliveryCounts, Message};

use super::{CONFIRM_TIMEOUT, open_session, properties};
use crate::peer_commands::LOCAL_PEEK;
use crate::wire::Request;
use crate::{Code, Error, Progress, Result, peers};

/// A fetch takes no further message once it holds this many bytes or has run this long.
const GET_BYTES: usize = 32 << 20;
const GET_TIME: Duration = Duration::from_secs(10);
/// The approximate size of a message's JSON view without its payload.
const VIEW_BYTES: usize = 1024;

/// How payloads are shown.
#[derive(Debug, Clone, Copy)]
pub struct Rendering {
    /// Use base64 even for UTF-8.
    pub base64: bool,
    /// Bytes to show at most.
    pub truncate: usize,
}

/// How much one fetch takes.
#[derive(Debug, Clone, Copy)]
pub struct Amount {
    /// Messages at most.
    pub count: usize,
    /// It takes no further message once the payloads have this many bytes.
    pub payload_bytes: usize,
}

/// Fetches messages and then settles them all. After an error they are requeued instead.
#[warren_env::boxed]
pub async fn get(
    broker: &Broker,
    caller: &Context,
    queue: &str,
    amount: Amount,
    settlement: Settlement,
    rendering: Rendering,
) -> Result<Vec<Value>> {
    broker.check_not_standby(&caller.vhost)?;
    let queue = broker.topology().queue_to_read(caller, queue).await?;
    if !matches!(settlement, Settlement::Requeue { .. }) {
        broker.polls().note(queue.group);
    }
    let (mut session, _events) = open_session(broker, caller);
    let fetched = fetch(&mut session, &queue, amount, rendering).await;
    let _ = session.settle(0, true, if fetched.is_ok() { settlement } else { Settlement::Requeue { failed: false } });
    // Return the messages even if closing times out: the settlements may still be applied and remove them from the
    // queue.
    let _ = tokio::time::timeout(CONFIRM_TIMEOUT, session.close()).await;
    fetched
}

async fn fetch(
    session: &mut Session,
    queue: &Arc<QueueTarget>,
    amount: Amount,
    rendering: Rendering,
) -> Result<Vec<Value>> {
    let mut views = Vec::new();
    let mut bytes = 0;
    let mut payload_bytes = 0;
    let start = Instant::now();
    while views.len() < amount.count
        && payload_bytes < amount.payload_bytes
        && bytes < GET_BYTES
        && start.elapsed() < GET_TIME
    {
        let Some((message, behind)) = session.get(queue, false).await? else { break };
        bytes += VIEW_BYTES + message.container.len();
        let counts = (message.acquired_count, message.delivery_count);
        let fetched = view(message.container, message.redelivered, counts, behind, rendering)?;
        payload_bytes += fetched["payload_bytes"].as_u64().unwrap_or_default() as usize;
        views.push(fetched);
    }
    Ok(views)
}

/// Reads up to `count` ready messages from `offset` on. Order, flags and delivery counts stay as they are.
pub async fn peek(
    broker: &Broker,
    caller: &Context,
    queue: &str,
    offset: usize,
    count: usize,
    rendering: Rendering,
) -> Result<Vec<Value>> {
    let target = broker.topology().queue_to_read(caller, queue).await?;
    let leader = broker.router().locate_leader(&target, peers::TIMEOUT).await;
    let leader = leader.filter(|node| peers::is_up(broker, *node)).ok_or_else(unavailable)?;
    let peek = Peek { vhost: caller.vhost.to_string(), queue: queue.to_owned(), offset, count, rendering };
    if leader == broker.me() {
        return peek_for_peer(broker, &peek.request()).await;
    }
    peers::forward(broker, leader, LOCAL_PEEK, &peek, CONFIRM_TIMEOUT, &Progress::default()).await
}

/// The arguments of [`LOCAL_PEEK`].
pub struct Peek {
    pub(crate) vhost: String,
    pub(crate) queue: String,
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) rendering: Rendering,
}

impl Peek {
    pub(crate) fn request(&self) -> Request {
        Request { vhost: self.vhost.clone(), ..Request::default() }
            .with("queue", self.queue.as_str())
            .with("offset", self.offset)
            .with("count", self.count)
            .with("base64", self.rendering.base64)
            .with("truncate", self.rendering.truncate)
    }
}

/// Serves a [`peek`] on the queue's node.
#[warren_env::boxed]
pub async fn peek_for_peer(broker: &Broker, request: &Request) -> Result<Vec<Value>> {
    let queue = broker.topology().existing_queue(&request.vhost, request.text("queue")?)?;
    let offset = request.integer("offset")?;
    let count = request.integer("count")?;
    let rendering = Rendering { base64: request.flag("base64"), truncate: request.integer("truncate")? as usize };
    let (_, stats) = broker.local_queue_stats(Some(&[queue.group])).await.pop().ok_or_else(unavailable)?;
    let messages = broker.peek_local(&queue, offset as usize, count as usize).await.ok_or_else(unavailable)?;
    let mut views = Vec::new();
    for (position, message) in (offset..).zip(messages) {
        // Skip a message that was consumed while it was being read.
        let Body::Here(container) = message.body else { continue };
        let counts =
            if queue.location().is_group() { (message.acquired_count, message.delivery_count) } else { (0, 0) };
        let behind = stats.ready.saturating_sub(position + 1);
        views.push(view(container, message.acquired_count > 0, counts, behind, rendering)?);
    }
    Ok(views)
}

fn unavailable() -> Error {
    Error::new(Code::Timeout, "the queue has no reachable leader")
}

fn view(
    container: Bytes,
    redelivered: bool,
    (acquired, failed): (u32, u32),
    behind: u64,
    rendering: Rendering,
) -> Result<Value> {
    let message = Message::parse(container).map_err(Error::internal)?;
    let is_dead_letter = message.is_dead_lettered();
    let message = message.into_amqp091();
    let mut block = BytesMut::new();
    let counts = DeliveryCounts { acquired: acquired.into(), failed: (failed > 0).then_some(failed.into()) };
    message.write_delivered_properties(counts, &mut block);
    let mut properties =
        PropertiesRef::locate(&block).and_then(|found| found.to_properties()).map_err(Error::internal)?;
    properties.headers = properties.headers.as_ref().map(properties::with_binary_as_text);
    let body = message.body();
    let (encoding, payload) = match std::str::from_utf8(body) {
        Ok(text) if !rendering.base64 => ("string", text[..text.floor_char_boundary(rendering.truncate)].to_owned()),
        _ => ("base64", BASE64_STANDARD.encode(&body[..body.len().min(rendering.truncate)])),
    };
    let mut view = json!({
        "exchange": message.exchange(),
        "routing_key": message.routing_key_lossy(),
        "redelivered": redelivered,
        "message_count": behind,
        "properties": properties::render(properties),
        "payload": payload,
        "payload_bytes": body.len(),
        "payload_encoding": encoding,
    });
    if !is_dead_letter && view["properties"]["headers"].get("x-death").is_some() {
        view["deaths_from_publisher"] = true.into();
    }
    Ok(view)
}
