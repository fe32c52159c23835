//! Opens the peer port and the admin socket, and serves what is accepted.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tracing::{error, warn};
use warren_net::HandshakeError;
use warren_net::tcp::{self, Detached, TcpListener};

use super::connection::{Accepted, Socket};
use super::dial::CLIENT_HANDSHAKE_TIME;
use super::listener::Gate;
use super::relay::PREAMBLE;
use super::{Inner, KEEPALIVE_TIMEOUT, MAX_CONNECTIONS, QUIET_KEEPALIVE, TransportError, secret};

/// The largest HTTP/2 frame. Each costs a write, but gRPC copies the first one of a message twice, because it grows its
/// buffer only after it has read the length.
const HTTP2_FRAME: u32 = 256 << 10;
/// Requests at once on one connection.
const STREAMS: u32 = 256;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;
/// After a failed accept (no more descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Sockets that are bound and not yet served.
pub(crate) struct Listeners {
    tcp: TcpListener,
    unix: Option<UnixListener>,
}

/// A TCP connection on its way to the thread that will serve it.
struct Handoff {
    socket: Detached,
    remote: SocketAddr,
    permit: OwnedSemaphorePermit,
}

impl Listeners {
    /// `accepting` is the runtime that will accept on the peer port.
    pub(crate) fn bind(address: SocketAddr, accepting: &Handle, admin: Option<&Path>) -> Result<Self, TransportError> {
        let tcp = bind_tcp(address, accepting).map_err(|e| TransportError::Listen(address.to_string(), e))?;
        let unix = match admin {
            Some(path) => Some(bind_unix(path).map_err(|e| TransportError::Listen(path.display().to_string(), e))?),
            None => None,
        };
        Ok(Listeners { tcp, unix })
    }

    /// Accepts until the transport stops: peers on the transport's own threads, the admin socket on the caller's
    /// runtime.
    pub(crate) fn serve(self, inner: &Arc<Inner>) {
        let Listeners { tcp, unix } = self;
        let mut threads = Vec::new();
        for runtime in inner.threads.all() {
            let (to, from) = mpsc::channel::<Handoff>(16);
            threads.push(to);
            // Open the socket in a task of the thread that will serve it, because tokio binds a socket to the current
            // runtime.
            let establishing = inner.clone();
            let incoming = ReceiverStream::new(from)
                .map(move |handoff| establish(establishing.clone(), handoff))
                .buffer_unordered(MAX_CONNECTIONS)
                .filter_map(|accepted| std::future::ready(accepted.map(Ok)));
            inner.tasks.spawn_on(serve(inner.clone(), incoming), runtime);
        }

        // A flood of connections to the peer port must leave descriptors for storage and the admin socket.
        let limit = Arc::new(Semaphore::new(MAX_CONNECTIONS.min(warren_net::reserved_descriptors() / 3)));
        let accepting = inner.clone();
        let accept = async move {
            tokio::select! {
                () = accepting.stop.cancelled() => {}
                () = accept_tcp(&accepting, tcp, &threads, limit) => {}
            }
        };
        inner.tasks.spawn_on(accept, inner.threads.first());

        if let Some(unix) = unix {
            let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
            let (accepted, incoming) = mpsc::channel(16);
            inner.tasks.spawn(serve(inner.clone(), ReceiverStream::new(incoming)));
            let stop = inner.stop.clone();
            inner.tasks.spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = accept_unix(unix, accepted, permits) => {}
                }
            });
        }
    }
}

