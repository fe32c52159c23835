//! Requests to a registry. They follow no redirect and use no proxy, so credentials reach only the configured server.

use std::fmt::Display;
use std::net::Ipv6Addr;

use ureq::http::{Method, Request};
use warren_net::{TlsConnector, TlsOptions};

use crate::{MAX_ERROR_TEXT, RegistryError, TIMEOUT};

/// Bytes of a reply. Consul describes a node in about two kilobytes.
const MAX_REPLY: u64 = 4 << 20;

/// A client of one server.
pub struct Client {
    agent: ureq::Agent,
    /// `scheme://host:port`.
    server: String,
}

impl Client {
    /// Takes the server as `host:port`.
    pub fn new(server: &str, tls: Option<&TlsOptions>) -> Result<Self, RegistryError> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .user_agent("warren");

        Ok(Client {
            agent: warren_net::http_agent(config, tls.map(TlsConnector::new).transpose()?),
            server: format!("{scheme}://{server}"),
        })
    }

    /// Returns the body of the reply.
    pub fn send(
        &self,
        method: &Method,
        path: &str,
        header: Option<(&str, &str)>,
        body: &str,
    ) -> Result<String, RegistryError> {
        let server = &self.server;
        let exchange = || -> Result<_, ureq::Error> {
            let mut request = Request::builder().method(method).uri(format!("{server}{path}"));
            if let Some((name, value)) = header {
                request = request.header(name, value);
            }
            let mut reply = match *method {
                Method::GET | Method::DELETE => self.agent.run(request.body(())?)?,
                _ => self.agent.run(request.body(body)?)?,
            };
            let text = reply.body_mut().with_config().limit(MAX_REPLY).read_to_string()?;
            Ok((reply.status(), text))
        };

        match exchange() {
            Ok((status, text)) if status.is_success() => Ok(text),
            Ok((status, text)) => Err(RegistryError::Refused {
                status: status.as_u16(),
                text: text.chars().take(MAX_ERROR_TEXT).collect(),
            }),
            Err(cause) => Err(RegistryError::Unreachable { server: server.to_owned(), cause: Box::new(cause) }),
        }
    }
}

/// `host:port`, with an IPv6 address in brackets.
pub fn authority(host: &str, port: impl Display) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
