//! Successful responses.

use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use crate::Result;

/// 200 with a JSON body.
pub fn ok(body: Value) -> Result {
    Ok(json(StatusCode::OK, &body))
}

/// 201.
pub fn created() -> Result {
    Ok(StatusCode::CREATED.into_response())
}

/// 204.
pub fn no_content() -> Result {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The response to a `PUT`.
pub fn stored(existed: bool) -> Result {
    if existed { no_content() } else { created() }
}

pub fn json(status: StatusCode, body: &Value) -> Response {
    (status, [("content-type", "application/json")], body.to_string()).into_response()
}

/// Adds a header, unless its value has control characters.
pub fn with_header(mut response: Response, name: &'static str, value: &str) -> Response {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().append(name, value);
    }
    response
}
