//! Runs the HTTP client over the node's TLS settings, which cover more than its own: encrypted keys, revocation lists,
//! versions and ciphers.

use std::io::{self, Read, Write};

use rustls::{ClientConnection, StreamOwned};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};
use warren_net::{Applied, TlsConnector, TlsOptions};

use crate::SettingError;

/// Bytes of each of a connection's two buffers. A request line or a response's headers must fit.
pub const BUFFER: usize = 64 << 10;

/// Sets a key under `auth_http.ssl_options` or `auth_oauth2.https`.
pub fn set_option(options: &mut TlsOptions, key: &[&str], text: &str) -> Result<Applied, SettingError> {
    match (key, text) {
        (["hostname_verification"], "wildcard") => Ok(Applied::Yes),
        (["hostname_verification"], "none") => Ok(Applied::NoEffect("the server's name is always verified")),
        (["hostname_verification"], _) => Err(SettingError::Expected("wildcard or none")),
        (["peer_verification"], _) => Ok(options.set("verify", text)?),
        _ => Ok(options.set(&key.join("."), text)?),
    }
}

/// `None` if no configured URL uses TLS.
#[derive(Debug)]
pub struct Https(pub Option<TlsConnector>);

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
