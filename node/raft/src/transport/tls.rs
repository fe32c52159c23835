//! The TLS handshakes on the peer port, with certificates or with a key that is derived from the cluster's secret.

use std::time::Duration;

use tokio::time::timeout;
use warren_net::{HandshakeError, PeerHello, PeerTls, SecretTls, Socket, TlsConnector};

use super::dial::{DialError, Identity};
use super::{Inner, TransportConfig};

/// The certificates that a dialer presents and trusts.
#[derive(Debug, Clone)]
pub(crate) enum DialTls {
    /// Unless certificates are required, a node does without them for peers that have none, so that a cluster can
    /// switch one node at a time.
    Node(PeerTls),
    /// The command line never falls back.
    Client(TlsConnector),
}

impl DialTls {
    /// Runs the handshake with the node at `host:port`. `None` means that it has no certificate and needs none.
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
            Err(error @ (HandshakeError::NotTls | HandshakeError::Rejected(_) | HandshakeError::WrongSecret)) => {
                Err(DialError::AuthenticationFailed(error.to_string()))
            }
            Err(error @ (HandshakeError::Closed | HandshakeError::Io(_))) => {
                Err(DialError::Unreachable(error.to_string()))
            }
        }
    }
}

/// Derives the keys of a node that other hosts can reach, before its port opens. A derivation at the first connection
/// would hold up heartbeats.
pub(super) fn derive_keys(config: &TransportConfig) {
    #[cfg(feature = "simulation")]
    if warren_env::simulation::is_active() {
        return;
    }
    if config.listen.ip().is_loopback() || config.tls.as_ref().is_some_and(PeerTls::is_required) {
        return;
    }
    for secret in config.previous_secret.iter().chain([&config.secret]) {
        // A failure is reported by the first connection that needs the key.
        drop(warren_env::blocking::in_place(|| SecretTls::of(secret)));
    }
}

/// How a listener answered a dialer's derived key.
pub(super) enum KeyOutcome {
    Accepted(Socket),
    WrongSecret,
    /// It knows no derived keys. This is the error for a dialer that may not go on in plain text.
    Unsupported(DialError),
}

/// Runs the handshake with the key of `secret`.
pub(super) async fn offer_key(
    socket: Socket,
    secret: &[u8],
    me: &Identity,
    limit: Duration,
) -> Result<KeyOutcome, DialError> {
    let key = SecretTls::of(secret).map_err(|error| DialError::Unreachable(error.to_string()))?;
    let handshake = timeout(limit, key.connect(socket)).await;
    let (to_upgrade, to_certify) = if me.is_client() {
        (
            "if the node runs Warren 0.10, run the command on its host, or set WARREN_CTL_ALLOW_PLAINTEXT=true",
            "set WARREN_CTL_TLS_CACERTFILE, WARREN_CTL_TLS_CERTFILE and WARREN_CTL_TLS_KEYFILE",
        )
    } else {
        ("if the peer runs Warren 0.10, upgrade it", "set peer.tls.* on this node")
    };

    Ok(match handshake.map_err(|_| DialError::Unreachable("the TLS handshake timed out".into()))? {
        Ok(socket) => KeyOutcome::Accepted(socket),
        Err(HandshakeError::WrongSecret) => KeyOutcome::WrongSecret,
        Err(error @ (HandshakeError::NotTls | HandshakeError::Closed)) => {
            KeyOutcome::Unsupported(DialError::Unreachable(format!("{error}; {to_upgrade}")))
        }
        Err(HandshakeError::Rejected(error)) => KeyOutcome::Unsupported(DialError::AuthenticationFailed(format!(
            "the node requires TLS with certificates ({error}): {to_certify}"
        ))),
        Err(HandshakeError::Io(error)) => return Err(DialError::Unreachable(error.to_string())),
    })
}

impl Inner {
    /// Answers the handshake that a dialer has begun.
    pub(super) async fn accept_tls(&self, socket: Socket) -> Result<Socket, HandshakeError> {
        let hello = PeerHello::read(&socket).await?;
        match &self.tls {
            Some(tls) if tls.is_required() || !hello.names_secret() => hello.accept_certificate(socket, tls).await,
            // HTTP/2 greets the dialer in plain text, which tells it that this node has no certificate.
            None if !hello.names_secret() => Ok(socket),
            Some(_) | None => {
                let keys: Result<Vec<SecretTls>, _> = self.secrets.accepted().into_iter().map(SecretTls::of).collect();
                hello.accept_secret(socket, &keys?).await
            }
        }
    }
}
