//! The socket or HTTP/2 stream beneath a transport.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BufMut};
use tokio::io::AsyncWriteExt;
use warren_broker::access::Client;
use warren_net::{Certificate, Socket, TlsInfo};

use crate::websocket::Http2Stream;

/// Parts of one vectored write.
const IO_SLICES: usize = 64;

/// Where a client connects from, and how.
#[derive(Clone)]
pub struct Peer {
    /// Its address; behind a proxy, the one in the PROXY header.
    pub address: SocketAddr,
    /// The address that it connected to.
    pub local: SocketAddr,
    /// Whether it is on this machine.
    pub loopback: bool,
    /// What the TLS handshake established; `None` without TLS.
    pub tls: Option<TlsInfo>,
}

impl Peer {
    /// The client as authentication backends see it.
    pub fn client(&self) -> Client {
        Client::new(self.address.ip(), self.loopback)
    }

    /// Its certificate. There is one only if it was verified.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.tls.as_ref()?.peer_certificate.as_ref()
    }

    pub(crate) fn of(socket: &Socket) -> Self {
        Peer {
            address: socket.peer_addr(),
            local: socket.local_addr(),
            loopback: socket.is_loopback(),
            tls: socket.tls_info(),
        }
    }
}

/// A socket, or one stream of an HTTP/2 connection. The methods are those of [`Socket`].
pub enum Carrier {
    Socket(Socket),
    Http2(Box<Http2Stream>),
    /// The client has left, and its socket is closed.
    Released(Box<Peer>),
}

impl Carrier {
    /// Parses or copies the client's certificate.
    pub fn peer(&self) -> Peer {
        match self {
            Carrier::Socket(socket) => Peer::of(socket),
            Carrier::Http2(stream) => Peer::clone(&stream.peer),
            Carrier::Released(peer) => Peer::clone(peer),
        }
    }

    pub fn peer_addr(&self) -> SocketAddr {
        match self {
            Carrier::Socket(socket) => socket.peer_addr(),
            Carrier::Http2(stream) => stream.peer.address,
            Carrier::Released(peer) => peer.address,
        }
    }

    /// Lifts the limits that an HTTP/2 connection puts on anonymous streams.
    pub fn set_logged_in(&self) {
        if let Carrier::Http2(stream) = self {
            stream.logged_in.store(true, Relaxed);
        }
    }

    pub async fn readable(&self) -> io::Result<()> {
        match self {
            Carrier::Socket(socket) => socket.readable().await,
            Carrier::Http2(stream) => poll_fn(|cx| stream.poll_readable(cx).map(Ok)).await,
            Carrier::Released(_) => Ok(()),
        }
    }

    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Carrier::Socket(socket) => socket.writable().await,
            Carrier::Http2(stream) => poll_fn(|cx| stream.poll_capacity(cx, 1).map(|_| Ok(()))).await,
            Carrier::Released(_) => Ok(()),
        }
    }

    pub async fn closed(&self) -> io::Result<()> {
        match self {
            Carrier::Socket(socket) => socket.closed().await,
            Carrier::Http2(stream) => poll_fn(|cx| stream.poll_reset(cx).map(Ok)).await,
            Carrier::Released(_) => Ok(()),
        }
    }

    pub fn try_read_buf(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match self {
            Carrier::Socket(socket) => socket.try_read_buf(buffer),
            Carrier::Http2(stream) => stream.try_read_buf(buffer),
            Carrier::Released(_) => Ok(0),
        }
    }

    /// Writes once, and advances `bytes`.
    pub fn try_write_buf(&mut self, bytes: &mut impl Buf) -> io::Result<usize> {
        match self {
            Carrier::Socket(socket) => {
                let mut slices = [IoSlice::new(&[]); IO_SLICES];
                let count = bytes.chunks_vectored(&mut slices);
                let len = socket.try_write_vectored(&slices[..count])?;
                if len == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                bytes.advance(len);
                Ok(len)
            }
            Carrier::Http2(stream) => stream.try_write_buf(bytes),
            Carrier::Released(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    /// Ends the output and discards all input. Closing with unread input would cause a reset, which can destroy output.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Carrier::Socket(socket) => {
                socket.shutdown().await?;
                tokio::io::copy(socket, &mut tokio::io::sink()).await.map(drop)
            }
            Carrier::Http2(stream) => stream.shutdown().await.map_err(io::Error::other),
            Carrier::Released(_) => Ok(()),
        }
    }

    pub fn abort(&mut self) {
        match self {
            Carrier::Socket(socket) => socket.abort(),
            Carrier::Http2(stream) => stream.abort(),
            Carrier::Released(_) => {}
        }
    }
}
