//! Runs the HTTP client over Warren's TLS, which supports more than the client's built-in TLS: encrypted keys,
//! revocation lists, versions, ciphers, and the certificates that RabbitMQ accepts.

use std::io::{self, Read, Write};

use rustls::{ClientConnection, StreamOwned};
use ureq::config::ConfigBuilder;
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, TcpConnector, Transport, TransportAdapter,
};

use super::TlsConnector;

/// Bytes of each of a connection's two buffers. A request line or a response's headers must fit.
const BUFFER: usize = 64 << 10;

/// An HTTP client that secures `https` URLs with `tls`, which is `None` only if it gets no such URL.
pub fn http_agent(config: ConfigBuilder<AgentScope>, tls: Option<TlsConnector>) -> ureq::Agent {
    let config = config.input_buffer_size(BUFFER).output_buffer_size(BUFFER).build();
    let connector = ().chain(TcpConnector::default()).chain(Https(tls));
    ureq::Agent::with_parts(config, connector, DefaultResolver::default())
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
