//! What carries a client's bytes.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BufMut};
use tokio::io::AsyncWriteExt;
use warren_net::{Certificate, Socket, TlsInfo};

use super::http2_stream::Http2Stream;

/// Where a client connects from, and how.
#[derive(Clone)]
pub struct Peer {
    pub address: SocketAddr,
    /// The address that it connected to.
    pub local: SocketAddr,
    pub loopback: bool,
    pub tls: Option<TlsInfo>,
}

impl Peer {
    pub fn certificate(&self) -> Option<&Certificate> {
        self.tls.as_ref()?.peer_certificate.as_ref()
    }

    pub(super) fn of(socket: &Socket) -> Self {
        Peer {
            address: socket.peer_addr(),
            local: socket.local_addr(),
            loopback: socket.is_loopback(),
            tls: socket.tls_info(),
        }
    }
}

/// A socket, or one stream of an HTTP/2 connection. The methods are those of [`Socket`].
pub enum Link {
    Socket(Socket),
    Http2(Box<Http2Stream>),
}

impl Link {
    /// Parses or copies the client's certificate.
    pub fn peer(&self) -> Peer {
        match self {
            Link::Socket(socket) => Peer::of(socket),
            Link::Http2(stream) => Peer::clone(&stream.peer),
        }
    }

    pub fn peer_addr(&self) -> SocketAddr {
        match self {
            Link::Socket(socket) => socket.peer_addr(),
            Link::Http2(stream) => stream.peer.address,
        }
    }

    /// Lifts the limits that an HTTP/2 connection puts on anonymous streams.
    pub fn set_logged_in(&self) {
        if let Link::Http2(stream) = self {
            stream.logged_in.store(true, Relaxed);
        }
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        match self {
            Link::Socket(socket) => socket.readable().await,
            Link::Http2(stream) => poll_fn(|cx| stream.poll_readable(cx).map(Ok)).await,
        }
    }

    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Link::Socket(socket) => socket.writable().await,
            Link::Http2(stream) => poll_fn(|cx| stream.poll_capacity(cx, 1).map(|_| Ok(()))).await,
        }
    }

    pub(super) async fn closed(&self) -> io::Result<()> {
        match self {
            Link::Socket(socket) => socket.closed().await,
            Link::Http2(stream) => poll_fn(|cx| stream.poll_reset(cx).map(Ok)).await,
        }
    }

    pub(super) fn try_read_buf(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match self {
            Link::Socket(socket) => socket.try_read_buf(buffer),
            Link::Http2(stream) => stream.try_read_buf(buffer),
        }
    }

    /// Writes once, and advances `bytes`.
    pub(super) fn try_write_buf(&mut self, bytes: &mut impl Buf) -> io::Result<usize> {
        match self {
            Link::Socket(socket) => {
                let mut slices = [IoSlice::new(&[]); 16];
                let count = bytes.chunks_vectored(&mut slices);
                let len = socket.try_write_vectored(&slices[..count])?;
                bytes.advance(len);
                Ok(len)
            }
            Link::Http2(stream) => stream.try_write_buf(bytes),
        }
    }

    /// Ends the output and discards all input. Closing with unread input would cause a reset, which can destroy output.
    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Link::Socket(socket) => {
                socket.shutdown().await?;
                tokio::io::copy(socket, &mut tokio::io::sink()).await.map(drop)
            }
            Link::Http2(stream) => stream.shutdown().await.map_err(io::Error::other),
        }
    }

    pub(super) fn abort(&mut self) {
        match self {
            Link::Socket(socket) => socket.abort(),
            Link::Http2(stream) => stream.abort(),
        }
    }
}