/// Runs the TLS handshake if the dialer begins one. Where TLS is required, the challenge says so to any other dialer.
/// A connection that is to be relayed is served here, and is none of this node's own.
async fn establish(inner: Arc<Inner>, Handoff { socket, remote, permit }: Handoff) -> Option<Accepted> {
    let stream = tcp::attach(socket).ok()?;
    let mut first = [0];
    tokio::time::timeout(CLIENT_HANDSHAKE_TIME, stream.peek(&mut first)).await.ok()?.ok()?;
    if first[0] == PREAMBLE[0] {
        inner.tasks.clone().spawn(async move {
            inner.stop.run_until_cancelled(inner.relay(stream)).await;
            drop(permit);
        });
        return None;
    }

    let mut socket = warren_net::Socket::new(stream).ok()?;
    if first[0] == TLS_HANDSHAKE {
        socket = match tokio::time::timeout(CLIENT_HANDSHAKE_TIME, Box::pin(inner.accept_tls(socket))).await.ok()? {
            Ok(socket) => socket,
            // A dialer that stops or gives up leaves its handshake unfinished.
            Err(HandshakeError::Closed | HandshakeError::Io(_)) => return None,
            Err(HandshakeError::WrongSecret) => {
                if inner.may_log_refusal() {
                    let hint = secret::stray_character(&inner.secrets.current);
                    warn!(%remote, hint, "authentication failed: wrong cluster secret");
                }
                return None;
            }
            Err(error) => {
                if inner.may_log_refusal() {
                    warn!(%remote, %error, "TLS handshake failed on the peer port");
                }
                return None;
            }
        };
    }
    Some(Accepted::new(Socket::Tcp(socket), Some(remote), permit))
}

async fn serve(inner: Arc<Inner>, incoming: impl Stream<Item = io::Result<Accepted>>) {
    let stop = inner.stop.clone();
    let served = Server::builder()
        .initial_stream_window_size(inner.receive_window)
        .initial_connection_window_size(inner.receive_window)
        .max_frame_size(HTTP2_FRAME)
        .max_concurrent_streams(STREAMS)
        .http2_keepalive_interval(Some(QUIET_KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .serve_with_incoming_shutdown(Gate::new(inner), incoming, stop.cancelled_owned())
        .await;
    if let Err(error) = served {
        error!(%error, "peer listener stopped");
    }
}

fn bind_tcp(address: SocketAddr, accepting: &Handle) -> io::Result<TcpListener> {
    // A listener belongs to the runtime that is current when it is opened.
    let _entered = accepting.enter();
    tcp::listen(address)
}

/// Binds under another name, so that the socket never exists under its own with a wider mode.
#[allow(clippy::disallowed_methods, reason = "a Unix socket is a real file")]
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    let mut name = path.file_name().unwrap_or_default().to_os_string();
    name.push(".new");
    let early = path.with_file_name(name);
    for stale in [&early, path] {
        match std::fs::symlink_metadata(stale) {
            Ok(meta) if meta.file_type().is_socket() => std::fs::remove_file(stale)?,
            Ok(_) => {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, "exists and is not a socket"));
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }

    let listener = std::os::unix::net::UnixListener::bind(&super::socket_path::SocketPath::new(&early)?.path)?;
    std::fs::set_permissions(&early, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(&early, path)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

type Incoming = mpsc::Sender<Result<Accepted, io::Error>>;

async fn permit(permits: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    permits.clone().acquire_owned().await.ok()
}

async fn accept_tcp(inner: &Inner, listener: TcpListener, threads: &[mpsc::Sender<Handoff>], permits: Arc<Semaphore>) {
    while let Some(permit) = permit(&permits).await {
        let accepted = match listener.accept().await {
            Ok((socket, remote)) => {
                if let Err(error) = socket.set_nodelay(true) {
                    warn!(%error, "failed to set TCP_NODELAY");
                }
                tcp::detach(socket).map(|socket| Handoff { socket, remote, permit })
            }
            Err(error) => Err(error),
        };
        match accepted {
            Ok(handoff) => {
                if threads[inner.threads.next()].send(handoff).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                warn!(%error, "accept failed on the peer port");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn accept_unix(listener: UnixListener, to: Incoming, permits: Arc<Semaphore>) {
    while let Some(permit) = permit(&permits).await {
        match listener.accept().await {
            Ok((socket, _)) => {
                if to.send(Ok(Accepted::new(Socket::Unix(socket), None, permit))).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                warn!(%error, "accept failed on the admin socket");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
