//! The HTTP request that opens a WebSocket.

use std::io;

use bytes::{Buf, BufMut};
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, Response, create_response, write_response};
use tungstenite::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use warren_proto::egress::FrameSink;

use super::deflate::Deflate;
use super::{Endpoint, RequestLimits, WebSocket};
use crate::Transport;

impl Transport {
    /// Replies to the upgrade request, and switches to WebSocket framing. Fails after it has sent a refusal. The caller
    /// bounds the time.
    #[warren_env::boxed]
    pub async fn upgrade(&mut self, endpoint: Endpoint<'_>) -> io::Result<()> {
        let accepted = self
            .receive(|input| match Request::try_parse(input) {
                Ok(Some((len, request))) => {
                    input.advance(len);
                    Some(accept(&request, create_response(&request).ok(), endpoint))
                }
                Ok(None) if input.len() < endpoint.settings.request.max_size() => None,
                Ok(None) | Err(_) => Some(Err(StatusCode::BAD_REQUEST)),
            })
            .await?;
        let (response, websocket) =
            accepted.map_or_else(|status| (refusal(status), None), |(response, websocket)| (response, Some(websocket)));
        write_response(self.output.buffer().writer(), &response).map_err(io::Error::other)?;
        self.flush().await?;
        let Some(websocket) = websocket else {
            return Err(io::Error::other(format!("WebSocket upgrade refused with {}", response.status())));
        };
        self.start_websocket(websocket)
    }
}

/// Checks a request and completes its `response`, which is `None` if it is no handshake in its version of HTTP.
pub(super) fn accept(
    request: &Request,
    response: Option<Response>,
    Endpoint { settings, origins_key, subprotocols, requires_subprotocol, accepts_text }: Endpoint<'_>,
) -> Result<(Response, Box<WebSocket>), StatusCode> {
    check_limits(request, &settings.request)?;
    if request.uri().path().trim_end_matches('/') != settings.path.trim_end_matches('/') {
        return Err(StatusCode::NOT_FOUND);
    }
    if !has_allowed_origin(request, settings) {
        let origin = request.headers().get(header::ORIGIN).map(loggable);
        tracing::info!(origin, key = origins_key, "WebSocket origin is not allowed");
        return Err(StatusCode::FORBIDDEN);
    }

    let chosen = offers(request, header::SEC_WEBSOCKET_PROTOCOL)
        .find_map(|offered| subprotocols.iter().copied().find(|name| *name == offered));
    let mut response = response.filter(|_| chosen.is_some() || !requires_subprotocol).ok_or(StatusCode::BAD_REQUEST)?;
    if let Some(chosen) = chosen {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
    }
    if let Some(policy) = settings.hsts.as_ref().and_then(|policy| HeaderValue::from_str(policy).ok()) {
        response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, policy);
    }

    let deflate =
        offers(request, header::SEC_WEBSOCKET_EXTENSIONS).find_map(Deflate::accept).filter(|_| settings.compress);
    if let Some(deflate) = deflate {
        let value = HeaderValue::from_str(&deflate.response()).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        response.headers_mut().insert(header::SEC_WEBSOCKET_EXTENSIONS, value);
    }

    let mut websocket = Box::new(WebSocket::new(settings.max_frame_size, deflate));
    websocket.accepts_text = accepts_text;
    let foreign = request.headers().get(header::ORIGIN).filter(|origin| is_foreign(origin, &settings.allowed_origins));
    websocket.foreign_page = foreign.map(|origin| Box::new(ForeignPage { origin: loggable(origin), origins_key }));
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let headers = request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    websocket.is_remote_request = !warren_net::is_local_request(authority, headers);
    websocket.authorization =
        request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()).map(Box::from);
    Ok((response, websocket))
}

fn has_allowed_origin(request: &Request, settings: &super::WebSocketSettings) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return !settings.requires_origin };
    let admits = |allowed: &String| match allowed.as_str() {
        "*" => true,
        super::SAME_ORIGIN => is_same_origin(request, origin),
        site => site.as_bytes() == origin.as_bytes(),
    };
    settings.allowed_origins.is_empty() || settings.allowed_origins.iter().any(admits)
}

/// Compares hosts and ports. The schemes may differ, since a proxy may have ended the client's TLS.
fn is_same_origin(request: &Request, origin: &HeaderValue) -> bool {
    let origin = Uri::try_from(origin.as_bytes()).unwrap_or_default();
    let Some(page) = origin.authority().filter(|_| origin.scheme().is_some()) else { return false };
    // HTTP/2 has the host in the request's URI.
    let target = request.uri().authority().map(|authority| authority.as_str().as_bytes());
    let target = target.or(request.headers().get(header::HOST).map(HeaderValue::as_bytes));
    target.is_some_and(|target| target.eq_ignore_ascii_case(page.as_str().as_bytes()))
}

/// A page of another site that has opened a WebSocket.
#[derive(Debug)]
pub struct ForeignPage {
    /// Its `Origin` header, cut to a length that suits the log.
    pub origin: String,
    /// The configuration key that lists the origins whose pages get the rights of the machine that they run on.
    pub origins_key: &'static str,
}

fn loggable(origin: &HeaderValue) -> String {
    // Room for a scheme, the longest host name and a port.
    const MAX_CHARS: usize = 300;
    String::from_utf8_lossy(origin.as_bytes()).chars().take(MAX_CHARS).collect()
}

/// Whether a page came neither from this machine nor from a site that the operator has named. A match with the `Host`
/// header would prove nothing, because a site can make its own name resolve to this machine.
fn is_foreign(origin: &HeaderValue, named: &[String]) -> bool {
    let uri = Uri::try_from(origin.as_bytes()).unwrap_or_default();
    let is_local = uri.host().is_some_and(warren_net::is_local_host);
    !is_local && !named.iter().any(|site| site.as_bytes() == origin.as_bytes())
}

fn check_limits(request: &Request, limits: &RequestLimits) -> Result<(), StatusCode> {
    let exceeds = |size: usize, limit: Option<usize>| limit.is_some_and(|limit| size > limit);
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    if exceeds("GET ".len() + target.len() + " HTTP/1.1".len(), limits.request_line) {
        return Err(StatusCode::URI_TOO_LONG);
    }
    let too_long = |(name, value): (&HeaderName, &HeaderValue)| {
        exceeds(name.as_str().len(), limits.header_name) || exceeds(value.len(), limits.header_value)
    };
    if exceeds(request.headers().len(), limits.headers) || request.headers().iter().any(too_long) {
        return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    }
    Ok(())
}

/// The elements of a header that is a list.
fn offers(request: &Request, name: HeaderName) -> impl Iterator<Item = &str> {
    let lists = request.headers().get_all(name).into_iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}

fn refusal(status: StatusCode) -> Response {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_foreign_unless_it_is_local_or_named() {
        let named = ["*".to_owned(), "https://shop.test".to_owned()];
        let foreign = |origin| is_foreign(&HeaderValue::from_static(origin), &named);
        assert_eq!(
            ["http://localhost:81", "http://127.0.0.1", "https://[::1]:81", "https://shop.test"].map(foreign),
            [false; 4]
        );
        assert_eq!(
            ["null", "", "http://localhost.test", "http://127.0.0.1.test", "http://shop.test"].map(foreign),
            [true; 5]
        );
        assert_eq!(
            ["http://app.localhost:81", "http://applocalhost", "http://app.localhost.test"].map(foreign),
            [false, true, true]
        );
    }
}
