//! The cookie `auth`, which holds a login token.
//!
//! It has no `Path`, so browsers scope it to the directory of `/api/login`, wherever a proxy has put that.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::Response;

use crate::Call;
use crate::auth::TOKEN_PREFIX;
use crate::reply::with_header;

/// Browsers ignore a cookie above 4 KiB.
const MAX_TOKEN: usize = 4000;

/// The token in a request. Other applications on the same host may have a cookie of this name, too.
pub fn token(headers: &HeaderMap) -> Option<&str> {
    let pairs = headers.get_all("cookie").into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs
        .filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().strip_prefix("auth="))
        .find(|value| value.starts_with(TOKEN_PREFIX))
}

/// Sets the cookie. A token that is too long clears it instead, so that the previous user's token does not stay.
pub fn set(response: Response, call: &Call, token: &str, lifetime: Duration) -> Response {
    if token.len() > MAX_TOKEN {
        return clear(response, call);
    }
    // An `https` origin on a plain connection means that a proxy terminates TLS.
    let tls = call.peer.tls || call.header("origin").is_some_and(|origin| origin.starts_with("https://"));
    let seconds = lifetime.as_secs();
    let secure = if tls { "; Secure" } else { "" };
    with_header(response, "set-cookie", &format!("auth={token}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"))
}

pub fn clear(response: Response, call: &Call) -> Response {
    set(response, call, "", Duration::ZERO)
}
