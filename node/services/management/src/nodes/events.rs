//! This node's events as a stream of text.

use std::time::Duration;

use tokio::sync::mpsc;
use warren_broker::events::{Event, Watcher};
use warren_broker::{Broker, field_json};
use warren_metastore::projections::ResourcePattern;

use crate::{Actor, Code, Error, Result};

/// A chunk is sent once it has reached this many bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// Only a send shows that the reader has left, so an empty chunk is sent after this long without an event.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// The events whose names match `pattern`, one JSON object a line, until the receiver is dropped. The stream ends with
/// an error rather than leave out an event.
pub fn follow(broker: &Broker, actor: &Actor, pattern: &str) -> Result<mpsc::Receiver<Result<String>>> {
    actor.require_administrator()?;
    if let Some(error) = ResourcePattern::fault(pattern) {
        return Err(Error::new(Code::Invalid, format!("invalid pattern: {error}")));
    }
    let watcher = broker.metadata().events().watch();
    let watcher = watcher.ok_or_else(|| Error::new(Code::Unavailable, "too many readers follow this node's events"))?;
    let (chunks, receiver) = mpsc::channel(1);
    tokio::spawn(relay(watcher, ResourcePattern::new(pattern), chunks));
    Ok(receiver)
}

async fn relay(watcher: Watcher, pattern: ResourcePattern, chunks: mpsc::Sender<Result<String>>) {
    loop {
        let mut chunk = String::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(event) = watcher.pop()
        {
            if pattern.matches(event.kind.routing_key()) {
                chunk.push_str(&line(&event));
            }
        }
        let chunk = match watcher.dropped() {
            0 => Ok(chunk),
            _ => Err(Error::new(Code::Unavailable, "events were dropped: they are read more slowly than they occur")),
        };
        if chunks.send(chunk).await.is_err() {
            return;
        }
        let _ = tokio::time::timeout(KEEPALIVE, watcher.ready()).await;
    }
}

fn line(event: &Event) -> String {
    let mut fields = field_json::encoded(&event.fields);
    fields["event"] = event.kind.routing_key().into();
    fields["timestamp_in_ms"] = event.at_ms.into();
    format!("{fields}\n")
}
