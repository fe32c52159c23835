//! All of a node's TCP goes through this module: [`listen`], [`connect`] and [`resolve`].
//!
//! Without the feature `simulation`, [`TcpStream`] and [`TcpListener`] are tokio's. With it they have the same methods,
//! as far as the node uses them, and a thread that has entered a simulated host gets sockets of a
//! `simulation::Network`.

use std::net::SocketAddr;

#[cfg(feature = "simulation")]
mod either;
mod os;
#[cfg(feature = "simulation")]
pub mod simulation;

#[cfg(feature = "simulation")]
use either as selected;
#[cfg(not(feature = "simulation"))]
use os as selected;

pub(crate) use selected::configure;
pub use selected::{Detached, TcpListener, TcpStream, attach, connect, detach, listen, listen_dual_stack, resolve};

/// Where to connect: a socket address, `host:port`, or a host and a port.
pub trait Address: tokio::net::ToSocketAddrs {
    /// The host name or IP address, and the port. `None` if there is no valid port.
    fn host_and_port(&self) -> Option<(String, u16)>;
}

impl Address for SocketAddr {
    fn host_and_port(&self) -> Option<(String, u16)> {
        Some((self.ip().to_string(), self.port()))
    }
}

impl Address for &str {
    fn host_and_port(&self) -> Option<(String, u16)> {
        let (host, port) = self.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    }
}

impl Address for (&str, u16) {
    fn host_and_port(&self) -> Option<(String, u16)> {
        Some((self.0.to_owned(), self.1))
    }
}
