//! Bindings, including the implicit one from the default exchange to each queue.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use warren_broker::definitions::exact_binding;
use warren_broker::field_json::encoded;
use warren_broker::operations::BindingSpec;
use warren_metastore::projections::{QueueTarget, View};
use warren_metastore::records::{Binding, BindingNode, DestinationKind};
use warren_proto::table::FieldTable;

use crate::Role::Management;
use crate::listing::Listing;
use crate::reply::with_header;
use crate::{ApiError, Call, Result, Route, created, no_content};

const ESCAPED_IN_KEY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_KEY.remove(b'~');

pub fn routes() -> Vec<Route> {
    let list = |pattern| Route::new(pattern, Management, "List bindings", list).paged();
    // Terraform learns from an empty list that it has to create a binding, and fails on a 404.
    let list_of = |pattern| list(pattern).empty_without_vhost();
    let bind = |pattern| {
        Route::new(pattern, Management, "Bind", bind)
            .recorded_as("bind")
            .body(&["routing_key:string?", "arguments:object?"])
    };
    vec![
        list("GET /bindings"),
        list("GET /bindings/{vhost}"),
        list_of("GET /queues/{vhost}/{queue}/bindings"),
        list_of("GET /exchanges/{vhost}/{source}/bindings/source"),
        list_of("GET /exchanges/{vhost}/{exchange}/bindings/destination"),
        list_of("GET /bindings/{vhost}/e/{source}/q/{queue}"),
        list_of("GET /bindings/{vhost}/e/{source}/e/{exchange}"),
        bind("POST /bindings/{vhost}/e/{source}/q/{queue}"),
        bind("POST /bindings/{vhost}/e/{source}/e/{exchange}"),
        Route::new("GET /bindings/{vhost}/e/{source}/q/{queue}/{props}", Management, "Get a binding", get),
        Route::new("GET /bindings/{vhost}/e/{source}/e/{exchange}/{props}", Management, "Get a binding", get),
        Route::new("DELETE /bindings/{vhost}/e/{source}/q/{queue}/{props}", Management, "Unbind", unbind).own_entries(),
        Route::new("DELETE /bindings/{vhost}/e/{source}/e/{exchange}/{props}", Management, "Unbind", unbind)
            .own_entries(),
    ]
}

fn destination(call: &Call) -> Option<(DestinationKind, &str)> {
    let queue = call.optional_param("queue").map(|name| (DestinationKind::Queue, name));
    queue.or(call.optional_param("exchange").map(|name| (DestinationKind::Exchange, name)))
}

/// The bindings of a virtual host with the source and destination in the path.
fn selected(call: &Call, metadata: &View, name: &str) -> Result<Vec<Binding>> {
    let Some(vhost) = metadata.vhost(name) else { return Ok(Vec::new()) };
    let tree = metadata.tree();
    let mut queues: Vec<_> = match destination(call) {
        _ if !call.selects("source", "") => Vec::new(),
        Some((DestinationKind::Exchange, _)) => Vec::new(),
        Some((DestinationKind::Queue, queue)) => vhost.queue(queue).into_iter().collect(),
        None => vhost.queues().collect(),
    };
    queues.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let declared = match (call.optional_param("source"), destination(call)) {
        (Some(""), _) | (_, Some((_, ""))) => Vec::new(),
        (Some(source), Some((kind, to))) => Binding::list_between(tree, name, source, kind, to)?,
        (Some(source), None) => Binding::list_from(tree, name, source)?,
        (None, Some((kind, to))) => vhost.bindings_to(tree, kind, to)?,
        (None, None) => Binding::list(tree, name)?,
    };
    Ok(queues.into_iter().map(|queue| implicit(queue)).chain(declared).collect())
}

fn implicit(queue: &QueueTarget) -> Binding {
    Binding {
        vhost: queue.vhost.clone(),
        source: Arc::default(),
        destination_kind: DestinationKind::Queue,
        destination: queue.name.clone(),
        key: queue.name.as_bytes().into(),
        arguments: Arc::default(),
    }
}

fn arguments(binding: &Binding) -> FieldTable {
    FieldTable::decode_bare(&binding.arguments).unwrap_or_default()
}

/// Names a binding among those between two objects. Tools store it, so it must never change.
fn properties_key(key: &[u8], arguments: &FieldTable) -> String {
    let key = percent_encode(key, ESCAPED_IN_KEY).to_string();
    match (key.is_empty(), arguments.is_empty()) {
        (true, true) => "~".to_owned(),
        (false, true) => key,
        (_, false) => {
            format!("{key}~{}", BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(arguments.sorted().to_bytes())[..12]))
        }
    }
}

