//! A connected socket, with or without TLS.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::time::Instant;

use crate::listener::Permits;
use crate::proxy;
use crate::tcp::TcpStream;
use crate::tls::{Certificate, HandshakeError, Session, TlsInfo};

/// Stands for both ends of a connection over a Unix socket. As in RabbitMQ, such a client counts as loopback.
pub const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A TCP connection, with or without TLS.
///
/// A connected socket, with or without TLS. It has the readiness methods of [`TcpStream`], which need no buffer while
/// the connection is idle and no flush. It is also [`AsyncRead`] and [`AsyncWrite`], whose writes must be flushed.
#[derive(Debug)]
pub struct Socket {
    tcp: TcpStream,
    tls: Option<Box<Session>>,
    peer: SocketAddr,
    local: SocketAddr,
    loopback: bool,
    opened_at: Instant,
    _permits: Option<Permits>,
}

impl Socket {
    /// Wraps a connected stream.
    pub fn new(tcp: impl Into<TcpStream>) -> io::Result<Self> {
        let tcp = tcp.into();
        let peer = tcp.peer_addr()?;
        let local = tcp.local_addr()?;
        Ok(Socket::between(tcp, peer, local))
    }

    /// Wraps a connection that a Unix socket has accepted.
    pub(crate) fn of_unix(stream: TcpStream) -> Self {
        Socket::between(stream, UNIX_ADDRESS, UNIX_ADDRESS)
    }

    fn between(tcp: TcpStream, peer: SocketAddr, local: SocketAddr) -> Self {
        Socket { tcp, tls: None, peer, local, loopback: is_loopback(peer), opened_at: Instant::now(), _permits: None }
    }

    pub(crate) fn holding(self, permits: Permits) -> Self {
        Socket { _permits: Some(permits), ..self }
    }

    pub(crate) fn set_proxied(&mut self, addresses: proxy::Addresses) {
        self.loopback &= addresses.is_some_and(|(peer, _)| is_loopback(peer));
        (self.peer, self.local) = addresses.unwrap_or((self.peer, self.local));
    }

    pub(crate) async fn start_tls(mut self, connection: rustls::Connection) -> Result<Self, HandshakeError> {
        let mut session = Box::new(Session::new(connection));
        session.handshake(&self.tcp).await?;
        self.tls = Some(session);
        Ok(self)
    }

    pub(crate) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// The other end; behind a proxy, the client that the PROXY header names.
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// This end; behind a proxy, the address that the client connected to.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Whether the client is on this machine. Anyone can write a PROXY header, so the proxy must be local too.
    pub fn is_loopback(&self) -> bool {
        self.loopback
    }

    /// When the TCP connection was accepted or made.
    pub fn opened_at(&self) -> Instant {
        self.opened_at
    }

    /// What the TLS handshake established; `None` without TLS. Parses the peer's certificate at each call.
    pub fn tls_info(&self) -> Option<TlsInfo> {
        self.tls.as_ref().and_then(|tls| tls.info())
    }

    /// The application protocol that the TLS handshake negotiated, if any.
    pub fn alpn_protocol(&self) -> Option<&[u8]> {
        self.tls.as_ref()?.alpn_protocol()
    }

    /// The other end's certificate. There is one only if it was verified.
    pub fn peer_certificate(&self) -> Option<Certificate> {
        self.tls_info()?.peer_certificate
    }

    /// Waits until a read may make progress. Cancel safe.
    pub async fn readable(&self) -> io::Result<()> {
        match &self.tls {
            Some(tls) if tls.has_input() => Ok(()),
            _ => self.tcp.readable().await,
        }
    }

    /// Waits until a write may make progress. Cancel safe.
    pub async fn writable(&self) -> io::Result<()> {
        self.tcp.writable().await
    }

    /// Waits for either or both directions. Cancel safe.
    pub async fn ready(&self, interest: Interest) -> io::Result<()> {
        match &self.tls {
            Some(tls) if interest.is_readable() && tls.has_input() => Ok(()),
            _ => self.tcp.ready(interest).await.map(drop),
        }
    }

    /// Waits, without consuming it, for input from a TLS server that speaks first. In TLS 1.3 only this shows that the
    /// server accepted the client's certificate.
    pub async fn await_greeting(&mut self) -> Result<(), HandshakeError> {
        match &mut self.tls {
            Some(tls) => Ok(tls.await_input(&self.tcp).await?),
            None => Ok(()),
        }
    }

    /// Waits until the other end has closed, without reading what it sent before. Cancel safe.
    pub async fn closed(&self) -> io::Result<()> {
        // The socket is not registered for priority data, so only a hangup makes this ready.
        while !self.tcp.ready(Interest::PRIORITY).await?.is_read_closed() {}
        Ok(())
    }

    /// Reads into the spare capacity of `buffer`. Returns 0 at the end of the stream, `WouldBlock` if nothing is there.
    pub fn try_read_buf(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_read_buf(buffer),
            Some(tls) => tls.read(&self.tcp, buffer),
        }
    }

    /// [`try_read_buf`](Self::try_read_buf) for a slice.
    pub fn try_read(&mut self, mut buffer: &mut [u8]) -> io::Result<usize> {
        self.try_read_buf(&mut buffer)
    }

    /// Writes what the socket takes now, or returns `WouldBlock`. The next write must begin with the bytes that were
    /// not reported as written. Once all are reported, all are with the kernel.
    pub fn try_write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write_vectored(slices),
            Some(tls) => tls.write_through(&self.tcp, slices),
        }
    }

    /// [`try_write_vectored`](Self::try_write_vectored) for one slice.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write(bytes),
            Some(tls) => tls.write_through(&self.tcp, &[IoSlice::new(bytes)]),
        }
    }

    /// Makes dropping the socket reset the connection and discard unsent output.
    pub fn abort(&self) {
        let _ = self.tcp.set_zero_linger();
    }
}

/// Whether the other end reset the connection. Load balancers end their checks that way, to leave no socket behind.
pub fn is_reset(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Repeats `write` until it does not block.
fn poll_writing<T>(
    tcp: &TcpStream,
    cx: &mut Context<'_>,
    mut write: impl FnMut() -> io::Result<T>,
) -> Poll<io::Result<T>> {
    loop {
        match write() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(tcp.poll_write_ready(cx))?,
            result => return Poll::Ready(result),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Socket { tcp, tls, .. } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(tcp).poll_read(cx, buffer) };
        loop {
            if !tls.has_input() {
                ready!(tcp.poll_read_ready(cx))?;
            }
            match tls.read(tcp, buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result.map(drop)),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Socket { tcp, tls, .. } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_write_vectored(cx, slices),
            Some(tls) => poll_writing(tcp, cx, || tls.write(tcp, slices)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Socket { tcp, tls, .. } = self.get_mut();
        match tls {
            None => Poll::Ready(Ok(())),
            Some(tls) => poll_writing(tcp, cx, || tls.flush(tcp)),
        }
    }

    /// With TLS this waits until the other end has read enough for `close_notify` to be sent.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Socket { tcp, tls, .. } = self.get_mut();
        if let Some(tls) = tls {
            ready!(poll_writing(tcp, cx, || tls.close(tcp)))?;
        }
        Pin::new(tcp).poll_shutdown(cx)
    }
}
