//! The keys of the HTTP API and the web UI: `management.*`.

use std::net::IpAddr;
use std::time::Duration;

use warren_http::ServeOptions;
use warren_net::{TlsAcceptor, TlsOptions};

use super::keys::Draft;
use super::value::{self, Listen, ValueError};
use super::{Origin, Problem, tls};

const HTTP_PORT: u16 = 15672;
const HTTPS_PORT: u16 = 15671;

/// The settings of the API and its listeners.
#[derive(Clone, Debug, Default)]
pub struct Management {
    /// What the API itself needs.
    pub api: warren_http::Settings,
    /// `management.tcp.*`.
    pub tcp: Endpoint,
    /// `management.ssl.*`.
    pub ssl: Endpoint,
    /// The certificates of the HTTPS listener, if there is one.
    pub tls: Option<TlsAcceptor>,
}

/// One listener.
#[derive(Clone, Debug, Default)]
pub struct Endpoint {
    ip: Option<IpAddr>,
    port: Option<u16>,
    disabled: bool,
    /// Its open connections; `None` is no limit.
    pub max_connections: Option<u64>,
    /// How it treats connections.
    pub options: ServeOptions,
}

impl Endpoint {
    fn is_requested(&self) -> bool {
        !self.disabled && (self.port.is_some() || self.ip.is_some())
    }
}

impl Management {
    /// Whether the configuration names the HTTP port, so that failing to bind it stops the boot.
    pub fn names_http_port(&self) -> bool {
        self.tcp.port.is_some()
    }

    /// The HTTP listener. Without keys of its own it exists only if there is no HTTPS listener.
    pub fn http(&self) -> Option<Listen> {
        let wanted = self.tcp.is_requested() || !self.tcp.disabled && self.tls.is_none();
        wanted.then(|| Listen::Tcp { ip: self.tcp.ip, port: self.tcp.port.unwrap_or(HTTP_PORT) })
    }

    /// The HTTPS listener.
    pub fn https(&self) -> Option<Listen> {
        self.tls.as_ref().map(|_| Listen::Tcp { ip: self.ssl.ip, port: self.ssl.port.unwrap_or(HTTPS_PORT) })
    }
}

/// What only makes sense once all keys are read.
#[derive(Debug, Default)]
pub struct ManagementDraft {
    tls: Option<TlsOptions>,
    /// `management.listener.*`, the older way to configure one listener of either kind.
    listener: Endpoint,
    listener_has_tls: bool,
}

impl ManagementDraft {
    /// Loads the certificates into `settings`.
    pub(super) fn finish(self, settings: &mut Management, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
        let endpoint = if self.listener_has_tls { &mut settings.ssl } else { &mut settings.tcp };
        endpoint.ip = endpoint.ip.or(self.listener.ip);
        endpoint.port = endpoint.port.or(self.listener.port);
        endpoint.max_connections = endpoint.max_connections.into_iter().chain(self.listener.max_connections).min();
        if settings.ssl.is_requested() || self.listener_has_tls {
            match TlsAcceptor::new(&self.tls.unwrap_or_default()) {
                Ok(acceptor) => settings.tls = Some(acceptor),
                Err(error) => problems.push(problem(&error.to_string())),
            }
        } else if self.tls.is_some() {
            warnings.push(problem("no effect without management.ssl.port"));
        }
    }
}

fn problem(text: &str) -> Problem {
    Problem::new(Origin::File("configuration".into()), format!("management.ssl: {text}"))
}

/// `key` is the listener and its option.
pub(super) fn endpoint(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let endpoint = match key {
        ["tcp", _] => &mut draft.settings.management.tcp,
        ["ssl", _] => &mut draft.settings.management.ssl,
        _ => &mut draft.management.listener,
    };
    match key {
        [_, "port"] if text == "none" => (endpoint.port, endpoint.disabled) = (None, true),
        [.., "port"] => (endpoint.port, endpoint.disabled) = (Some(value::port(text)?), false),
        [.., "ip"] => endpoint.ip = Some(value::ip(text)?),
        [.., "max_connections"] => endpoint.max_connections = value::limit(text)?,
        [.., "compress"] => endpoint.options.compress = value::boolean(text)?,
        [.., "idle_timeout"] => {
            endpoint.options.idle_timeout = value::milliseconds(text)?.min(Duration::from_secs(u32::MAX.into()))
        }
        _ => draft.management.listener_has_tls = value::boolean(text)?,
    }
    Ok(())
}

pub(super) fn tls_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = match key {
        ["max_connections"] => return endpoint(draft, &["ssl", "max_connections"], text),
        ["backlog" | "inactivity_timeout" | "max_keepalive" | "request_timeout" | "shutdown_timeout"] => {
            Some("Warren's HTTP server has no such option")
        }
        _ => tls::set_option(draft.management.tls.get_or_insert_default(), key, text)?,
    };
    Ok(())
}

pub(super) fn path_prefix(text: &str) -> Result<String, ValueError> {
    if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#\\".contains(&byte)) {
        return Err(ValueError::malformed(text, "a URL path"));
    }
    Ok(text.split('/').filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect())
}

pub(super) fn allow_origin(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.management.api.cors_origins.push(text.trim_end_matches('/').to_owned());
    Ok(())
}

pub(super) fn header(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let name = match key {
        ["csp"] => "content-security-policy",
        ["hsts"] => "strict-transport-security",
        ["content_type_options"] => "x-content-type-options",
        ["frame_options"] => "x-frame-options",
        ["referrer_policy"] => "referrer-policy",
        _ => "x-xss-protection",
    };
    draft.settings.management.api.set_header(name, text).map_err(ValueError::rejected)
}
