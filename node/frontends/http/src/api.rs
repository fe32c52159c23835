//! From a request to its handler: routing, authentication, authorisation and limits.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody as _;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use warren_broker::Broker;
use warren_broker::events::{Attributed, RequestDetails, Requester};
use warren_management::{Code, Error, Process};
use warren_net::Handler;

use crate::audit::{self, Operation};
use crate::auth::{self, Tokens};
use crate::reply::with_header;
use crate::sign_in::{code_flow, landing};
use crate::{
    ApiError, Call, Peer, Result, Role, Route, ServeOptions, Settings, body, browser, rabbitmqadmin, serve, turns, ui,
    v1, v2,
};

/// Longest wait for a handler. Most have shorter timeouts of their own.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(300);
/// Bytes of a body from a client that has not logged in.
pub const MAX_ANONYMOUS_BODY: usize = 64 << 10;

/// What all requests share.
pub struct Api {
    pub process: Arc<dyn Process>,
    pub broker: Arc<Broker>,
    pub settings: Settings,
    pub routes: Vec<Route>,
    pub tokens: Tokens,
}

/// A connection handler for the web UI and the API, with `more` routes beside the built-in ones.
pub fn handler(
    process: Arc<dyn Process>,
    broker: Arc<Broker>,
    settings: Settings,
    options: ServeOptions,
    more: Vec<Route>,
) -> Handler {
    let routes = [v1::routes(), v2::routes(), code_flow::routes(), more].into_iter().flatten().collect();
    let cors = browser::cors(&settings);
    let tokens = Tokens::new(&broker.config().secret);
    let router =
        Router::new().fallback(respond).with_state(Arc::new(Api { process, broker, settings, routes, tokens }));
    serve(
        match cors {
            Some(cors) => router.layer(cors),
            None => router,
        },
        options,
    )
}

async fn respond(State(api): State<Arc<Api>>, Extension(peer): Extension<Peer>, request: Request) -> Response {
    let uri = request.uri().clone();
    let prefix = &api.settings.path_prefix;
    let mut response = match uri.path().strip_prefix(prefix) {
        Some(path) if path.starts_with("/api/") => route(&api, peer, &path["/api/".len()..], request).await,
        Some(rabbitmqadmin::PATH) => rabbitmqadmin::download(request.into_parts().0.method).await,
        Some(path) if path.starts_with('/') => match &api.settings.sign_in {
            Some(sign_in) if landing::serves(path, request.method()) => {
                landing::page(&api, sign_in, peer, request).await.unwrap_or_else(|error| error.response())
            }
            _ => ui::file(&path[1..], &request),
        },
        _ if uri.path() == "/" || uri.path() == prefix => {
            with_header(StatusCode::FOUND.into_response(), "location", &format!("{prefix}/"))
        }
        _ => ApiError::not_found().response(),
    };
    for (name, value) in &api.settings.headers {
        response.headers_mut().entry(name).or_insert_with(|| value.clone());
    }
    response
}

async fn route(api: &Arc<Api>, peer: Peer, path: &str, request: Request) -> Response {
    // In API v2, an empty last segment is the empty name.
    let segments: Vec<&str> =
        path.strip_suffix('/').filter(|_| !path.starts_with("v2/")).unwrap_or(path).split('/').collect();
    let matching: Vec<&Route> = api.routes.iter().filter(|route| route.matches(&segments)).collect();
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    let Some(route) = matching.iter().filter(|route| route.method == method).max_by_key(|route| route.specificity())
    else {
        return unrouted(api, method, &matching);
    };
    // Send no authentication challenge to a request with `X-Requested-With`. A challenge would make the browser open
    // its own login dialog over the web UI.
    let challenge = !request.headers().contains_key("x-requested-with");
    let mut error = match run(api, route, peer, &segments, request).await {
        Ok(response) => return response,
        Err(error) => error,
    };
    if error.status.is_server_error() {
        tracing::warn!(method = route.method, route = route.path, reason = error.reason, "HTTP request failed");
    }
    if error.error == auth::NOT_AUTHENTICATED && challenge {
        return with_header(error.response(), "www-authenticate", "Basic realm=\"RabbitMQ Management\"");
    }
    if error.error == "not_authorised" && route.path.starts_with("/v2/") {
        error.status = StatusCode::FORBIDDEN;
    }
    error.response()
}

fn unrouted(api: &Api, method: &str, matching: &[&Route]) -> Response {
    if matching.is_empty() {
        return ApiError::not_found().response();
    }
    if method == "OPTIONS" && api.settings.hide_allow_header {
        return StatusCode::OK.into_response();
    }
    let status = if method == "OPTIONS" { StatusCode::OK } else { StatusCode::METHOD_NOT_ALLOWED };
    let allowed: Vec<&str> = matching.iter().map(|route| route.method).chain(["OPTIONS"]).collect();
    with_header(status.into_response(), "allow", &allowed.join(", "))
}

async fn run(api: &Arc<Api>, route: &Route, peer: Peer, segments: &[&str], request: Request) -> Result {
    let (head, body) = request.into_parts();
    browser::refuse_cross_site_write(&api.settings, &head)?;
    let (user, limit) = match route.role {
        Role::Anyone => (auth::nobody(), MAX_ANONYMOUS_BODY),
        _ => (auth::authenticate(api, peer, &head).await?, api.settings.max_body_size),
    };
    auth::require(&user, route.role).inspect_err(|error| audit::record_refusal(&api.broker, &user, peer, error))?;
    crate::isolation::check(&api.broker, route, &user)?;
    let mut call = Call::new(api, route, segments, head, peer, user)?;
    let max_bytes = body.size_hint().upper();
    let account = body::account(&call, max_bytes).await;
    let (bytes, inflow) = body::read(body, call.head.version, limit, &account).await?;
    call.body = bytes;
    call.refuse_unknown_dry_run(route)?;
    match call.check_vhost().await {
        Err(error) if error.status == StatusCode::NOT_FOUND && !route.needs_vhost => return call.list(Vec::new()),
        checked => checked?,
    }

    let missing = Arc::clone(&call.missing_nodes);
    let operation = Operation::of(route, &call);
    let (_waiting, caller) = tokio::sync::oneshot::channel();
    let details = RequestDetails::of(Some(Requester { peer: peer.address, connection_name: None }), []);
    let running = tokio::spawn(turns::handler(route, call, caller).with_details(details).inspect(move |outcome| {
        drop(inflow);
        if let Some(operation) = operation {
            operation.record(outcome);
        }
    }));
    let finished = tokio::time::timeout(HANDLER_TIMEOUT, running).await;
    let finished = finished.map_err(|_| Error::new(Code::Timeout, "the operation is still running"))?;
    let response = finished.map_err(Error::internal)??;
    let missing = missing.lock().iter().cloned().collect::<Vec<_>>().join(",");
    Ok(if missing.is_empty() { response } else { with_header(response, browser::MISSING_NODES, &missing) })
}
