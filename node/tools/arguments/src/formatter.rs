//! The values of `--formatter`.

use crate::UsageError;

/// A form of output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formatter {
    /// Columns separated by tabs.
    Table,
    /// A drawn grid.
    PrettyTable,
    /// One JSON document.
    Json,
    /// One JSON object a line.
    JsonStream,
    /// RFC 4180.
    Csv,
    /// Plain text.
    Text,
    /// An Erlang term. Only `cluster_status` has one.
    Erlang,
}

impl Formatter {
    /// The formatter of a name.
    pub fn parse(name: &str) -> Result<Self, UsageError> {
        match name {
            "table" => Ok(Formatter::Table),
            "pretty_table" => Ok(Formatter::PrettyTable),
            "json" => Ok(Formatter::Json),
            "json_stream" => Ok(Formatter::JsonStream),
            "csv" => Ok(Formatter::Csv),
            "string" => Ok(Formatter::Text),
            "erlang" => Ok(Formatter::Erlang),
            _ => Err(UsageError::UnsupportedFormatter { name: name.to_owned() }),
        }
    }

    /// Whether it is JSON.
    pub fn is_json(self) -> bool {
        matches!(self, Formatter::Json | Formatter::JsonStream)
    }

    /// Whether programs read it: no banners, no styling.
    pub fn is_for_programs(self) -> bool {
        matches!(self, Formatter::Json | Formatter::JsonStream | Formatter::Csv)
    }
}
