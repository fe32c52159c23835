//! Serves HTTP/1.1 and HTTP/2 on the sockets of a `warren_net` listener.

mod http2;

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use axum::Router;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio_io_timeout::TimeoutWriter;
use tower::ServiceExt;
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::SizeAbove;
use warren_net::{Handler, Socket};

/// Bytes of a request's line and headers. OAuth 2 tokens can take tens of kilobytes.
const MAX_HEAD: usize = 128 << 10;
/// An HTTP/1.1 connection is closed after a successful request with a larger body.
const MAX_KEEP_ALIVE_BODY: u64 = 32 << 10;
/// The application protocols that a TLS listener of [`serve`] offers.
pub const ALPN: &[&str] = &["h2", "http/1.1", "http/1.0"];

type Io = TokioIo<Pin<Box<TimeoutWriter<Socket>>>>;

/// The client of a request. Every request has it as an extension.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// Its address.
    pub address: SocketAddr,
    /// Whether it is on this machine, is not behind a reverse proxy, and has named no foreign host.
    pub loopback: bool,
    /// Whether it connected with TLS.
    pub tls: bool,
}

impl Peer {
    /// Adds the connection's peer to one of its requests.
    fn attach_to(self, request: &mut Request<Incoming>) {
        let authority = request.uri().authority().map(|authority| authority.as_str());
        let headers = request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        let loopback = self.loopback && warren_net::is_local_request(authority, headers);
        request.extensions_mut().insert(Peer { loopback, ..self });
    }
}

/// How a listener treats its connections.
#[derive(Debug, Clone, Copy)]
pub struct ServeOptions {
    /// How long a connection may take to send the headers of its next request, or to take more of a response.
    pub idle_timeout: Duration,
    /// Whether responses above 1 KiB are compressed for clients that accept gzip.
    pub compress: bool,
}

impl Default for ServeOptions {
    fn default() -> Self {
        ServeOptions { idle_timeout: Duration::from_secs(60), compress: true }
    }
}

/// A connection handler that replies to requests with `router`.
pub fn serve(router: Router, options: ServeOptions) -> Handler {
    let compression = CompressionLayer::new().gzip(options.compress).quality(CompressionLevel::Fastest);
    let router = router.layer(compression.compress_when(SizeAbove::new(1024)));
    Handler::new(move |socket| connection(socket, router.clone(), options.idle_timeout))
}

async fn connection(socket: Socket, router: Router, idle_timeout: Duration) {
    let peer = Peer { address: socket.peer_addr(), loopback: socket.is_loopback(), tls: socket.tls_info().is_some() };
    let is_http2 = socket.alpn_protocol().is_some_and(|name| name == b"h2");
    let mut socket = TimeoutWriter::new(socket);
    socket.set_timeout(Some(idle_timeout));
    let io = TokioIo::new(Box::pin(socket));
    let ended = if is_http2 {
        http2::serve(io, peer, router, idle_timeout).await
    } else {
        serve_http1(io, peer, router, idle_timeout).await
    };
    if let Err(error) = ended {
        tracing::debug!(peer = %peer.address, %error, "HTTP connection ended");
    }
}

async fn serve_http1(io: Io, peer: Peer, router: Router, idle_timeout: Duration) -> hyper::Result<()> {
    let service = service_fn(move |mut request: Request<Incoming>| {
        peer.attach_to(&mut request);
        // A large body grows the connection's read buffer, which never shrinks and is charged to no account.
        let is_large = request.body().size_hint().upper().is_none_or(|bytes| bytes > MAX_KEEP_ALIVE_BODY);
        let response = router.clone().oneshot(request);
        async move {
            let Ok(mut response) = response.await;
            // A refusal keeps the connection, so that a client that is still sending can read it.
            if is_large && response.status().is_success() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(idle_timeout).max_buf_size(MAX_HEAD).half_close(true);
    builder.serve_connection(io, service).await
}
