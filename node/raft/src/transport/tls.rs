//! The dialer's side of TLS on the peer port.

use std::time::Duration;

use tokio::time::timeout;
use warren_net::{HandshakeError, PeerTls, Socket, TlsConnector};

use super::dial::DialError;

/// The certificates that a dialer presents and trusts.
#[derive(Debug, Clone)]
pub(crate) enum DialTls {
    /// Unless TLS is required, a node falls back to plaintext for peers without TLS, so that a cluster can switch
    /// one node at a time.
    Node(PeerTls),
    /// The command line never falls back.
    Client(TlsConnector),
}

impl DialTls {
    /// Runs the handshake with the node at `host:port`. `None` means that it has no TLS and plaintext is allowed.
    pub(super) async fn secure(
        &self,
        socket: Socket,
        address: &str,
        limit: Duration,
    ) -> Result<Option<Socket>, DialError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let (handshake, required) = match self {
            DialTls::Node(tls) => (timeout(limit, tls.connect(socket, host)).await, tls.is_required()),
            DialTls::Client(tls) => (timeout(limit, tls.connect(socket, host)).await, true),
        };

        // Wait for the server's first bytes. In TLS 1.3 a client learns that its certificate was rejected only when it
        // next reads.
        match handshake.map_err(|_| DialError::Unreachable("the TLS handshake timed out".into()))? {
            Ok(mut socket) => match timeout(limit, socket.await_greeting()).await {
                Ok(Ok(())) => Ok(Some(socket)),
                Ok(Err(HandshakeError::Rejected(error))) => Err(DialError::AuthenticationFailed(error.to_string())),
                Ok(Err(_)) | Err(_) => Err(DialError::Unreachable("no reply after the TLS handshake".into())),
            },
            Err(HandshakeError::NotTls | HandshakeError::Closed) if !required => Ok(None),
            Err(error @ (HandshakeError::NotTls | HandshakeError::Rejected(_))) => {
                Err(DialError::AuthenticationFailed(error.to_string()))
            }
            Err(error @ (HandshakeError::Closed | HandshakeError::Io(_))) => {
                Err(DialError::Unreachable(error.to_string()))
            }
        }
    }
}
