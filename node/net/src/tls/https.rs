//! Runs the HTTP client over Warren's TLS, which supports more than the client's built-in TLS: encrypted keys,
//! revocation lists, versions, ciphers, and the certificates that RabbitMQ accepts.

use std::io::{self, Read, Write};

use rustls::{ClientConnection, StreamOwned};
use ureq::Proxy;
use ureq::config::ConfigBuilder;
use ureq::http::Uri;
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, LazyBuffers, NextTimeout, TcpConnector, Transport,
    TransportAdapter,
};

use super::TlsConnector;

/// Bytes of each of a connection's two buffers. A request line or a response's headers must fit.
const BUFFER: usize = 64 << 10;

/// An HTTP client that secures `https` URLs with `tls`, which is `None` only if it gets no such URL.
///
/// If `config` has a proxy, the client tunnels through it with CONNECT, so that TLS still ends at the server.
pub fn http_agent(config: ConfigBuilder<AgentScope>, tls: Option<TlsConnector>) -> ureq::Agent {
    let config = config.input_buffer_size(BUFFER).output_buffer_size(BUFFER).build();
    let connector = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(Https(tls));
    ureq::Agent::with_parts(config, connector, DefaultResolver::default())
}

/// Parses the address of a forward proxy, which has the form `http://[USER:PASSWORD@]HOST:PORT`.
pub fn forward_proxy(text: &str) -> Option<Proxy> {
    let uri: Uri = text.parse().ok()?;
    let has_server = uri.host().is_some_and(|host| !host.is_empty()) && uri.port_u16().is_some();
    // A password with an unescaped delimiter would otherwise be taken for the host and a path.
    let ends_there = uri.path() == "/" && !text.contains(['?', '#']);
    let url = Proxy::new(text).ok().filter(|_| uri.scheme_str() == Some("http") && has_server && ends_there)?;

    // Tunnel plain HTTP too, so that the proxy changes no signed header, and its refusal is not taken for the server's.
    let mut proxy = Proxy::builder(url.protocol()).host(url.host()).port(url.port()).force_tunnel(true);
    if let Some(user) = url.username() {
        proxy = proxy.username(user).password(url.password().unwrap_or_default());
    }
    proxy.build().ok()
}

#[derive(Debug)]
struct Https(Option<TlsConnector>);

impl<Tcp: Transport> Connector<Tcp> for Https {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails, tcp: Option<Tcp>) -> Result<Option<Self::Out>, ureq::Error> {
        let Some(tcp) = tcp else { return Ok(None) };
        let Some(connector) = self.0.as_ref().filter(|_| details.needs_tls()) else { return Ok(Some(Box::new(tcp))) };
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        // The handshake runs with the first write, under the request's timeout.
        let session = connector.session(host).map_err(io::Error::other)?;
        let socket = TransportAdapter::new(tcp.boxed(), details.current_time.clone());
        Ok(Some(Box::new(Encrypted(StreamOwned::new(session, socket), LazyBuffers::new(BUFFER, BUFFER)))))
    }
}

struct Encrypted(StreamOwned<ClientConnection, TransportAdapter>, LazyBuffers);

impl std::fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Encrypted")
    }
}

impl Transport for Encrypted {
    fn is_tls(&self) -> bool {
        true
    }

    fn is_open(&mut self) -> bool {
        self.0.sock.get_mut().is_open()
    }

    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.1
    }

    fn transmit_output(&mut self, length: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        let Encrypted(stream, buffers) = self;
        stream.sock.set_timeout(timeout);
        Ok(stream.write_all(&buffers.output()[..length]).and_then(|()| stream.flush())?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let Encrypted(stream, buffers) = self;
        stream.sock.set_timeout(timeout);
        Ok(stream.read(buffers.input_append_buf()).inspect(|length| buffers.input_appended(*length))? != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_an_http_server_with_a_port() {
        let proxy = forward_proxy("http://user:a%2Fb@proxy.invalid:3128").unwrap();
        assert_eq!((proxy.host(), proxy.port(), proxy.password()), ("proxy.invalid", 3128, Some("a/b")));
        for text in ["", "p:3128", "http://p", "http://:1", "https://p:1", "socks5://p:1", "http://user:1/b@p:1"] {
            assert!(forward_proxy(text).is_none(), "{text}");
        }
    }
}
