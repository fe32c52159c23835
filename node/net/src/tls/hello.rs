//! The server's side of TLS on the peer port, where the client's hello asks for a certificate or for a derived key.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{Accepted, AcceptedAlert, Acceptor};

use super::secret::{self, NAME_SUFFIX};
use super::session::{NonBlocking, expect_tls};
use super::{HandshakeError, PeerTls, SecretTls};
use crate::Socket;

/// The first message of a TLS handshake, read and not yet answered.
pub struct PeerHello(Box<Accepted>);

impl PeerHello {
    /// Waits for the hello. After [`HandshakeError::NotTls`] no input has been consumed. The caller bounds the time.
    #[warren_env::boxed]
    pub async fn read(socket: &Socket) -> Result<Self, HandshakeError> {
        let tcp = socket.tcp();
        expect_tls(tcp).await?;

        let mut acceptor = Acceptor::default();
        loop {
            tcp.readable().await?;
            match acceptor.read_tls(&mut NonBlocking(tcp)) {
                Ok(0) => return Err(HandshakeError::Io(io::ErrorKind::UnexpectedEof.into())),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
            if let Some(accepted) = acceptor.accept().map_err(|refusal| refuse(socket, refusal))? {
                return Ok(PeerHello(Box::new(accepted)));
            }
        }
    }

    /// Whether the client asks for the key of a [`SecretTls`].
    pub fn names_secret(&self) -> bool {
        self.0.client_hello().server_name().is_some_and(|name| name.ends_with(NAME_SUFFIX))
    }

    /// Finishes the handshake with the key that the client has named.
    #[warren_env::boxed]
    pub async fn accept_secret(self, socket: Socket, keys: &[SecretTls]) -> Result<Socket, HandshakeError> {
        let named = self.0.client_hello().server_name().and_then(|name| keys.iter().find(|key| key.has_name(name)));
        match named {
            Some(key) => self.accept(socket, Arc::clone(&key.server)).await,
            None => {
                drop(self.accept(socket, secret::denying_server()?).await);
                Err(HandshakeError::WrongSecret)
            }
        }
    }

    /// Finishes the handshake with the node's certificate.
    #[warren_env::boxed]
    pub async fn accept_certificate(self, socket: Socket, tls: &PeerTls) -> Result<Socket, HandshakeError> {
        let config = Arc::clone(&tls.acceptor().loaded.load().config);
        self.accept(socket, config).await
    }

    async fn accept(self, socket: Socket, config: Arc<ServerConfig>) -> Result<Socket, HandshakeError> {
        let connection = self.0.into_connection(config).map_err(|refusal| refuse(&socket, refusal))?;
        socket.start_tls(connection.into()).await
    }
}

/// Tries to send the alert, which tells the client why the handshake failed.
fn refuse(socket: &Socket, (error, mut alert): (rustls::Error, AcceptedAlert)) -> HandshakeError {
    let _ = alert.write_all(&mut NonBlocking(socket.tcp()));
    HandshakeError::Rejected(error)
}
