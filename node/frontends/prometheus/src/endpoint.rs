//! The HTTP endpoints.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::Semaphore;
use warren_broker::access::Client;
use warren_http::Peer;
use warren_management::health::RefusedScrapes;
use warren_management::metrics::page::Page;
use warren_management::{Code, Error, Process, Result, metrics};

use crate::selection::{Registry, Selection};
use crate::{ages, clients, flows, node, queues, raft, streams, topology, topology_requests, traffic};

/// Pages that are built at a time. One with every object can have tens of megabytes.
static SCRAPES: Semaphore = Semaphore::const_new(2);
/// Pages of health that are built at a time. They wait for other nodes, and must not hold up this node's own metrics.
static SURVEYS: Semaphore = Semaphore::const_new(1);

const NAMES_NEED_LOGIN: &str = "metrics with the names of queues or clients need a user with the monitoring tag, except via \
    localhost without a proxy; to serve them to everyone, set prometheus.authentication.enabled = false";

/// The `prometheus.*` keys that are not about listeners.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The path of the default endpoint, without a trailing slash.
    pub path: String,
    /// Whether that endpoint lists every object.
    pub per_object: bool,
    /// Whether a scrape needs a user with the `monitoring` or `administrator` tag. If the configuration does not say,
    /// only other hosts need one, and only for the pages with names.
    pub authentication: Option<bool>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { path: "/metrics".to_owned(), per_object: false, authentication: None }
    }
}

impl Settings {
    /// Whether the default asks other hosts to log in for the pages with names. Whoever has turned `per_object` on has
    /// chosen to publish the names.
    pub fn protects_names(&self) -> bool {
        self.authentication.is_none() && !self.per_object
    }

    fn registry(&self, path: &str) -> Option<Registry> {
        match path.strip_prefix(&self.path)?.trim_end_matches('/') {
            "" if !self.per_object => Some(Registry::Aggregated),
            "" | "/per-object" => Some(Registry::PerObject),
            "/detailed" => Some(Registry::Detailed),
            "/memory-breakdown" => Some(Registry::Memory),
            "/health" => Some(Registry::Health),
            _ => None,
        }
    }
}

/// The routes, to be served by [`warren_http::serve`].
pub fn router(process: Arc<dyn Process>, settings: Settings) -> Router {
    Router::new().fallback_service(axum::routing::get(scrape).with_state((process, settings)))
}

async fn scrape(
    State((process, settings)): State<(Arc<dyn Process>, Settings)>,
    Extension(peer): Extension<Peer>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if settings.authentication == Some(true) && !may_scrape(&*process, &peer, &headers).await {
        return challenge("a user with the monitoring tag is required");
    }
    let Some(registry) = settings.registry(uri.path()) else {
        return (StatusCode::NOT_FOUND, "Unknown Registry").into_response();
    };
    let selection = match Selection::parse(registry, uri.query().unwrap_or_default()) {
        Ok(selection) => selection,
        Err(error) => return (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
    };
    if settings.protects_names() && selection.has_names() && !peer.loopback {
        let is_admitted = may_scrape(&*process, &peer, &headers).await;
        // Monitoring that is refused goes silent, so health has to tell of it.
        if let Ok(broker) = process.broker() {
            broker.service::<RefusedScrapes>().record(peer.address.ip(), is_admitted);
        }
        if !is_admitted {
            tracing::warn!(peer = %peer.address, reason = NAMES_NEED_LOGIN, "scrape refused");
            return challenge(NAMES_NEED_LOGIN);
        }
    }
    match render(process, selection).await {
        Ok(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    }
}

fn challenge(reason: &'static str) -> Response {
    (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Basic realm=\"Warren metrics\"")], reason).into_response()
}

async fn may_scrape(process: &dyn Process, peer: &Peer, headers: &HeaderMap) -> bool {
    let (Ok(broker), Some((name, password))) = (process.broker(), credentials(headers)) else { return false };
    let user = broker
        .access()
        .authenticate_http(&name, password.as_bytes(), Client::new(peer.address.ip(), peer.loopback))
        .await;
    user.inspect_err(|error| tracing::warn!(peer = %peer.address, error = error.to_string(), "login refused"))
        .is_ok_and(|user| user.has_tag("monitoring") || user.has_tag("administrator"))
}

fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some((String::new(), value.to_owned())),
        "basic" => {
            let pair = String::from_utf8(STANDARD.decode(value).ok()?).ok()?;
            pair.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
        }
        _ => None,
    }
}

async fn render(process: Arc<dyn Process>, selection: Selection) -> Result<String> {
    if selection.registry == Registry::Health {
        let _turn = SURVEYS.acquire().await;
        return metrics::render_health(&*process).await;
    }

    let permit = SCRAPES.acquire().await;
    let broker = Arc::clone(process.broker()?);
    let mut page = Page::new("rabbitmq_");
    node::write_identity(&mut page, &broker, selection.registry);
    if selection.registry == Registry::Memory {
        node::write_memory(&mut page, &warren_management::node::memory_categories(&*process).await?);
        return Ok(page.text);
    }
    let led = broker.local_queue_stats(None).await;
    let databases = metrics::databases(&broker).await;
    // Both read first messages from disk until a deadline. Run them together, so that a scrape waits for it only once.
    let (heads, ages) = tokio::join!(queues::heads(&selection, &broker, &led), ages::read(&selection, &broker, &led));
    let members = raft::Members::read(&selection, &broker).await;
    if selection.registry != Registry::Detailed {
        node::write_totals(&mut page, &broker, led.len());
        traffic::write(&mut page, broker.stats());
        clients::write_held_time(&mut page, &broker);
        topology_requests::write(&mut page, broker.stats());
        streams::write_errors(&mut page, &broker);
        page.prefix = "";
        metrics::write(&mut page, &*process, &databases)?;
        page.prefix = "rabbitmq_";
    }
    let write_objects = move || {
        let _permit = permit;
        if selection.registry == Registry::Detailed {
            page.prefix = "rabbitmq_cluster_";
            topology::write_cluster(&mut page, &selection, &broker);
            page.prefix = "rabbitmq_detailed_";
        }
        node::write(&mut page, &selection, &*process, &broker);
        clients::write(&mut page, &selection, &broker);
        queues::write(&mut page, &selection, &broker, led);
        if let Some(heads) = heads {
            page.metric("queue_head_message_timestamp", "The timestamp of the first ready message.", heads);
        }
        ages::write(&mut page, &selection, &ages);
        flows::write(&mut page, &selection, &broker);
        topology::write_traffic(&mut page, &selection, &broker);
        streams::write_lag(&mut page, &selection, &broker);
        raft::write(&mut page, &selection, &broker, &databases, &members);
        if selection.registry != Registry::Detailed {
            page.prefix = "";
            node::write_links(&mut page, &broker);
        }
        page.text
    };
    warren_env::blocking::spawn(write_objects).await.map_err(|error| Error::new(Code::Unavailable, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_protected_unless_a_line_decides() {
        assert!(Settings::default().protects_names());
        assert!(!Settings { authentication: Some(false), ..Settings::default() }.protects_names());
        assert!(!Settings { per_object: true, ..Settings::default() }.protects_names());
    }
}
