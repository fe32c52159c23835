//! Publishing, fetching and peeking at messages.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use warren_broker::Settlement;
use warren_management::messages::{self, Amount, Publication, Rendering};
use warren_management::routing;

use super::{exchanges, queues};
use crate::Role::Management;
use crate::body::{choice, missing};
use crate::{ApiError, Audit, Call, Json, Result, Route, ok};

const DEFAULT_PEEK: usize = 10;
const MAX_PEEK: usize = 100;
/// The queue skips this many messages at most, and does nothing else meanwhile.
const MAX_OFFSET: usize = 1_000_000;
const ACK_MODES: &[(&str, Settlement)] = &[
    ("ack_requeue_true", Settlement::Requeue { failed: false }),
    ("ack_requeue_false", Settlement::Ack),
    ("reject_requeue_true", Settlement::Requeue { failed: true }),
    ("reject_requeue_false", Settlement::Discard { failed: true }),
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("POST /exchanges/{vhost}/{exchange}/publish", Management, "Publish and await the confirm", publish)
            .audit(Audit::Traffic)
            .body(&["routing_key:string", "properties:object", "payload:string", "payload_encoding:string|base64"]),
        Route::new("POST /exchanges/{vhost}/{exchange}/explain", Management, "Show where a message would go", explain)
            .audit(Audit::ReadOnly)
            .body(&["routing_key:string", "headers:object?"]),
        Route::new("POST /queues/{vhost}/{queue}/get", Management, "Fetch messages", get)
            .audit(Audit::Repeated("get_messages"))
            .body(&[
                "count:integer",
                "ackmode:ack_requeue_true|ack_requeue_false|reject_requeue_true|reject_requeue_false",
                "encoding:auto|base64",
                "truncate:integer?",
            ]),
        Route::new("GET /queues/{vhost}/{queue}/peek", Management, "Read messages without changing the queue", peek)
            .query(&["count:integer?", "offset:integer?", "encoding:auto|base64?", "truncate:integer?"]),
    ]
}

async fn publish(call: Call) -> Result {
    let body = call.json()?;
    let exchange = call.param("exchange");
    exchanges::require(&call, exchange).await?;
    let publication = Publication {
        exchange,
        routing_key: body.text("routing_key").and(body.short_text("routing_key"))?,
        properties: body.table("properties").and(body.value("properties"))?,
        payload: payload(&body, call.api.settings.max_message_size)?.into(),
    };
    call.check_not_blocked()?;
    let routed = messages::publish(&call.broker, &call.context(), publication).await?;
    ok(json!({"routed": routed}))
}

async fn explain(call: Call) -> Result {
    let body = call.json()?;
    let exchange = call.param("exchange");
    exchanges::require(&call, exchange).await?;
    let routing_key = body.text("routing_key")?;
    let headers = body.table("headers")?;
    let explanation = routing::explain(&call.broker, call.param("vhost"), exchange, routing_key, headers).await?;
    ok(json!(explanation))
}

fn payload(body: &Json, limit: usize) -> Result<Vec<u8>> {
    let text = body.value("payload")?.as_str().ok_or_else(|| ApiError::bad_request("payload_not_string"))?;
    let bytes =
        match choice("payload_encoding", body.text("payload_encoding")?, &[("string", false), ("base64", true)])? {
            // Some encoders wrap lines.
            true => BASE64_STANDARD
                .decode(text.replace(['\r', '\n'], ""))
                .map_err(|_| ApiError::bad_request("not_base64: payload is not base64"))?,
            false => text.into(),
        };
    if bytes.len() > limit {
        return Err(ApiError::bad_request(format!("payload is larger than max_message_size ({limit} bytes)")));
    }
    Ok(bytes)
}

fn size(fields: &Json, key: &str, max: usize) -> Result<Option<usize>> {
    let invalid = || ApiError::bad_request(format!("{key} must be from 0 to {max}"));
    fields.integer(key)?.map(|n| usize::try_from(n).ok().filter(|n| *n <= max).ok_or_else(invalid)).transpose()
}

fn rendering(fields: &Json) -> Result<Rendering> {
    Ok(Rendering {
        base64: choice(
            "encoding",
            fields.optional_text("encoding")?.unwrap_or("auto"),
            &[("auto", false), ("base64", true)],
        )?,
        truncate: size(fields, "truncate", usize::MAX)?.unwrap_or(usize::MAX),
    })
}

async fn get(call: Call) -> Result {
    let body = call.json()?;
    let queue = queues::existing(&call).await?;
    let settings = &call.api.settings;
    let max_count = settings.max_get_messages.map_or(usize::MAX, |max| max as usize);
    let count = size(&body, "count", max_count)?.ok_or_else(|| missing("count"))?;
    let amount = Amount { count, payload_bytes: settings.max_get_bytes };
    let settlement = choice("ackmode", body.text("ackmode")?, ACK_MODES)?;
    ok(messages::get(&call.broker, &call.context(), &queue.name, amount, settlement, rendering(&body)?).await?.into())
}

async fn peek(call: Call) -> Result {
    let query = Json(
        ["count", "offset", "encoding", "truncate"]
            .into_iter()
            .map(|key| (key.to_owned(), call.query(key).into()))
            .collect(),
    );
    let queue = queues::existing(&call).await?;
    let rendering = rendering(&query)?;
    // Allow any offset in a stream, which finds a position through its index instead of reading up to it.
    let is_stream = queue.kind == warren_metastore::records::QueueKind::Stream;
    let offset = size(&query, "offset", if is_stream { isize::MAX as usize } else { MAX_OFFSET })?.unwrap_or_default();
    let count = size(&query, "count", MAX_PEEK)?.unwrap_or(DEFAULT_PEEK);
    ok(messages::peek(&call.broker, &call.context(), &queue.name, offset, count, rendering).await?.into())
}
