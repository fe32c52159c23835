//! `/bindings` and `/bindings/ID`, where the id is `src=X;dstq=Q;key=K;args=HASH`, with `dste` for an exchange.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use warren_broker::direct_reply::REPLY_TO;
use warren_broker::operations::{BindingSpec, Context};
use warren_broker::{Broker, BrokerError};
use warren_metastore::records::{Binding, BindingNode, DestinationKind};
use warren_proto::path::{MAX_NAME, decode_segment, encode_segment};
use warren_proto::table::FieldTable;

use crate::fields::Fields;
use crate::target::{Target, checked_name};
use crate::{ApiError, Document, Response};

#[warren_env::boxed]
pub async fn bind(broker: &Broker, caller: &Context, body: FieldTable) -> Result<Response, ApiError> {
    let known = ["source", "destination_queue", "destination_exchange", "binding_key", "arguments"];
    let fields = Fields::new("binding", body, &known)?;
    let queue = fields.text("destination_queue")?;
    let exchange = fields.text("destination_exchange")?;
    let key = fields.text("binding_key")?.unwrap_or_default();
    let arguments = fields.arguments()?;
    let spec = BindingSpec { arguments, ..spec(fields.text("source")?, queue, exchange, key)? };
    let location = Some(location(&spec, &spec.arguments));
    broker.topology().bind(caller, spec).await.map_err(ApiError::in_body)?;
    Ok(Response { location, ..Response::NO_CONTENT })
}

#[warren_env::boxed]
pub async fn list(broker: &Broker, caller: &Context, target: &Target<'_>) -> Result<Response, ApiError> {
    let key = target.parameter("key")?;
    let spec = spec(
        target.parameter("src")?,
        target.parameter("dstq")?,
        target.parameter("dste")?,
        key.clone().unwrap_or_default(),
    )?;
    match broker.topology().check_binding(caller, &spec).await {
        Ok(()) | Err(BrokerError::ResourceLocked(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let all = between(broker, caller, &spec)?;
    let matching = all.iter().filter(|binding| key.is_none() || *binding.key == *spec.key);
    let bindings = matching.filter_map(|binding| {
        let spec = BindingSpec { key: binding.key.to_vec(), ..spec.clone() };
        Some(describe(&spec, FieldTable::decode_bare(&binding.arguments).ok()?))
    });
    Ok(Response::ok(Document::List(bindings.collect())))
}

#[warren_env::boxed]
pub async fn unbind(broker: &Broker, caller: &Context, id: &str) -> Result<Response, ApiError> {
    let (mut spec, wanted) = parse_id(id)?;
    broker.topology().check_binding(caller, &spec).await?;
    if !wanted.is_empty() {
        let stored = || arguments_by_hash(broker, caller, &spec, &wanted).transpose();
        let Some(arguments) = broker.metadata().find(stored).await else { return Ok(Response::NO_CONTENT) };
        spec.arguments = arguments?;
    }
    broker.topology().unbind(caller, spec).await?;
    Ok(Response::NO_CONTENT)
}

fn spec(
    source: Option<String>,
    queue: Option<String>,
    exchange: Option<String>,
    key: String,
) -> Result<BindingSpec, ApiError> {
    let (source, kind, destination) = match (source, queue, exchange) {
        (_, Some(queue), _) if queue.starts_with(REPLY_TO) => {
            return Err(ApiError::BadRequest("a direct reply-to address cannot be bound".into()));
        }
        (Some(source), Some(queue), None) => (source, DestinationKind::Queue, queue),
        (Some(source), None, Some(exchange)) => (source, DestinationKind::Exchange, exchange),
        _ => return Err(ApiError::BadRequest("a binding needs a source and exactly one destination".into())),
    };
    let source = checked_name(source)?;
    let destination = checked_name(destination)?;
    if key.len() > MAX_NAME {
        return Err(ApiError::BadRequest(format!("the binding key is longer than {MAX_NAME} bytes")));
    }
    if source.is_empty() || (kind == DestinationKind::Exchange && destination.is_empty()) {
        return Err(ApiError::default_exchange());
    }
    Ok(BindingSpec { source, kind, destination, key: key.into_bytes(), arguments: FieldTable::new() })
}

/// The binding without its arguments, and their hash.
fn parse_id(id: &str) -> Result<(BindingSpec, String), ApiError> {
    let parts: Vec<&str> = id.split(';').collect();
    let part = |at: usize, prefix| decode_segment(parts.get(at)?.strip_prefix(prefix)?).map(String::from);
    let queue = part(1, "dstq=");
    let exchange = part(1, "dste=");
    match (part(0, "src="), part(2, "key="), part(3, "args=")) {
        (source @ Some(_), Some(key), Some(hash)) if parts.len() == 4 && queue.is_some() != exchange.is_some() => {
            Ok((spec(source, queue, exchange, key)?, hash))
        }
        _ => Err(ApiError::BadRequest(format!("bad binding path segment '{id}'"))),
    }
}

fn between(broker: &Broker, caller: &Context, spec: &BindingSpec) -> Result<Vec<Binding>, ApiError> {
    Binding::list_between(&broker.metadata().tree(), &caller.vhost, &spec.source, spec.kind, &spec.destination)
        .map_err(|error| ApiError::Internal(error.to_string()))
}

/// The arguments of the binding with this source, destination, key and [`hash`].
fn arguments_by_hash(
    broker: &Broker,
    caller: &Context,
    spec: &BindingSpec,
    wanted: &str,
) -> Result<Option<FieldTable>, ApiError> {
    let Ok(digest) = URL_SAFE_NO_PAD.decode(wanted) else { return Ok(None) };
    let of = BindingNode {
        vhost: caller.vhost.clone(),
        source: spec.source.as_str().into(),
        destination_kind: spec.kind,
        destination: spec.destination.as_str().into(),
        key: spec.key.as_slice().into(),
    };
    let found =
        of.find_by_digest(&broker.metadata().tree(), &digest).map_err(|error| ApiError::Internal(error.to_string()))?;
    let arguments = found.and_then(|binding| FieldTable::decode_bare(&binding.arguments).ok());
    Ok(arguments.filter(|arguments| hash(arguments) == wanted))
}

/// Hashes the stored form, which is what tells bindings apart. Clients keep locations, so this must never change.
fn hash(arguments: &FieldTable) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    URL_SAFE_NO_PAD.encode(&Sha256::digest(arguments.sorted().to_bytes())[..12])
}

fn location(spec: &BindingSpec, arguments: &FieldTable) -> String {
    let kind = match spec.kind {
        DestinationKind::Queue => "dstq",
        DestinationKind::Exchange => "dste",
    };
    let [source, destination, key] =
        [spec.source.as_bytes(), spec.destination.as_bytes(), &spec.key].map(encode_segment);
    format!("/bindings/src={source};{kind}={destination};key={key};args={}", hash(arguments))
}

fn describe(spec: &BindingSpec, arguments: FieldTable) -> Document {
    let field = match spec.kind {
        DestinationKind::Queue => "destination_queue",
        DestinationKind::Exchange => "destination_exchange",
    };
    let location = location(spec, &arguments);
    Document::Object(vec![
        ("source", Document::text(&spec.source)),
        (field, Document::text(&spec.destination)),
        ("binding_key", Document::text(&String::from_utf8_lossy(&spec.key))),
        ("arguments", Document::Arguments(arguments)),
        ("location", Document::Text(location)),
    ])
}
