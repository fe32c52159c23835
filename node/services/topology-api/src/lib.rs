//! Queues, exchanges and bindings as resources with HTTP semantics, for any transport.
//!
//! An adapter turns what it received into a [`Request`], calls [`handle`], and renders the [`Document`] of the
//! [`Response`] or the [`ApiError`]. Every request may be repeated after a lost response.

mod bindings;
mod error;
mod exchanges;
mod fields;
#[doc(hidden)]
pub mod fuzzing;
mod queues;
mod report;
mod target;

use std::time::Duration;

use warren_broker::Broker;
use warren_broker::operations::Context;
use warren_env::time::Instant;
use warren_proto::table::FieldTable;

pub use error::ApiError;
pub use report::report;
use target::{Target, name};

/// A request within the caller's virtual host.
#[derive(Debug)]
pub struct Request<'a> {
    /// `GET`, `PUT`, `POST` or `DELETE`.
    pub method: &'a str,
    /// The percent-encoded path and query, such as `/queues/orders`.
    pub target: &'a str,
    /// The properties of the object to create.
    pub body: Option<FieldTable>,
}

/// The result of a request that succeeded.
#[derive(Debug, PartialEq)]
pub struct Response {
    /// 200, 201 or 204.
    pub status: u16,
    /// Null with status 204.
    pub body: Document,
    /// The path of a new binding.
    pub location: Option<String>,
}

/// A response body. It keeps the distinctions that AMQP 1.0 clients depend on; JSON may drop them.
#[derive(Debug, PartialEq)]
pub enum Document {
    /// No content.
    Null,
    /// A flag.
    Bool(bool),
    /// A small count.
    U32(u32),
    /// A large count.
    U64(u64),
    /// A string.
    Text(String),
    /// An array of strings.
    Texts(Vec<String>),
    /// Arguments, with the types that they were declared with.
    Arguments(FieldTable),
    /// Named fields.
    Object(Vec<(&'static str, Document)>),
    /// A collection.
    List(Vec<Document>),
}

impl Document {
    fn text(text: &str) -> Self {
        Document::Text(text.to_owned())
    }

    fn arguments(stored: &[u8]) -> Self {
        Document::Arguments(FieldTable::decode_bare(stored).unwrap_or_default())
    }
}

impl Response {
    /// Status 204.
    pub const NO_CONTENT: Response = Response { status: 204, body: Document::Null, location: None };

    fn ok(body: Document) -> Self {
        Response { status: 200, body, location: None }
    }
}

/// Authorises, executes, logs and counts a request. After `timeout` it fails with [`ApiError::Unavailable`].
#[warren_env::boxed]
pub async fn handle(
    broker: &Broker,
    caller: &Context,
    request: Request<'_>,
    timeout: Duration,
) -> Result<Response, ApiError> {
    let line = (request.method, request.target);
    let began = Instant::now();
    let result = tokio::time::timeout(timeout, dispatch(broker, caller, request)).await.unwrap_or_else(|_| {
        Err(ApiError::Unavailable("the request timed out and its outcome is unknown; it is safe to retry".into()))
    });
    report(broker, caller, line, began, &result);
    result
}

async fn dispatch(broker: &Broker, caller: &Context, request: Request<'_>) -> Result<Response, ApiError> {
    let target = Target::parse(request.target)?;
    let allowed = match target.segments[..] {
        ["queues" | "exchanges", _] => &["GET", "PUT", "DELETE"][..],
        ["queues", _, "messages"] | ["bindings", _] => &["DELETE"],
        ["bindings"] => &["GET", "POST"],
        _ => return Err(ApiError::NotFound("unknown resource".into())),
    };
    let body = request.body.unwrap_or_default();
    match (request.method, &target.segments[..]) {
        (method @ ("GET" | "DELETE"), _) if allowed.contains(&method) && !body.is_empty() => {
            Err(ApiError::BadRequest(format!("a {method} request takes no body")))
        }
        ("GET", ["queues", queue]) => queues::get(broker, caller, &name(queue)?).await,
        ("PUT", ["queues", queue]) => queues::declare(broker, caller, name(queue)?, body).await,
        ("DELETE", ["queues", queue]) => queues::delete(broker, caller, &name(queue)?, &target).await,
        ("DELETE", ["queues", queue, "messages"]) => queues::purge(broker, caller, &name(queue)?).await,
        ("GET", ["exchanges", exchange]) => exchanges::get(broker, caller, &name(exchange)?).await,
        ("PUT", ["exchanges", exchange]) => exchanges::declare(broker, caller, name(exchange)?, body).await,
        ("DELETE", ["exchanges", exchange]) => exchanges::delete(broker, caller, &name(exchange)?).await,
        ("GET", ["bindings"]) => bindings::list(broker, caller, &target).await,
        ("POST", ["bindings"]) => bindings::bind(broker, caller, body).await,
        ("DELETE", ["bindings", id]) => bindings::unbind(broker, caller, id).await,
        _ => Err(ApiError::MethodNotAllowed(allowed)),
    }
}
