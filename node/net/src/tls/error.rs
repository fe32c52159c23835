//! Errors of TLS configuration and handshakes.

use std::io;
use std::path::{Path, PathBuf};

/// Why TLS options cannot be used. Messages name keys without their prefix.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// No such key.
    #[error("unknown key")]
    UnknownKey,
    /// The value has the wrong form.
    #[error("`{value}` is not {expected}")]
    Value {
        /// What was written.
        value: String,
        /// What the key takes.
        expected: &'static str,
    },
    /// A key that is needed is not set.
    #[error("{0} is not set")]
    Missing(&'static str),
    /// A key asks for a protection that cannot be given.
    #[error("{0} is not supported, and ignoring it would weaken TLS")]
    Unsupported(String),
    /// The options contradict each other.
    #[error("{0}")]
    Conflict(&'static str),
    /// A file is unreadable or has the wrong content.
    #[error("cannot use `{}`: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// rustls rejected the configuration.
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    /// The thread that reloads certificates did not start.
    #[error("cannot watch the certificates: {0}")]
    Watch(io::Error),
}

impl TlsError {
    pub(super) fn file(path: &Path, reason: impl ToString) -> Self {
        TlsError::File { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The other end closed without sending a byte.
    #[error("the connection was closed before the TLS handshake")]
    Closed,
    /// The other end sent something else.
    #[error("the other end does not use TLS")]
    NotTls,
    /// One end rejected the other's certificate or parameters.
    #[error("{}", explained(.0))]
    Rejected(#[from] rustls::Error),
    /// The server has no key for the client's cluster secret.
    #[error("wrong cluster secret")]
    WrongSecret,
    /// The socket failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        error.downcast::<rustls::Error>().map_or_else(HandshakeError::Io, HandshakeError::Rejected)
    }
}

const INVALID_SERVER_NAME: &str = "the client's server name (SNI) is not a valid host name, for example because it has \
                                   a `*`; give the client a host name that the certificate covers \
                                   (in .NET, Ssl.ServerName)";

/// The text of a rejection for an operator.
fn explained(error: &rustls::Error) -> &dyn std::fmt::Display {
    match error {
        // rustls puts `other error: ` before a verifier's own sentence.
        rustls::Error::Other(sentence) => sentence,
        // Warren has no use for the name, but rustls 0.23 cannot be told to ignore an invalid one.
        rustls::Error::PeerMisbehaved(rustls::PeerMisbehaved::ServerNameMustContainOneHostName) => &INVALID_SERVER_NAME,
        _ => error,
    }
}
