//! Why the words of a command line are refused.

/// The words do not fit the command. It is reported with the usage text and exit status 64.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_printed_without_debug_quoting() {
        let options = UsageError::UnknownOptions { options: vec!["--nope".into(), "-z".into()] };
        assert_eq!(options.to_string(), "Invalid options for this command: --nope, -z");
        let columns = UsageError::UnknownColumns { columns: vec!["a".into(), "b".into()] };
        assert_eq!(columns.to_string(), "Info key(s) a, b are not supported");
    }
}
