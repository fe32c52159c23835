//! An accepted connection: TCP or the admin socket, and what is known of who is at its other end.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Sleep;
use tonic::transport::server::Connected;
use warren_net::Certificate;
use warren_proto::ids::NodeId;
use warren_proto::peer::{Hello, Nonce};

use super::encryption::Cutoff;

/// How long a connection may stay without having proved that it knows the secret.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);

/// Another node, as it introduced itself and proved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerIdentity {
    pub node: NodeId,
    pub name: String,
    pub incarnation: u64,
    /// The random number that its process drew at its start.
    pub start: u64,
    /// Grows with each proof that this listener accepted: a connection with a lower one is older.
    pub order: u64,
}

/// Who is at the other end.
#[derive(Debug, Clone)]
pub(crate) enum AuthState {
    /// The dialer has not passed the challenge. Once it has sent its hello, this holds the messages that its proof has
    /// to cover.
    Unauthenticated(Option<Box<(Hello, Nonce)>>),
    /// The command line over TCP, which knows the secret but is no node.
    Client,
    /// Came over the admin socket, which only the owner of the process may open.
    Local,
    /// Another node.
    Peer(Arc<PeerIdentity>),
}

/// What all requests of one connection share. It lives exactly as long as the connection, so that no other can use its
/// proof.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub remote: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    /// The other end's verified certificate; `None` in plain text and with a derived key.
    pub certificate: Option<Arc<Certificate>>,
    /// Whether it is plain text from another host.
    pub is_exposed: bool,
    /// Armed when an exposed connection passes the challenge. Until then the dialer must be able to read a refusal.
    pub cutoff: Cutoff,
    pub auth: Arc<Mutex<AuthState>>,
}

impl Connection {
    pub(crate) fn is_unauthenticated(&self) -> bool {
        matches!(*self.auth.lock(), AuthState::Unauthenticated(_))
    }

    /// For logs.
    pub(crate) fn remote(&self) -> String {
        self.remote.map_or_else(|| "admin socket".to_owned(), |a| a.to_string())
    }
}

pub(crate) enum Socket {
    Tcp(warren_net::Socket),
    Unix(UnixStream),
}

/// The socket of an accepted connection.
pub(crate) struct Accepted {
    socket: Socket,
    connection: Connection,
    /// Set until the other end has proved itself.
    deadline: Option<Pin<Box<Sleep>>>,
    _permit: OwnedSemaphorePermit,
}

impl Accepted {
    pub(crate) fn new(socket: Socket, remote: Option<SocketAddr>, permit: OwnedSemaphorePermit) -> Self {
        let (auth, deadline) = match socket {
            Socket::Tcp(_) => (AuthState::Unauthenticated(None), Some(Box::pin(tokio::time::sleep(HANDSHAKE_TIME)))),
            Socket::Unix(_) => (AuthState::Local, None),
        };
        let (local, certificate, is_exposed) = match &socket {
            Socket::Tcp(socket) => {
                let tls = socket.tls_info();
                let is_exposed = tls.is_none() && !socket.is_loopback();
                (Some(socket.local_addr()), tls.and_then(|tls| tls.peer_certificate).map(Arc::new), is_exposed)
            }
            Socket::Unix(_) => (None, None, false),
        };
        let auth = Arc::new(Mutex::new(auth));
        let connection = Connection { remote, local, certificate, is_exposed, cutoff: Cutoff::default(), auth };
        Accepted { socket, connection, deadline, _permit: permit }
    }
}

impl Connected for Accepted {
    type ConnectInfo = Connection;

    fn connect_info(&self) -> Connection {
        self.connection.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.connection.cutoff.check()?;
        if let Some(deadline) = &mut this.deadline {
            if !this.connection.is_unauthenticated() {
                this.deadline = None;
            } else if deadline.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "peer authentication timed out")));
            }
        }
        match &mut this.socket {
            Socket::Tcp(s) => Pin::new(s).poll_read(cx, buf),
            Socket::Unix(s) => Pin::new(s).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.connection.cutoff.check()?;
        match &mut self.get_mut().socket {
            Socket::Tcp(s) => Pin::new(s).poll_write(cx, buf),
            Socket::Unix(s) => Pin::new(s).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.connection.cutoff.check()?;
        match &mut self.get_mut().socket {
            Socket::Tcp(s) => Pin::new(s).poll_write_vectored(cx, bufs),
            Socket::Unix(s) => Pin::new(s).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(s) => Pin::new(s).poll_flush(cx),
            Socket::Unix(s) => Pin::new(s).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(s) => Pin::new(s).poll_shutdown(cx),
            Socket::Unix(s) => Pin::new(s).poll_shutdown(cx),
        }
    }
}
