//! Why a command line is refused before any node is asked.

use std::io;
use std::path::PathBuf;

pub use warren_arguments::UsageError;
use warren_net::TlsError;

use crate::config::problem::Origin;

/// A value, or a file or variable that the command reads, is unusable. It is reported without the usage text.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("{name} cannot be an empty string")]
    EmptyArgument { name: &'static str },
    #[error("cannot read `{}`: {error}", path.display())]
    UnreadableFile { path: PathBuf, error: io::Error },
    #[error("{0}")]
    InvalidNodeName(Box<dyn std::error::Error + Send + Sync>),
    #[error("`{text}` is not a process id")]
    InvalidPid { text: String },
    #[error("`{}`: `{text}` is not a process id", path.display())]
    InvalidPidFile { path: PathBuf, text: String },
    #[error("give the key with one of --json, --pem and --pem-file")]
    NoSingleSigningKey,
    #[error("{origin}: {error}")]
    InvalidTlsVariable { origin: Origin, error: Box<TlsError> },
    #[error("$WARREN_CTL_TLS_*: {0}")]
    UnusableTlsOptions(Box<TlsError>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_printed_without_debug_quoting() {
        let pid = InputError::InvalidPidFile { path: "/run/w.pid".into(), text: "x".into() };
        assert_eq!(pid.to_string(), "`/run/w.pid`: `x` is not a process id");
    }
}
