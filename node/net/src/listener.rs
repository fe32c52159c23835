//! Listening sockets, and what happens to a connection before its protocol begins.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;
use tracing::{debug, info, warn};
use warren_env::time::Instant;

use crate::tcp::{self, TcpListener, TcpStream};
use crate::unix::SocketFile;
use crate::{ConnectionLimit, HandshakeError, Socket, TlsAcceptor, UNIX_ADDRESS, proxy};

/// Pause after a failed accept, so that the loop does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Interval between log lines about connections over the limit.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// TCP options of a listener (`tcp_listen_options.*`).
#[derive(Debug, Clone)]
pub struct TcpOptions {
    /// Connections that wait to be accepted.
    pub backlog: u32,
    /// Whether small segments go out at once.
    pub nodelay: bool,
    /// Whether the kernel probes idle peers.
    pub keepalive: bool,
    /// `SO_LINGER` with a timeout of zero. A longer one is not offered: closing would block a runtime thread.
    pub reset_on_close: bool,
    /// The kernel's send buffer in bytes; `None` lets it choose.
    pub sndbuf: Option<usize>,
    /// The kernel's receive buffer in bytes; `None` lets it choose.
    pub recbuf: Option<usize>,
}

impl Default for TcpOptions {
    fn default() -> Self {
        TcpOptions { backlog: 128, nodelay: true, keepalive: false, reset_on_close: false, sndbuf: None, recbuf: None }
    }
}

/// How a listener treats its connections.
#[derive(Debug, Clone)]
pub struct ListenerOptions {
    /// Socket options.
    pub tcp: TcpOptions,
    /// Whether every connection must begin with a PROXY header, version 1 or 2.
    pub proxy_protocol: bool,
    /// Makes it a TLS listener.
    pub tls: Option<TlsAcceptor>,
    /// Time for the PROXY header and the TLS handshake together.
    pub handshake_timeout: Duration,
    /// Connections beyond it are closed at once.
    pub limit: ConnectionLimit,
    /// The same for this listener's `max_connections`. Its connections count towards both limits.
    pub max_connections: Option<ConnectionLimit>,
}

impl Default for ListenerOptions {
    fn default() -> Self {
        ListenerOptions {
            tcp: TcpOptions::default(),
            proxy_protocol: false,
            tls: None,
            handshake_timeout: Duration::from_secs(5),
            limit: ConnectionLimit::clients(),
            max_connections: None,
        }
    }
}

/// A connection's places in [`ListenerOptions::limit`] and [`ListenerOptions::max_connections`].
pub(crate) type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl ListenerOptions {
    /// Fails with the limit that is reached, and the reason for the log.
    fn admit(&self) -> Result<Permits, (usize, &'static str)> {
        let acquire = |limit: &ConnectionLimit, reason: &'static str| limit.try_acquire().ok_or((limit.max(), reason));
        let own = self.max_connections.as_ref().map(|limit| acquire(limit, "max_connections reached")).transpose()?;
        Ok((acquire(&self.limit, "socket limit reached; raise `ulimit -n`")?, own))
    }
}

/// Serves the connections of one protocol, each in a task of its own.
#[derive(Clone)]
pub struct Handler(Arc<dyn Fn(Socket) + Send + Sync>);

impl Handler {
    /// A handler that runs `serve` for each connection.
    pub fn new<F>(serve: impl Fn(Socket) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Handler(Arc::new(move |socket| drop(tokio::spawn(serve(socket)))))
    }

    /// Starts the task for a connection.
    pub fn spawn(&self, socket: Socket) {
        (self.0)(socket);
    }
}

/// A bound socket.
#[derive(Debug)]
pub struct Listener {
    bound: Bound,
    options: Arc<ListenerOptions>,
}

#[derive(Debug)]
enum Bound {
    Tcp(TcpListener),
    Unix(SocketFile),
}

