//! What pages of other origins may do.

use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderName, Method, StatusCode};
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer};

use crate::{ApiError, Result, Settings};

/// The response header that marks a partial reply.
pub const MISSING_NODES: &str = "x-warren-missing-nodes";

/// `None` unless origins are configured. Only those given by name may use the credentials that a browser has stored.
pub fn cors(settings: &Settings) -> Option<CorsLayer> {
    let origins = &settings.cors_origins;
    let layer = CorsLayer::new()
        .allow_methods([Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE, Method::PATCH])
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([HeaderName::from_static(MISSING_NODES)])
        .max_age(settings.cors_max_age);
    if origins.iter().any(|origin| origin == "*") {
        return Some(layer.allow_origin(AllowOrigin::any()));
    }
    let named = AllowOrigin::list(origins.iter().filter_map(|origin| origin.parse().ok()));
    (!origins.is_empty()).then(|| layer.allow_origin(named).allow_credentials(true))
}

/// A browser adds stored Basic credentials to a form that any site posts here, and asks for no preflight.
pub fn refuse_cross_site_write(settings: &Settings, request: &Parts) -> Result<()> {
    let header = |name| request.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let origin = header("origin");
    let own_host = request.uri.authority().map(Authority::as_str).or(header("host"));
    let same_origin = match (header("sec-fetch-site"), origin) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        // Accept the web UI's own header as proof of the same origin, since a proxy may rewrite the host. A page of
        // another origin cannot send that header without a preflight.
        (None, Some(origin)) => {
            header("x-requested-with") == Some("warren-ui")
                || origin.split_once("://").is_some_and(|(_, host)| Some(host) == own_host)
        }
        (None, None) => true,
    };
    let preflighted = request.method != Method::POST
        || header("content-type").is_some_and(|kind| kind.starts_with("application/json"));
    let allowed = settings
        .cors_origins
        .iter()
        .any(|allowed| if allowed == "*" { preflighted } else { Some(allowed.as_str()) == origin });
    if request.method.is_safe() || same_origin || allowed {
        return Ok(());
    }
    Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", "the origin is not in management.cors.allow_origins"))
}

/// A write on the strength of the cookie needs a header that no form can send. `SameSite` does not suffice: other ports
/// and sibling domains are the same site.
pub fn require_preflight(request: &Parts) -> Result<()> {
    if request.method.is_safe() || request.headers.contains_key("x-requested-with") {
        return Ok(());
    }
    Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", "a write with the login cookie needs x-requested-with"))
}
