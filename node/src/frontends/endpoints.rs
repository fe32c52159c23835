//! Parses the TCP and WebSocket configuration keys that are common to the protocols with listeners of their own.

use std::net::IpAddr;
use std::time::Duration;

use warren_connection::websocket::{ALPN, RequestLimits, SAME_ORIGIN, WebSocketSettings};
use warren_net::{ListenerOptions, TcpOptions, TlsAcceptor, TlsOptions};

use super::ListenerKind;
use crate::config::settings::Listeners;
use crate::config::value::{self, Listen, ValueError};
use crate::config::{Origin, Problem};

/// Devices and browsers reconnect all at once after an outage.
const BACKLOG: u32 = 1024;
/// The most that the parser of upgrade requests takes.
const MAX_HEADERS: usize = 124;

/// The listeners of a protocol, or of that protocol over WebSocket.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// Addresses without TLS.
    pub plain: Vec<Listen>,
    /// Addresses with TLS.
    pub secure: Vec<Listen>,
    /// Socket options.
    tcp: TcpOptions,
    /// Whether connections begin with a PROXY header.
    pub proxy_protocol: bool,
}

impl Default for Endpoints {
    fn default() -> Self {
        let tcp = TcpOptions { backlog: BACKLOG, ..TcpOptions::default() };
        Endpoints { plain: Vec::new(), secure: Vec::new(), tcp, proxy_protocol: false }
    }
}

impl Endpoints {
    /// The options of its listeners, which are otherwise those of `plain`.
    pub fn options(&self, plain: &ListenerOptions) -> ListenerOptions {
        ListenerOptions { tcp: self.tcp.clone(), proxy_protocol: self.proxy_protocol, ..plain.clone() }
    }

