//! The operating system's sockets.

// This code wraps the system calls that clippy forbids in the rest of the node.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, SockRef, Type};
pub use tokio::net::{TcpListener, TcpStream};

use super::Address;
use crate::TcpOptions;

/// A connection that belongs to no runtime; see [`detach`].
#[derive(Debug)]
pub struct Detached(std::net::TcpStream);

/// Listens with the system's defaults. The listener belongs to the current runtime.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    // The standard library sets SO_REUSEADDR, so that a restart need not wait for old connections to be forgotten.
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Like [`listen`], but `[::]` serves IPv4 clients too, and `backlog` connections may wait to be accepted.
pub fn listen_dual_stack(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    TcpListener::from_std(socket.into())
}

/// Connects to the first of the host's addresses that accepts. The caller bounds the time.
pub async fn connect(address: impl Address) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

/// The addresses of a host.
pub async fn resolve(address: impl Address) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(address).await?.collect())
}

/// Takes a connection from its runtime, so that another can [`attach`] it.
pub fn detach(stream: TcpStream) -> io::Result<Detached> {
    stream.into_std().map(Detached)
}

/// Gives a connection to the current runtime.
pub fn attach(detached: Detached) -> io::Result<TcpStream> {
    TcpStream::from_std(detached.0)
}

/// Applies a listener's options to a connection that it accepted.
pub(crate) fn configure(stream: &TcpStream, options: &TcpOptions) -> io::Result<()> {
    stream.set_nodelay(options.nodelay)?;
    let socket = SockRef::from(stream);
    socket.set_keepalive(options.keepalive)?;
    if options.reset_on_close {
        stream.set_zero_linger()?;
    }
    if let Some(bytes) = options.sndbuf {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = options.recbuf {
        socket.set_recv_buffer_size(bytes)?;
    }
    Ok(())
}
