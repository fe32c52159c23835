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
    #[error("{}", without_prefix(.0))]
    Rejected(#[from] rustls::Error),
    /// The socket failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        error.downcast::<rustls::Error>().map_or_else(HandshakeError::Io, HandshakeError::Rejected)
    }
}

/// rustls puts `other error: ` before a verifier's own sentence.
fn without_prefix(error: &rustls::Error) -> &dyn std::fmt::Display {
    if let rustls::Error::Other(sentence) = error { sentence } else { error }
}
