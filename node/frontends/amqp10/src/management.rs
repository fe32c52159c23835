//! Carries the topology API in AMQP messages.

use bytes::{Bytes, BytesMut};
use warren_env::time::Instant;
use warren_proto::amqp10::{
    Decode, DecodeError, Encode, Properties, Unrepresentable, Value, descriptor, write_array, write_descriptor,
    write_list, write_map,
};
use warren_topology_api::{ApiError, Document, Request, Response};

use crate::context::Context;
use crate::fault::Fault;
use crate::settings::ErrorScope;

pub const ADDRESS: &str = "/management";
/// The largest request that is executed, in bytes. Decoded, a body takes up to 40 times its size.
const MAX_REQUEST: usize = 1 << 20;

/// Executes a request message and returns the response message.
pub async fn execute(cx: &Context, request: &[u8]) -> Result<Bytes, Fault> {
    let (properties, body) = sections(request)?;
    let result = respond(cx, &properties, body, request.len()).await;
    let response = match result {
        Err(ApiError::Unauthorized(text)) if cx.settings.tuning.unauthorized_scope == ErrorScope::Session => {
            return Err(
                Fault::new(warren_proto::amqp10::condition::UNAUTHORIZED_ACCESS, text).with_scope(ErrorScope::Session)
            );
        }
        Err(error) => Response { status: error.status(), body: Document::Text(error.to_string()), location: None },
        Ok(response) => response,
    };
    let mut out = BytesMut::new();
    let status = response.status.to_string();
    let subject = Value::String(status.as_bytes());
    Properties { subject, correlation_id: properties.message_id, ..Properties::default() }.encode(&mut out);
    write_descriptor(&mut out, descriptor::APPLICATION_PROPERTIES);
    write_map(&mut out, |map| map.entry("http:response", "1.1"));
    write_descriptor(&mut out, descriptor::AMQP_VALUE);
    Body(&response.body).encode(&mut out);
    Ok(out.freeze())
}

/// Takes sections in any order, and no body as null: RabbitMQ's Python client sends the body first, proton omits it.
fn sections(mut message: &[u8]) -> Result<(Properties<'_>, Value<'_>), DecodeError> {
    let mut properties = Properties::default();
    let mut body = Value::default();
    while !message.is_empty() {
        let section = Value::read(&mut message)?;
        match section.described() {
            Some((descriptor::PROPERTIES, _)) => properties = Properties::decode(section)?,
            Some((descriptor::DATA..=descriptor::AMQP_VALUE, value)) => body = Value::decode(value)?,
            Some((descriptor::HEADER..=descriptor::FOOTER, _)) => {}
            _ => return Err(DecodeError::Invalid("the request is not a sequence of sections")),
        }
    }
    Ok((properties, body))
}

enum Operation<'a> {
    Topology(Request<'a>),
    ReplaceToken(&'a [u8]),
}

async fn respond(
    cx: &Context,
    properties: &Properties<'_>,
    body: Value<'_>,
    size: usize,
) -> Result<Response, ApiError> {
    let began = Instant::now();
    let result = match operation(properties, body, size) {
        Ok(Operation::Topology(request)) => {
            let timeout = cx.settings.tuning.management_request_timeout;
            return warren_topology_api::handle(&cx.broker, &cx.caller, request, timeout).await;
        }
        Ok(Operation::ReplaceToken(token)) => {
            // Record a refused token so that the connection closes. Clients expect that, rather than an error status.
            if let Err(error) = cx.broker.access().update_secret(&cx.caller.user, token, &cx.caller.vhost).await {
                cx.refused_token.get_or_init(|| error);
            }
            Ok(Response::NO_CONTENT)
        }
        Err(error) => Err(error),
    };
    let line = (properties.subject.as_str().unwrap_or_default(), properties.to.as_str().unwrap_or_default());
    warren_topology_api::report(&cx.broker, &cx.caller, line, began, &result);
    result
}

fn operation<'a>(properties: &Properties<'a>, body: Value<'a>, size: usize) -> Result<Operation<'a>, ApiError> {
    if size > MAX_REQUEST {
        return Err(ApiError::BadRequest(format!("the request is larger than {MAX_REQUEST} bytes")));
    }
    let bad = |text: &str| ApiError::BadRequest(text.to_owned());
    if properties.message_id == Value::Null {
        return Err(bad("the request has no message-id"));
    }
    if properties.reply_to.as_str() != Some("$me") {
        return Err(bad("reply-to must be '$me'"));
    }
    let target = properties.to.as_str().ok_or_else(|| bad("'to' must be the URI of a resource"))?;
    let method = properties.subject.as_str().ok_or_else(|| bad("'subject' must be the method"))?;
    if target.split('?').next() == Some("/auth/tokens") {
        return match (method, body) {
            ("PUT", Value::Binary(token)) => Ok(Operation::ReplaceToken(token)),
            ("PUT", _) => Err(bad("the token must be binary")),
            _ => Err(ApiError::MethodNotAllowed(&["PUT"])),
        };
    }
    let body = match body {
        Value::Null => None,
        Value::Map(map) => {
            Some(map.to_table(Unrepresentable::Fail).ok_or_else(|| bad("unsupported argument type or key"))?)
        }
        _ => return Err(bad("the body must be a map or null")),
    };
    Ok(Operation::Topology(Request { method, target, body }))
}

struct Body<'a>(&'a Document);

impl Encode for Body<'_> {
    fn encode(&self, out: &mut BytesMut) {
        match self.0 {
            Document::Null => Value::Null.encode(out),
            Document::Bool(flag) => flag.encode(out),
            Document::U32(count) => count.encode(out),
            Document::U64(count) => count.encode(out),
            Document::Text(text) => text.as_str().encode(out),
            Document::Texts(texts) => write_array(out, texts.iter().map(|text| Value::String(text.as_bytes()))),
            Document::Arguments(table) => write_map(out, |map| table.iter().for_each(|(key, v)| map.entry(key, v))),
            Document::Object(fields) => {
                write_map(out, |map| fields.iter().for_each(|(key, v)| map.entry(key, Body(v))))
            }
            Document::List(items) => write_list(out, items.iter().map(Body)),
        }
    }
}
