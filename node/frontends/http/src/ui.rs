//! The web UI's files, embedded in the binary.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use include_dir::{Dir, include_dir};
use sha2::{Digest, Sha256};

use crate::ApiError;
use crate::reply::with_header;

const INDEX: &str = "index.html";
static FILES: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/ui/public");

pub fn file(path: &str, request: &Request) -> Response {
    let path = if path.is_empty() { INDEX } else { path };
    let Some(file) = FILES.get_file(path) else { return ApiError::not_found().response() };
    if !request.method().is_safe() {
        return with_header(StatusCode::METHOD_NOT_ALLOWED.into_response(), "allow", "GET, HEAD");
    }
    let etag = format!("W/\"{:x}\"", bytes::Bytes::from_owner(Sha256::digest(file.contents())));
    let response = if request.headers().get("if-none-match").is_some_and(|known| *known == *etag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        ([("content-type", media_type(path))], file.contents()).into_response()
    };
    with_header(response, "etag", &etag)
}

/// The first page, with values for its script. Their encoding leaves no character that could end the attribute.
pub fn index_with(values: &[(&str, String)]) -> Response {
    let content =
        url::form_urlencoded::Serializer::new(String::new()).extend_pairs(values).finish().replace('&', "&amp;");
    let page = FILES.get_file(INDEX).and_then(|file| file.contents_utf8()).unwrap_or_default();
    let page = page.replacen("</head>", &format!(r#"<meta name="handover" content="{content}" /></head>"#), 1);
    ([("content-type", media_type(INDEX)), ("cache-control", "no-store")], page).into_response()
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}