/// A name in the spelling of [`properties_key`]. Tools escape the key once or twice, and RabbitMQ writes `+` for a
/// space.
fn canonical(name: &str) -> String {
    let (key, digest) = name.split_at(name.find('~').unwrap_or(name.len()));
    let key: Vec<u8> = percent_decode_str(&key.replace('+', " ")).collect();
    format!("{}{digest}", percent_encode(&key, ESCAPED_IN_KEY))
}

fn view(binding: &Binding) -> Value {
    let mut view = json!({
        "vhost": &*binding.vhost,
        "source": &*binding.source,
        "destination": &*binding.destination,
        "destination_type": if binding.destination_kind == DestinationKind::Queue { "queue" } else { "exchange" },
        "routing_key": String::from_utf8_lossy(&binding.key),
        "arguments": encoded(&binding.arguments),
        "properties_key": properties_key(&binding.key, &arguments(binding)),
    });
    if let Some(exact) = exact_binding::arguments(binding) {
        view["warren_arguments"] = exact.into();
    }
    view
}

async fn list(call: Call) -> Result {
    let mut listing = Listing::parse(&call)?;
    let metadata = call.broker.metadata().projections().load();
    let mut all = Vec::new();
    for vhost in call.vhosts().await {
        all.extend(warren_env::blocking::in_place(|| selected(&call, &metadata, &vhost))?);
    }
    let names: Vec<&str> = all.iter().map(|binding| &*binding.destination).collect();
    let page = listing.select(&names, &|at| view(&all[at]))?;
    listing.respond(&mut page.into_iter().map(|at| view(&all[at])))
}

/// The bindings that may have this [`properties_key`], found without reading the others.
fn candidates(call: &Call, metadata: &View, name: &str) -> Result<Vec<Binding>> {
    let vhost = call.param("vhost");
    let source = call.param("source");
    let Some((destination_kind, to)) = destination(call).filter(|_| !source.is_empty()) else {
        return selected(call, metadata, vhost);
    };
    let (key, digest) = name.split_once('~').unwrap_or((name, ""));
    let key = percent_decode_str(key).collect();
    let of = BindingNode { vhost: vhost.into(), source: source.into(), destination_kind, destination: to.into(), key };
    let digest = match BASE64_URL_SAFE_NO_PAD.decode(digest) {
        Ok(digest) if digest.is_empty() => Sha256::digest(b"").to_vec(),
        Ok(digest) => digest,
        Err(_) => return Ok(Vec::new()),
    };
    Ok(Vec::from_iter(of.find_by_digest(metadata.tree(), &digest)?))
}

async fn existing(call: &Call) -> Result<Binding> {
    let metadata = call.broker.metadata();
    let name = canonical(call.param("props"));
    let look = || {
        let named = |binding: &Binding| properties_key(&binding.key, &arguments(binding)) == name;
        candidates(call, &metadata.projections().load(), &name).map(|all| all.into_iter().find(named)).transpose()
    };
    metadata.find(look).await.ok_or_else(ApiError::not_found)?
}

async fn get(call: Call) -> Result {
    call.item(view(&existing(&call).await?))
}

fn spec(call: &Call, key: &[u8], arguments: FieldTable) -> Result<BindingSpec> {
    let (kind, name) = destination(call).ok_or_else(ApiError::not_found)?;
    Ok(BindingSpec {
        source: call.param("source").to_owned(),
        kind,
        destination: name.to_owned(),
        key: key.to_vec(),
        arguments,
    })
}

async fn bind(call: Call) -> Result {
    let body = call.json()?;
    let spec = spec(&call, body.short_text("routing_key")?.as_bytes(), body.table("arguments")?)?;
    let segments = [&spec.destination, &properties_key(&spec.key, &spec.arguments)];
    let location = segments.map(|segment| percent_encode(segment.as_bytes(), ESCAPED_IN_PATH).to_string()).join("/");
    call.broker.topology().bind(&call.context(), spec).await?;
    Ok(with_header(created()?, "location", &location))
}

async fn unbind(call: Call) -> Result {
    let binding = existing(&call).await?;
    if binding.source.is_empty() {
        return Err(ApiError::bad_request("bindings of the default exchange cannot be deleted"));
    }
    call.broker.topology().unbind(&call.context(), spec(&call, &binding.key, arguments(&binding))?).await?;
    no_content()
}
