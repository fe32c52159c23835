//! TLS 1.2 and 1.3 by rustls, configured with RabbitMQ's keys.

mod acceptor;
mod anchors;
mod certificate;
mod chain;
#[cfg(test)]
mod chain_tests;
mod connector;
mod constraints;
mod error;
mod files;
mod hello;
mod https;
mod in_use;
pub(crate) mod key;
mod normalize;
mod options;
mod peer;
mod refusal;
mod reload;
mod revocation;
mod secret;
mod session;
mod suites;
mod verifier;

pub use acceptor::TlsAcceptor;
pub use certificate::{Certificate, LoginFrom, SanType};
pub use connector::TlsConnector;
pub use error::{HandshakeError, TlsError};
pub use files::CertificateFile;
pub use hello::PeerHello;
pub use https::{forward_proxy, http_agent};
pub use options::{Applied, TlsOptions};
pub use peer::PeerTls;
pub use secret::SecretTls;
pub(crate) use session::Session;
pub use session::TlsInfo;
