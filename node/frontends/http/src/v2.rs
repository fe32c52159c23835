//! API v2: the resources of AMQP 1.0 management, as JSON over HTTP.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use warren_broker::field_json;
use warren_proto::table::{FieldTable, FieldValue};
use warren_topology_api::{self as topology, Document, Request};

use crate::body::MAX_TABLE;
use crate::reply::{self, with_header};
use crate::{ApiError, Call, Result, Role, Route, no_content};

const TIMEOUT: Duration = Duration::from_secs(30);
const BINARY: &str = "$binary";
const TIMESTAMP: &str = "$timestamp";

pub fn routes() -> Vec<Route> {
    let route = |pattern, summary| Route::new(pattern, Role::Management, summary, handle);
    vec![
        route("GET /v2/vhosts/{vhost}/queues/{queue}", "Get a queue"),
        route("PUT /v2/vhosts/{vhost}/queues/{queue}", "Declare a queue").own_entries().body(&[
            "durable:boolean?",
            "auto_delete:boolean?",
            "arguments:object?",
        ]),
        route("DELETE /v2/vhosts/{vhost}/queues/{queue}", "Delete a queue")
            .own_entries()
            .query(&["if_empty:boolean?", "if_unused:boolean?"]),
        route("DELETE /v2/vhosts/{vhost}/queues/{queue}/messages", "Purge a queue").own_entries(),
        route("GET /v2/vhosts/{vhost}/exchanges/{exchange}", "Get an exchange"),
        route("PUT /v2/vhosts/{vhost}/exchanges/{exchange}", "Declare an exchange").own_entries().body(&[
            "type:string?",
            "durable:boolean?",
            "auto_delete:boolean?",
            "internal:boolean?",
            "arguments:object?",
        ]),
        route("DELETE /v2/vhosts/{vhost}/exchanges/{exchange}", "Delete an exchange").own_entries(),
        route("GET /v2/vhosts/{vhost}/bindings", "Find bindings").query(&[
            "src:string",
            "dstq:string?",
            "dste:string?",
            "key:string?",
        ]),
        route("POST /v2/vhosts/{vhost}/bindings", "Bind").recorded_as("bind").body(&[
            "source:string",
            "destination_queue:string?",
            "destination_exchange:string?",
            "binding_key:string?",
            "arguments:object?",
        ]),
        route("DELETE /v2/vhosts/{vhost}/bindings/{id}", "Unbind").own_entries(),
    ]
}

async fn handle(call: Call) -> Result {
    let uri = call.head.uri.path_and_query().map_or("", |uri| uri.as_str());
    let vhost_at = call.api.settings.path_prefix.len() + "/api/v2/vhosts/".len();
    let (base, target) = uri.split_at(vhost_at + uri[vhost_at..].find('/').unwrap_or_default());
    let method = if call.head.method == Method::HEAD { "GET" } else { call.head.method.as_str() };
    let request = Request { method, target, body: Some(body(&call)?) };
    let response = topology::handle(&call.broker, &call.context(), request, TIMEOUT).await.map_err(failure)?;
    let reply = match response.status {
        204 => no_content()?,
        201 => with_header(reply::json(StatusCode::CREATED, &render(response.body, base)), "location", uri),
        _ => reply::json(StatusCode::OK, &render(response.body, base)),
    };
    Ok(match response.location {
        Some(path) => with_header(reply, "location", &format!("{base}{path}")),
        None => reply,
    })
}

fn body(call: &Call) -> Result<FieldTable> {
    if call.body.len() > MAX_TABLE {
        return Err(ApiError::bad_request(format!("the body is larger than {MAX_TABLE} bytes")));
    }
    let json = call.json()?;
    if json.flag("exclusive", false)? {
        return Err(ApiError::bad_request("exclusive must be false: no connection would own the queue"));
    }
    untag_all(&field_json::table(&Value::Object(json.0)).map_err(ApiError::bad_request)?)
}

fn failure(error: topology::ApiError) -> ApiError {
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let name = match error {
        topology::ApiError::BadRequest(_) => "bad_request",
        topology::ApiError::Unauthorized(_) => "not_authorised",
        topology::ApiError::Forbidden(_) => "forbidden",
        topology::ApiError::NotFound(_) => "not_found",
        topology::ApiError::MethodNotAllowed(_) => "method_not_allowed",
        topology::ApiError::Conflict(_) => "conflict",
        topology::ApiError::Internal(_) => "internal_server_error",
        topology::ApiError::Unavailable(_) => "timeout",
    };
    ApiError::new(status, name, error)
}

/// Locations become paths on this server by the prefix `base`.
fn render(document: Document, base: &str) -> Value {
    match document {
        Document::Null => Value::Null,
        Document::Bool(flag) => flag.into(),
        Document::U32(count) => count.into(),
        Document::U64(count) => count.into(),
        Document::Text(text) => text.into(),
        Document::Texts(texts) => texts.into(),
        Document::Arguments(table) => tag(&FieldValue::Table(table)),
        Document::List(items) => items.into_iter().map(|item| render(item, base)).collect(),
        Document::Object(fields) => fields
            .into_iter()
            .map(|field| match field {
                (name @ "location", Document::Text(path)) => (name, Value::from(format!("{base}{path}"))),
                (name, value) => (name, render(value, base)),
            })
            .collect(),
    }
}

/// Types that JSON lacks become objects with one tagged field.
fn tag(value: &FieldValue) -> Value {
    match value {
        FieldValue::ByteArray(bytes) => json!({BINARY: BASE64_STANDARD.encode(bytes)}),
        FieldValue::Timestamp(seconds) => json!({TIMESTAMP: seconds.saturating_mul(1000)}),
        FieldValue::Array(items) => items.iter().map(tag).collect(),
        FieldValue::Table(table) => table.iter().map(|(name, value)| (name, tag(value))).collect(),
        plain => field_json::value(plain),
    }
}

fn untag_all(table: &FieldTable) -> Result<FieldTable> {
    let mut untagged = FieldTable::new();
    for (name, value) in table.iter() {
        untagged.push(name, untag(value)?);
    }
    Ok(untagged)
}

fn untag(value: &FieldValue) -> Result<FieldValue> {
    match value {
        FieldValue::Array(items) => Ok(FieldValue::Array(items.iter().map(untag).collect::<Result<_>>()?)),
        FieldValue::Table(table) => match table.iter().collect::<Vec<_>>()[..] {
            [(BINARY, text)] => {
                let bytes = text.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
                Ok(FieldValue::ByteArray(bytes.ok_or_else(|| ApiError::bad_request("$binary must be base64"))?.into()))
            }
            [(TIMESTAMP, FieldValue::I64(ms @ 0..))] => Ok(FieldValue::Timestamp(ms.unsigned_abs() / 1000)),
            [(TIMESTAMP, _)] => Err(ApiError::bad_request("$timestamp must be a non-negative integer")),
            _ => untag_all(table).map(FieldValue::Table),
        },
        plain => Ok(plain.clone()),
    }
}
