//! Which upgrade requests a frontend accepts.

use std::time::Duration;

/// A protocol's WebSocket endpoint.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint<'a> {
    /// What the operator has set.
    pub settings: &'a WebSocketSettings,
    /// The configuration key of the allowed origins, for the log.
    pub origins_key: &'static str,
    /// The protocol's names in `Sec-WebSocket-Protocol`. The client's first match is chosen.
    pub subprotocols: &'static [&'static str],
    /// Whether a client that offers none of them is refused.
    pub requires_subprotocol: bool,
    /// Whether a client may send text messages as well as binary ones.
    pub accepts_text: bool,
}

impl<'a> Endpoint<'a> {
    /// For a binary protocol, which clients must name.
    pub fn new(
        settings: &'a WebSocketSettings,
        origins_key: &'static str,
        subprotocols: &'static [&'static str],
    ) -> Self {
        Endpoint { settings, origins_key, subprotocols, requires_subprotocol: true, accepts_text: false }
    }
}

/// Among the allowed origins, it stands for the host and port that a request was sent to.
pub const SAME_ORIGIN: &str = "same_origin";

/// What an operator sets for a protocol's WebSocket listeners.
#[derive(Debug, Clone)]
pub struct WebSocketSettings {
    /// The path of the upgrade request.
    pub path: String,
    /// The origins that browsers may connect from; empty allows all.
    pub allowed_origins: Vec<String>,
    /// Whether a request without an origin is refused. Clients other than browsers often send none.
    pub requires_origin: bool,
    /// The value of `Strict-Transport-Security`.
    pub hsts: Option<String>,
    /// A silent client is pinged after half of this time, and disconnected after all of it.
    pub idle_timeout: Duration,
    /// Whether `permessage-deflate` is accepted.
    pub compress: bool,
    /// Bytes of one frame, and of a compressed message once it is inflated.
    pub max_frame_size: usize,
    /// WebSocket connections.
    pub max_connections: usize,
    /// Limits on the upgrade request.
    pub request: RequestLimits,
}

impl Default for WebSocketSettings {
    fn default() -> Self {
        WebSocketSettings {
            path: "/ws".into(),
            allowed_origins: Vec::new(),
            requires_origin: false,
            hsts: None,
            idle_timeout: Duration::from_secs(60),
            compress: true,
            max_frame_size: usize::MAX,
            max_connections: usize::MAX,
            request: RequestLimits::default(),
        }
    }
}

/// Limits on the parts of a WebSocket upgrade request. A part without one is bounded by the size of the whole.
#[derive(Debug, Clone, Default)]
pub struct RequestLimits {
    /// Header fields.
    pub headers: Option<usize>,
    /// Bytes of a field's name.
    pub header_name: Option<usize>,
    /// Bytes of a field's value.
    pub header_value: Option<usize>,
    /// Bytes of the request line, as HTTP/1.1 has it.
    pub request_line: Option<usize>,
}

impl RequestLimits {
    /// Bytes of a request: room for a browser's cookies, and for one part of each configured length.
    pub(crate) fn max_size(&self) -> usize {
        [self.header_name, self.header_value, self.request_line]
            .into_iter()
            .flatten()
            .fold(32 << 10, usize::saturating_add)
    }
}
