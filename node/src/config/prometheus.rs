//! The keys of the metrics endpoint: `prometheus.*`.

use std::net::IpAddr;
use std::time::Duration;

use warren_http::ServeOptions;
use warren_net::{TlsAcceptor, TlsOptions};

use super::keys::Draft;
use super::value::{self, Listen, ValueError};
use super::{Origin, Problem, management, tls};

const HTTP_PORT: u16 = 15692;
const HTTPS_PORT: u16 = 15691;

/// The settings of the endpoint and its listeners.
#[derive(Clone, Debug, Default)]
pub struct Prometheus {
    /// What the endpoint itself needs.
    pub endpoint: warren_prometheus::Settings,
    /// `prometheus.tcp.*`.
    pub tcp: Binding,
    /// `prometheus.ssl.*`.
    pub ssl: Binding,
    /// The certificates of the HTTPS listener, if there is one.
    pub tls: Option<TlsAcceptor>,
    tls_options: Option<TlsOptions>,
    without_tcp: bool,
}

/// One listener.
#[derive(Clone, Debug, Default)]
pub struct Binding {
    ip: Option<IpAddr>,
    /// Failing to bind a port that is named here stops the boot.
    pub port: Option<u16>,
    /// Its open connections; `None` is no limit.
    pub max_connections: Option<u64>,
    /// How it treats connections.
    pub options: ServeOptions,
}

impl Binding {
    fn is_requested(&self) -> bool {
        self.port.is_some() || self.ip.is_some()
    }
}

impl Prometheus {
    /// The HTTP listener. Without keys of its own it exists only if there is no HTTPS listener.
    pub fn http(&self) -> Option<Listen> {
        let wanted = !self.without_tcp && (self.tcp.is_requested() || self.tls.is_none());
        wanted.then(|| Listen::Tcp { ip: self.tcp.ip, port: self.tcp.port.unwrap_or(HTTP_PORT) })
    }

    /// The HTTPS listener.
    pub fn https(&self) -> Option<Listen> {
        self.tls.as_ref().map(|_| Listen::Tcp { ip: self.ssl.ip, port: self.ssl.port.unwrap_or(HTTPS_PORT) })
    }

    /// Loads the certificates. Any TLS option asks for the HTTPS listener.
    pub(super) fn finish(&mut self, problems: &mut Vec<Problem>) {
        let Some(options) = self.tls_options.take().or(self.ssl.is_requested().then(TlsOptions::default)) else {
            return;
        };
        match TlsAcceptor::new(&options) {
            Ok(acceptor) => self.tls = Some(acceptor),
            Err(error) => {
                problems.push(Problem::new(Origin::File("configuration".into()), format!("prometheus.ssl: {error}")))
            }
        }
    }
}

/// `key` is the listener and its option.
pub(super) fn binding(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let Prometheus { tcp, ssl, .. } = &mut draft.settings.prometheus;
    let binding = if key.first() == Some(&"tcp") { tcp } else { ssl };
    match key {
        [_, "port"] => binding.port = Some(value::port(text)?),
        [_, "ip"] => binding.ip = Some(value::ip(text)?),
        [_, "max_connections"] => binding.max_connections = value::limit(text)?,
        [_, "compress"] => binding.options.compress = value::boolean(text)?,
        _ => binding.options.idle_timeout = value::milliseconds(text)?.min(Duration::from_secs(u32::MAX.into())),
    }
    Ok(())
}

pub(super) fn no_listener(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.prometheus.without_tcp = value::word(text, &[("none", true)])?;
    Ok(())
}

pub(super) fn path(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.prometheus.endpoint.path = management::path_prefix(text)?;
    Ok(())
}

pub(super) fn tls_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = match key {
        ["backlog" | "inactivity_timeout" | "max_keepalive" | "request_timeout" | "shutdown_timeout"] => {
            Some("Warren's HTTP server has no such option")
        }
        _ => tls::set_option(draft.settings.prometheus.tls_options.get_or_insert_default(), key, text)?,
    };
    Ok(())
}
