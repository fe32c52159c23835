//! Reads the mark of a queue: from Warren itself, or else from what AMQP and the HTTP API tell.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use sha2::{Digest, Sha256};
use warren_client::amqp091;
use warren_metastore::records::QueueMark;
use warren_proto::amqp091::{EXACT_PUTS, FieldTable, QueueDeclare, ShortStr};

use super::snapshot::least;
use crate::amqp::{Amqp, Channel};
use crate::api::{Api, Name, path, text};
use crate::error::Result;

/// How long a broker's statistics may lag. RabbitMQ's channels report every five seconds, and so does its collector.
pub const STATS_TIMEOUT: Duration = Duration::from_secs(15);
pub const STATS_POLL: Duration = Duration::from_millis(500);

/// Milliseconds since 1970, as deadlines are given.
pub fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}

/// `None` if the queue does not exist.
pub fn read(target: &mut Amqp, api: Option<&Api>, (vhost, name): &Name) -> Result<Option<QueueMark>> {
    if let Some(mark) = target.with(vhost, |channel| ask(channel, name))? {
        return Ok(Some(mark));
    }

    let Some(counts) = target.with(vhost, |channel| channel.count(name))? else { return Ok(None) };
    let mark = QueueMark {
        depth: counts.message_count.into(),
        has_consumers: counts.consumer_count > 0,
        ..QueueMark::default()
    };
    let Some(api) = api else { return Ok(Some(mark)) };

    let queue = api.get(&path(&["queues", vhost, name]))?;
    let node = api.get(&path(&["nodes", text(&queue, "node")]))?;
    let process = Sha256::digest(format!("{} {}", node["name"], node["os_pid"]));
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let stats = &queue["message_stats"];
    Ok(Some(QueueMark {
        process: u64::from_be_bytes(std::array::from_fn(|at| process[at])),
        started_ms: node["uptime"].as_u64().map_or(0, |uptime| now_ms().saturating_sub(uptime)),
        is_replicated: matches!(text(&queue, "type"), "quorum" | "stream"),
        depth: mark.depth + number(&queue["messages_delayed"]),
        message_ttl_ms: least(&queue, "message-ttl"),
        published: number(&stats["publish"]),
        delivered: number(&stats["deliver_get"]),
        ..mark
    }))
}

/// `None` if the broker tells no mark, or lacks the queue.
pub fn ask(channel: &mut Channel, name: &str) -> Result<Option<QueueMark>, amqp091::Error> {
    if channel.client.server_properties().get("warren_version").is_none() {
        return Ok(None);
    }

    let arguments = FieldTable::new().with("mark-of", name);
    let question =
        QueueDeclare { queue: ShortStr::truncated(EXACT_PUTS), passive: true, arguments, ..Default::default() };
    let reply = match channel.declare(question) {
        // The queue does not exist, or this user may not ask for its mark.
        Ok(None) | Err(amqp091::Error::ChannelClosed(403, _)) => return Ok(None),
        Ok(Some(reply)) => reply,
        Err(error) => return Err(error),
    };
    let mark = STANDARD.decode(reply.queue.as_bytes()).ok().and_then(|bytes| QueueMark::from_bytes(&bytes));
    mark.map(Some).ok_or(amqp091::Error::Unexpected)
}
