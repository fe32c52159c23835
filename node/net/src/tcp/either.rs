//! Sockets of a build that can simulate: each is the operating system's or a simulated one, for its whole life.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, ReadHalf, Ready, WriteHalf};

use super::simulation::{self, Interface};
use super::{Address, os};
use crate::TcpOptions;

/// Connections that may wait for a simulated listener that names no backlog.
const DEFAULT_BACKLOG: u32 = 128;

#[derive(Debug)]
enum Either<O, S> {
    Os(O),
    Simulated(S),
}

/// Evaluates the same expression for either kind.
macro_rules! either {
    ($value:expr, $inner:ident => $body:expr) => {
        match $value {
            Either::Os($inner) => $body,
            Either::Simulated($inner) => $body,
        }
    };
}

/// A listening socket.
#[derive(Debug)]
pub struct TcpListener(Either<os::TcpListener, simulation::Listener>);

/// A connection. Its methods mean what those of [`tokio::net::TcpStream`] do.
#[derive(Debug)]
pub struct TcpStream(Either<os::TcpStream, simulation::Stream>);

/// A connection that belongs to no runtime; see [`detach`].
#[derive(Debug)]
pub struct Detached(Either<os::Detached, simulation::Stream>);

/// Listens with the system's defaults. The listener belongs to the current runtime.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    Ok(TcpListener(match Interface::current() {
        Some(interface) => Either::Simulated(interface.listen(address, DEFAULT_BACKLOG)?),
        None => Either::Os(os::listen(address)?),
    }))
}

/// Like [`listen`], but `[::]` serves IPv4 clients too, and `backlog` connections may wait to be accepted.
pub fn listen_dual_stack(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    Ok(TcpListener(match Interface::current() {
        Some(interface) => Either::Simulated(interface.listen(address, backlog)?),
        None => Either::Os(os::listen_dual_stack(address, backlog)?),
    }))
}

/// Connects to the first of the host's addresses that accepts. The caller bounds the time.
pub async fn connect(address: impl Address) -> io::Result<TcpStream> {
    Ok(TcpStream(match Interface::current() {
        Some(interface) => {
            let address = interface.look_up(address.host_and_port()).await?;
            Either::Simulated(interface.connect(address).await?)
        }
        None => Either::Os(os::connect(address).await?),
    }))
}

/// The addresses of a host.
pub async fn resolve(address: impl Address) -> io::Result<Vec<SocketAddr>> {
    match Interface::current() {
        Some(interface) => Ok(vec![interface.look_up(address.host_and_port()).await?]),
        None => os::resolve(address).await,
    }
}

/// Takes a connection from its runtime, so that another can [`attach`] it.
pub fn detach(stream: TcpStream) -> io::Result<Detached> {
    Ok(Detached(match stream.0 {
        Either::Os(stream) => Either::Os(os::detach(stream)?),
        Either::Simulated(stream) => Either::Simulated(stream),
    }))
}

/// Gives a connection to the current runtime.
pub fn attach(detached: Detached) -> io::Result<TcpStream> {
    Ok(TcpStream(match detached.0 {
        Either::Os(detached) => Either::Os(os::attach(detached)?),
        Either::Simulated(stream) => Either::Simulated(stream),
    }))
}

/// Applies a listener's options to a connection that it accepted.
pub(crate) fn configure(stream: &TcpStream, options: &TcpOptions) -> io::Result<()> {
    match &stream.0 {
        Either::Os(stream) => os::configure(stream, options),
        Either::Simulated(stream) if options.reset_on_close => stream.set_zero_linger(),
        Either::Simulated(_) => Ok(()),
    }
}

impl TcpListener {
    /// The address it is bound to.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        either!(&self.0, listener => listener.local_addr())
    }

    /// The next connection and its other end. Cancel safe.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Either::Os(listener) => listener.accept().await.map(|(stream, peer)| (stream.into(), peer)),
            Either::Simulated(listener) => {
                let stream = poll_fn(|cx| listener.poll_accept(cx)).await;
                let peer = stream.peer_addr()?;
                Ok((TcpStream(Either::Simulated(stream)), peer))
            }
        }
    }
}

impl From<os::TcpStream> for TcpStream {
    fn from(stream: os::TcpStream) -> Self {
        TcpStream(Either::Os(stream))
    }
}

impl TcpStream {
    /// The other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        either!(&self.0, stream => stream.peer_addr())
    }

    /// This end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        either!(&self.0, stream => stream.local_addr())
    }

    /// Whether small segments go out at once. Simulated ones always do.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match &self.0 {
            Either::Os(stream) => stream.set_nodelay(nodelay),
            Either::Simulated(_) => Ok(()),
        }
    }

    /// Makes dropping the stream reset the connection.
    pub fn set_zero_linger(&self) -> io::Result<()> {
        either!(&self.0, stream => stream.set_zero_linger())
    }

    /// Waits for any of `interest`.
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        either!(&self.0, stream => stream.ready(interest).await)
    }

    /// Waits until a read may make progress.
    pub async fn readable(&self) -> io::Result<()> {
        self.ready(Interest::READABLE).await.map(drop)
    }

    /// Waits until a write may make progress.
    pub async fn writable(&self) -> io::Result<()> {
        self.ready(Interest::WRITABLE).await.map(drop)
    }

    /// [`readable`](Self::readable) for a caller that polls.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&self.0, stream => stream.poll_read_ready(cx))
    }

    /// [`writable`](Self::writable) for a caller that polls.
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&self.0, stream => stream.poll_write_ready(cx))
    }

    /// Waits for input and copies it without consuming it.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        either!(&self.0, stream => stream.peek(buffer).await)
    }

    /// Reads into the spare capacity of `buffer`. Returns 0 at the end of the stream, `WouldBlock` if nothing is there.
    pub fn try_read_buf(&self, buffer: &mut impl BufMut) -> io::Result<usize> {
        either!(&self.0, stream => stream.try_read_buf(buffer))
    }

    /// [`try_read_buf`](Self::try_read_buf) for a slice.
    pub fn try_read(&self, mut buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Either::Os(stream) => stream.try_read(buffer),
            Either::Simulated(stream) => stream.try_read_buf(&mut buffer),
        }
    }

    /// Writes what the socket takes now, or returns `WouldBlock`.
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        either!(&self.0, stream => stream.try_write_vectored(slices))
    }

    /// [`try_write_vectored`](Self::try_write_vectored) for one slice.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Either::Os(stream) => stream.try_write(bytes),
            Either::Simulated(stream) => stream.try_write_vectored(&[IoSlice::new(bytes)]),
        }
    }

    /// Halves that read and write at the same time.
    pub fn split(&mut self) -> (ReadHalf<&mut Self>, WriteHalf<&mut Self>) {
        tokio::io::split(self)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(&mut self.get_mut().0, stream => Pin::new(stream).poll_read(cx, buffer))
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        either!(&mut self.get_mut().0, stream => Pin::new(stream).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(&mut self.get_mut().0, stream => Pin::new(stream).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&mut self.get_mut().0, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&mut self.get_mut().0, stream => Pin::new(stream).poll_shutdown(cx))
    }
}