    /// Reads one of `tcp_listen_options`.
    pub fn set_socket_option(&mut self, name: &str, text: &str) -> Result<(), ValueError> {
        match name {
            "backlog" => self.tcp.backlog = value::integer(text, 1..=u16::MAX.into())? as u32,
            "nodelay" => self.tcp.nodelay = value::boolean(text)?,
            "keepalive" => self.tcp.keepalive = value::boolean(text)?,
            "sndbuf" => self.tcp.sndbuf = Some(value::bytes(text)? as usize),
            "recbuf" => self.tcp.recbuf = Some(value::bytes(text)? as usize),
            _ => return Err(ValueError::UnknownKey),
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
struct WebListener {
    ip: Option<IpAddr>,
    port: Option<u16>,
    off: bool,
}

impl WebListener {
    fn is_set(&self) -> bool {
        self.off || self.ip.is_some() || self.port.is_some()
    }

    fn addresses(&self, default_port: Option<u16>) -> Vec<Listen> {
        let port = self.port.or(default_port).filter(|_| !self.off);
        port.map(|port| Listen::Tcp { ip: self.ip, port }).into_iter().collect()
    }
}

/// What the keys `tcp.*` and `ssl.*` of a WebSocket plugin have collected.
#[derive(Debug, Default)]
pub struct WebDraft {
    plain: WebListener,
    secure: WebListener,
    /// The listener with TLS has its default port only if one of these is set.
    pub tls: Option<TlsOptions>,
}

impl WebDraft {
    /// Reads `tcp|ssl.listener|ip|port|backlog`.
    pub fn set_listener(&mut self, web: &mut Endpoints, key: &[&str], text: &str) -> Result<(), ValueError> {
        let listener = if key[0] == "tcp" { &mut self.plain } else { &mut self.secure };
        match (key[1], text) {
            ("listener", "none") => listener.off = true,
            ("listener", _) => match value::listener(text)? {
                Listen::Tcp { ip, port } => (listener.ip, listener.port) = (ip.or(listener.ip), Some(port)),
                Listen::Unix(_) => return Err(ValueError::Unsupported { reason: "Unix sockets are not supported" }),
            },
            ("ip", _) => listener.ip = Some(value::ip(text)?),
            ("port", _) => listener.port = Some(value::port(text)?),
            (option, _) => web.set_socket_option(option, text)?,
        }
        Ok(())
    }

    /// Sets the addresses, and loads the certificates if there is a listener for them.
    pub fn finish(
        self,
        prefix: &str,
        [plain, secure]: [&ListenerKind; 2],
        web: &mut Endpoints,
        listeners: &mut Listeners,
        problems: &mut Vec<Problem>,
    ) -> Option<TlsAcceptor> {
        web.secure = self.secure.addresses(self.tls.as_ref().and(secure.default_port));
        web.plain = if self.plain.is_set() {
            self.plain.addresses(plain.default_port)
        } else {
            let is_mutual =
                !web.secure.is_empty() && self.tls.as_ref().is_some_and(TlsOptions::fails_without_certificate);
            plain.default_addresses(is_mutual, listeners)
        };
        if web.secure.is_empty() {
            return None;
        }
        let problem = |error| Problem::new(Origin::File("configuration".into()), format!("{prefix}.ssl: {error}"));
        let acceptor = TlsAcceptor::new(&self.tls.unwrap_or_default()).map_err(|error| problems.push(problem(error)));
        Some(acceptor.ok()?.with_alpn(ALPN))
    }
}

/// Reads a key of the WebSocket itself, by the part of its name that tells it apart.
pub fn set_websocket(websocket: &mut WebSocketSettings, name: &str, text: &str) -> Result<(), ValueError> {
    match name {
        "ws_path" if !text.starts_with('/') => return Err(ValueError::Must { rule: "begin with `/`" }),
        "ws_path" => websocket.path = text.to_owned(),
        "allow_origins" => websocket.allowed_origins.push(text.to_owned()),
        "origin_rule" => {
            let rule = value::word(text, &[("none", None), (SAME_ORIGIN, Some(SAME_ORIGIN))])?;
            websocket.allowed_origins.extend(rule.map(str::to_owned));
        }
        "strict_origin_validation" => websocket.requires_origin = value::boolean(text)?,
        "hsts" => websocket.hsts = Some(text.to_owned()),
        "max_connections" => websocket.max_connections = limit(text)?,
        "compress" => websocket.compress = value::boolean(text)?,
        "max_frame_size" => websocket.max_frame_size = byte_limit(text)?,
        "idle_timeout" => websocket.idle_timeout = timeout(text)?,
        _ => return Err(ValueError::UnknownKey),
    }
    Ok(())
}

/// Reads one of `cowboy_opts`. Returns why it has no effect, if it has none.
pub fn set_request_limit(
    limits: &mut RequestLimits,
    name: &str,
    text: &str,
) -> Result<Option<&'static str>, ValueError> {
    let limit = Some(value::integer(text, 1..=u32::MAX.into())? as usize);
    match name {
        "max_headers" if limit > Some(MAX_HEADERS) => return Ok(Some("an HTTP/1.1 request has 124 headers at most")),
        "max_headers" => limits.headers = limit,
        "max_header_name_length" => limits.header_name = limit,
        "max_header_value_length" => limits.header_value = limit,
        "max_request_line_length" => limits.request_line = limit,
        _ => return Err(ValueError::UnknownKey),
    }
    Ok(None)
}

/// A count or `infinity`.
pub fn limit(text: &str) -> Result<usize, ValueError> {
    Ok(value::limit(text)?.map_or(usize::MAX, |limit| limit as usize))
}

/// A size or `infinity`.
pub fn byte_limit(text: &str) -> Result<usize, ValueError> {
    if text == "infinity" { Ok(usize::MAX) } else { Ok(value::bytes(text)? as usize) }
}

/// A time above 0, or `infinity`.
pub fn timeout(text: &str) -> Result<Duration, ValueError> {
    Some(value::milliseconds_or_infinity(text)?)
        .filter(|time| !time.is_zero())
        .ok_or(ValueError::Must { rule: "be more than 0" })
}
