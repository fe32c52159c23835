//! Export and import of definitions.

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, FromRequest, Multipart, Request};
use axum::http::{Method, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::json;
use sha2::{Digest, Sha256};
use warren_broker::definitions::hash_warnings::HashWarnings;
use warren_broker::definitions::{Document, ImportOptions};
use warren_broker::identity;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_management::{Error, Progress, definitions, prune, vhost_definitions};
use warren_metastore::records::Cluster;
use warren_proto::ids::GroupId;

use crate::Role::Administrator;
use crate::body::missing;
use crate::reply::with_header;
use crate::{ApiError, Audit, Call, Result, Route, no_content, ok};

/// Bytes of the address that an upload redirects to.
const MAX_REDIRECT: usize = 2048;
/// Bytes of the names of users in a warning. Proxies refuse a response whose headers exceed a few kilobytes.
const MAX_WARNED_NAMES: usize = 512;
const SECTIONS: &[&str] = &[
    "users:array?",
    "vhosts:array?",
    "permissions:array?",
    "topic_permissions:array?",
    "parameters:array?",
    "global_parameters:array?",
    "policies:array?",
    "queues:array?",
    "exchanges:array?",
    "bindings:array?",
];

pub fn routes() -> Vec<Route> {
    let export =
        |pattern| Route::new(pattern, Administrator, "Export definitions", export).query(&["download:string?"]);
    let import = |pattern| {
        Route::new(pattern, Administrator, "Import definitions", import)
            .audit(Audit::Stepwise("import_definitions"))
            .body(SECTIONS)
            .query(&["summary:boolean?", "allow_skips:boolean?"])
            .query(super::policies::PLANNED)
    };
    vec![
        export("GET /definitions"),
        export("GET /definitions/{vhost}"),
        export("GET /all-configuration"),
        import("POST /definitions"),
        import("POST /definitions/{vhost}"),
        import("POST /all-configuration"),
        Route::new("POST /prune/{vhost}/{kind}", Administrator, "Delete an exported object unless it is in use", prune)
            .own_entries()
            .body(&["name:string?"]),
    ]
}

async fn export(call: Call) -> Result {
    let is_token =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    let download = call.query("download").filter(|name| !name.is_empty());
    if !download.is_none_or(is_token) {
        return Err(ApiError::bad_request("download must be a file name without spaces or separators"));
    }
    let etag = etag(&call)?;
    let mut response = if call.header("if-none-match").is_some_and(|known| known.contains(&etag)) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        ([("content-type", "application/json")], document(&call)?).into_response()
    };
    if let Some(name) = download {
        response = with_header(response, "content-disposition", &format!("attachment; filename={name}"));
    }
    if call.optional_param("vhost").is_none() {
        for line in HashWarnings::of_cluster(&call.broker.metadata().projections().peek()).lines(MAX_WARNED_NAMES) {
            let quoted = line.replace('\\', r"\\").replace('"', "\\\"");
            response = with_header(response, "warning", &format!("299 - \"{quoted}\""));
        }
    }
    Ok(with_header(response, "etag", &etag))
}

/// The entity tag of the definitions. It is the same on all nodes that have applied the same changes, so that it works
/// behind a load balancer.
fn etag(call: &Call) -> Result<String> {
    let metadata = call.broker.metadata();
    let view = metadata.projections().load();
    let raft = metadata.host().and_then(|host| host.status(GroupId::METADATA));
    // The nodes' copies of the legacy store may diverge, so with that store the tag is valid only for this process.
    let epoch = raft.map_or_else(|| json!([call.broker.sessions().incarnation()]), |status| json!(status.term));
    let state = json!([Cluster::internal_id(view.tree())?, epoch, view.applied().0, call.optional_param("vhost")]);
    let digest = bytes::Bytes::from_owner(Sha256::digest(state.to_string()));
    Ok(format!("\"{}-{:x}\"", identity::VERSION, digest.slice(..16)))
}

fn document(call: &Call) -> Result<Body> {
    if call.head.method == Method::HEAD {
        // Reply to HEAD with a stream of unknown length: an empty body would be announced as `content-length: 0`.
        return Ok(Body::from_stream(futures_util::stream::empty::<warren_management::Result<String>>()));
    }
    let mut chunks = definitions::export(&call.broker, &call.actor(), call.optional_param("vhost"))?;
    Ok(crate::revocable::body(call, None, futures_util::stream::poll_fn(move |cx| chunks.poll_recv(cx))))
}