impl Bound {
    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Bound::Tcp(listener) => listener.accept().await,
            Bound::Unix(file) => Ok((file.accept().await?, UNIX_ADDRESS)),
        }
    }

    /// Fails only if the client has reset the connection already.
    fn socket(&self, stream: TcpStream, peer: SocketAddr, options: &TcpOptions) -> io::Result<Socket> {
        if matches!(self, Bound::Unix(_)) {
            return Ok(Socket::of_unix(stream));
        }
        if let Err(error) = tcp::configure(&stream, options) {
            info!(%peer, %error, "failed to set TCP option");
        }
        Socket::new(stream)
    }
}

impl Listener {
    /// Binds an address. Must be called inside a tokio runtime.
    pub fn bind(address: SocketAddr, options: ListenerOptions) -> io::Result<Self> {
        let bound = Bound::Tcp(tcp::listen_dual_stack(address, options.tcp.backlog)?);
        Ok(Listener { bound, options: Arc::new(options) })
    }

    /// Binds a Unix socket, whose file lasts as long as the listener. Of the TCP options only the backlog applies.
    pub fn bind_unix(path: &Path, options: ListenerOptions) -> io::Result<Self> {
        let bound = Bound::Unix(SocketFile::bind(path, options.tcp.backlog)?);
        Ok(Listener { bound, options: Arc::new(options) })
    }

    /// The address it is bound to.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.bound {
            Bound::Tcp(listener) => listener.local_addr(),
            Bound::Unix(_) => Ok(UNIX_ADDRESS),
        }
    }

    /// Accepts connections until the returned task is aborted. Accepted connections outlive it.
    pub fn serve(self, handler: Handler) -> JoinHandle<()> {
        tokio::spawn(self.accept(handler))
    }

    async fn accept(self, handler: Handler) {
        let mut refused = 0_u64;
        let mut next_log = Instant::now();
        loop {
            let (stream, peer) = match self.bound.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "failed to accept connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let permits = match self.options.admit() {
                Ok(permits) => permits,
                Err((limit, reason)) => {
                    refused += 1;
                    if Instant::now() >= next_log {
                        next_log = Instant::now() + REFUSAL_LOG_INTERVAL;
                        warn!(%peer, limit, refused, "connection refused: {reason}");
                    }
                    continue;
                }
            };
            if let Ok(socket) = self.bound.socket(stream, peer, &self.options.tcp) {
                tokio::spawn(establish(socket.holding(permits), Arc::clone(&self.options), handler.clone()));
            }
        }
    }
}

async fn establish(mut socket: Socket, options: Arc<ListenerOptions>, handler: Handler) {
    let deadline = socket.opened_at() + options.handshake_timeout;
    if options.proxy_protocol {
        let peer = socket.peer_addr();
        match timeout_at(deadline, proxy::read_header(&mut socket)).await {
            Ok(Ok(addresses)) => socket.set_proxied(addresses),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                return warn!(%peer, %error, "invalid PROXY header");
            }
            Ok(Err(error)) => return debug!(%peer, %error, "connection closed before the PROXY header"),
            Err(_) => return info!(%peer, "PROXY header timed out"),
        }
    }
    if let Some(tls) = &options.tls {
        let peer = socket.peer_addr();
        socket = match timeout_at(deadline, tls.accept(socket)).await {
            Ok(Ok(socket)) => socket,
            Ok(Err(HandshakeError::Closed)) => return debug!(%peer, "connection closed without a byte"),
            // Log a reset only at debug level. Health checks reset their connections, sometimes before their last
            // handshake message is read.
            Ok(Err(HandshakeError::Io(error))) if crate::is_reset(&error) => {
                return debug!(%peer, "connection reset during the TLS handshake");
            }
            Ok(Err(HandshakeError::NotTls)) => return warn!(%peer, "a client without TLS connected to a TLS port"),
            Ok(Err(error)) => return warn!(%peer, %error, "TLS handshake failed"),
            Err(_) => return info!(%peer, "TLS handshake timed out"),
        };
    }
    handler.spawn(socket);
}
