//! Listeners and sockets for all protocols.
//!
//! A [`Listener`] accepts a connection within a [`ConnectionLimit`], reads its PROXY header, runs the TLS handshake and
//! gives the resulting [`Socket`] to a [`Handler`]. The two AMQP versions share a port through [`AmqpDispatch`].
//!
//! [`TlsOptions`] parses the keys under a prefix such as `ssl_options`. From them come a [`TlsAcceptor`] for listeners,
//! a [`TlsConnector`] for outgoing connections, or [`PeerTls`] for both ends of connections between nodes.
//! Nodes without certificates use [`SecretTls`].
//!
//! Beneath them, [`tcp`] is the one place that opens sockets and resolves names, for real or in a simulation.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

mod descriptors;
mod dispatch;
#[doc(hidden)]
pub mod fuzzing;
mod listener;
mod local_request;
mod proxy;
mod socket;
#[cfg(test)]
mod socket_tests;
pub mod tcp;
mod tls;
mod unix;

pub use descriptors::{ConnectionLimit, reserved_descriptors};
pub use dispatch::AmqpDispatch;
pub use listener::{Handler, Listener, ListenerOptions, TcpOptions};
pub use local_request::{is_local_host, is_local_request};
pub use socket::{Socket, UNIX_ADDRESS, is_reset};
pub use tls::{
    Applied, Certificate, CertificateFile, HandshakeError, LoginFrom, PeerHello, PeerTls, SanType, SecretTls,
    TlsAcceptor, TlsConnector, TlsError, TlsInfo, TlsOptions, forward_proxy, http_agent,
};
pub use unix::check_socket_path;