async fn import(call: Call) -> Result {
    let (text, redirect) = upload(&call).await?;
    let vhost = call.optional_param("vhost").map(str::to_owned);
    let with_summary = call.flag("summary")?;
    let options = ImportOptions {
        is_forced: call.flag("force")?,
        allows_skips: call.flag("allow_skips")?,
        updates_arguments: false,
    };
    let is_dry_run = call.flag("dry_run")?;
    let parse = move || parse(&text, vhost.as_deref());
    let document = warren_env::blocking::spawn(parse).await.map_err(Error::internal)??;
    if is_dry_run {
        return ok(json!(definitions::plan(&call.broker, &call.actor(), (document, None), options).await?));
    }

    let summary =
        definitions::import(&call.broker, &call.actor(), (document, None), options, &Progress::default()).await?;
    match redirect {
        Some(location) => Ok(with_header(StatusCode::SEE_OTHER.into_response(), "location", &location)),
        None if with_summary => ok(json!(summary)),
        None => no_content(),
    }
}

fn parse(text: &[u8], vhost: Option<&str>) -> Result<Document> {
    let document = match vhost {
        Some(vhost) => vhost_definitions::parse(text, vhost).map_err(ApiError::from),
        None => Document::parse(text).map_err(ApiError::bad_request),
    };
    document.map_err(|error| {
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(text);
        let is_json = !is_malformed && serde_json::from_str::<IgnoredAny>(&text).is_ok();
        error.tagged(if is_json { "invalid_definitions_file" } else { "failed_to_parse_json" })
    })
}

/// The body, or its multipart fields `file` and `redirect`.
async fn upload(call: &Call) -> Result<(Bytes, Option<String>)> {
    if !call.header("content-type").is_some_and(|kind| kind.starts_with("multipart/form-data")) {
        return Ok((call.body.clone(), None));
    }
    let mut request = Request::from_parts(call.head.clone(), Body::from(call.body.clone()));
    DefaultBodyLimit::disable().apply(&mut request);
    let mut form = Multipart::from_request(request, &()).await.map_err(ApiError::bad_request)?;
    let mut file = None;
    let mut redirect = None;
    while let Some(field) = form.next_field().await.map_err(ApiError::bad_request)? {
        let is_json = field.file_name().is_some_and(|name| name.to_lowercase().ends_with(".json"));
        match field.name() {
            Some("file") if call.api.settings.require_json_extension && !is_json => {
                return Err(ApiError::bad_request("file must have the extension .json"));
            }
            Some("file") if file.is_some() => return Err(ApiError::bad_request("file is given twice")),
            Some("file") => file = Some(field.bytes().await.map_err(ApiError::bad_request)?),
            Some("redirect") => redirect = Some(field.text().await.map_err(ApiError::bad_request)?),
            _ => {}
        }
    }
    if !redirect.as_deref().is_none_or(is_local) {
        return Err(ApiError::bad_request("redirect must be a path on this server"));
    }
    Ok((file.ok_or_else(|| missing("file"))?, redirect))
}

/// Browsers read a backslash as a slash, and skip tabs and line breaks.
fn is_local(location: &str) -> bool {
    let plain = location.len() <= MAX_REDIRECT && location.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    plain && location.starts_with(['/', '.']) && !location.starts_with("//")
}

async fn prune(call: Call) -> Result {
    let broker = &call.broker;
    let actor = &call.actor();
    let vhost = call.param("vhost");
    let body = call.json()?;
    match call.param("kind") {
        "vhost" => prune::vhost(broker, actor, vhost).await?,
        "queue" => prune::queue(broker, actor, vhost, body.text("name")?, QUEUE_TIMEOUT).await?,
        "exchange" => prune::exchange(broker, actor, vhost, body.text("name")?, QUEUE_TIMEOUT).await?,
        "binding" => prune::binding(broker, actor, vhost, body.0.into()).await?,
        _ => return Err(ApiError::bad_request("kind must be one of vhost, queue, exchange, binding")),
    }
    no_content()
}
