//! Why a command line is refused before any node is asked.

use std::io;
use std::path::PathBuf;

use warren_net::TlsError;

use crate::config::problem::Origin;

/// The words do not fit the command. It is reported with the usage text and [`Exit::Usage`](crate::exit::Exit::Usage).
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    #[error("{option} needs a value")]
    MissingValue { option: String },
    #[error("Invalid options for this command: {}", options.join(", "))]
    UnknownOptions { options: Vec<String> },
    #[error("Invalid options for this command: --{option} : {text}")]
    InvalidNumber { option: &'static str, text: String },
    #[error("--timeout: `{text}` is not a number of seconds")]
    InvalidTimeout { text: String },
    #[error("Info key(s) {} are not supported", columns.join(", "))]
    UnknownColumns { columns: Vec<String> },
    #[error("not enough arguments: --{option} is required")]
    MissingOption { option: &'static str },
    #[error("not enough arguments")]
    NotEnoughArguments,
    #[error("too many arguments")]
    TooManyArguments,
    #[error("formatter `{name}` is not supported (table, pretty_table, json, json_stream, csv, string)")]
    UnsupportedFormatter { name: String },
    #[error("the format `{name}` is not supported: definitions are JSON")]
    UnsupportedFormat { name: String },
    #[error("unit `{name}` is not supported")]
    UnsupportedUnit { name: String },
    #[error("--offline is not supported: removing a node needs a quorum of the metadata store")]
    OfflineRemoval,
    #[error("--ram is not supported: every node has its data on disk")]
    RamNode,
    #[error("the only type of node is `disc`: every node has its data on disk")]
    NodeType,
}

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
    fn lists_and_paths_are_printed_without_debug_quoting() {
        let options = UsageError::UnknownOptions { options: vec!["--nope".into(), "-z".into()] };
        assert_eq!(options.to_string(), "Invalid options for this command: --nope, -z");
        let columns = UsageError::UnknownColumns { columns: vec!["a".into(), "b".into()] };
        assert_eq!(columns.to_string(), "Info key(s) a, b are not supported");
        let pid = InputError::InvalidPidFile { path: "/run/w.pid".into(), text: "x".into() };
        assert_eq!(pid.to_string(), "`/run/w.pid`: `x` is not a process id");
    }
}
