//! The admin protocol, spoken by the command line to a node and by nodes to each other.
//!
//! A call of the method `admin/<command>` carries a JSON [`Request`]. The node sends any number of [`Reply`]s, and an
//! error ends the call with a [`Code`] and a message. Both ends may be of different releases: names only get added.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Code, Error, Result};

/// Method names start with this.
pub const AREA: &str = "admin/";

/// The argument of a call.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Request {
    /// The name of the intended node. A node with another name refuses the call. Nodes leave this empty when they call
    /// a peer by its id.
    #[serde(default)]
    pub node: String,
    /// The command's arguments by name.
    #[serde(default)]
    pub args: Map<String, Value>,
    /// The virtual host, for commands that work in one.
    #[serde(default)]
    pub vhost: String,
    /// The columns that a listing should have.
    #[serde(default)]
    pub columns: Vec<String>,
    /// How long the caller waits.
    #[serde(default)]
    pub timeout_ms: u64,
}

impl Request {
    /// Adds an argument.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.args.insert(name.to_owned(), value.into());
        self
    }

    /// A text argument that may be absent.
    pub fn optional(&self, name: &str) -> Option<&str> {
        match self.args.get(name)? {
            // The command line sends every option whose value is `true` as a flag.
            Value::Bool(true) => Some("true"),
            value => value.as_str(),
        }
    }

    /// An option for which an empty value means the default.
    pub fn non_empty(&self, name: &str) -> Option<&str> {
        self.optional(name).filter(|text| !text.is_empty())
    }

    /// A required text argument.
    pub fn text(&self, name: &str) -> Result<&str> {
        self.optional(name).ok_or_else(|| missing(name))
    }

    /// A required JSON number.
    pub fn integer(&self, name: &str) -> Result<u64> {
        self.args.get(name).and_then(Value::as_u64).ok_or_else(|| missing(name))
    }

    /// An optional number that was typed as text.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>> {
        let invalid = |text| Error::new(Code::Invalid, format!("{name} must be a number, not `{text}`"));
        self.non_empty(name).map(|text| text.parse().map_err(|_| invalid(text))).transpose()
    }

    /// A required JSON document that was typed as text.
    pub fn document(&self, name: &str) -> Result<Value> {
        serde_json::from_str(self.text(name)?)
            .map_err(|error| Error::new(Code::Invalid, format!("Could not parse JSON document: {error}")))
    }

    /// How long the caller waits, if it says so.
    pub fn timeout(&self) -> Option<Duration> {
        (self.timeout_ms > 0).then(|| Duration::from_millis(self.timeout_ms))
    }

    /// Whether a flag was given.
    pub fn flag(&self, name: &str) -> bool {
        self.args.get(name).and_then(Value::as_bool).unwrap_or_default()
    }

    /// A list argument.
    pub fn list(&self, name: &str) -> Vec<String> {
        let items = self.args.get(name).and_then(Value::as_array).into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// Whether the caller wants a column.
    pub fn wants(&self, column: &str) -> bool {
        self.columns.iter().any(|wanted| wanted == column)
    }
}

fn missing(name: &str) -> Error {
    Error::new(Code::Invalid, format!("missing argument `{name}`"))
}

/// A row of a listing: values by column.
pub type Row = Map<String, Value>;

/// One part of a reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The command succeeded with this result.
    Ok(Value),
    /// Rows of a listing.
    Rows(Vec<Row>),
    /// A piece of a long text.
    Text(String),
    /// The progress of a long command. It is sent only to callers that set [`PROGRESS`].
    Progress {
        /// Items done.
        done: usize,
        /// The total number of items.
        total: usize,
    },
}

/// The only column of a reply whose rows are lines of text, to be printed unchanged.
pub const LINE: &str = "line";

/// The argument with which a caller asks for [`Reply::Progress`].
pub const PROGRESS: &str = "progress";

/// The field of a reply that holds the machine-readable form of its text.
pub const DOCUMENT: &str = "document";

/// The argument of a long poll: how many milliseconds the node may wait for news before it replies.
pub const POLL_TIMEOUT: &str = "patience_ms";

/// The command that tells what `enable_feature_flag` would do.
pub const PLAN_FEATURE_FLAG: &str = "plan_feature_flag";

/// The command that tells what `convert` would change for clients.
pub const PLAN_CONVERSION: &str = "plan_conversion";

/// The command that tells what `forget_cluster_node` would delete.
pub const PLAN_FORGET: &str = "plan_forget";

/// The command that runs another one on a copy of the metadata.
pub const REHEARSE: &str = "rehearse";

/// The error that follows the rows of a listing from a node without a majority.
pub const STALE_LISTING: &str = "the listing may be out of date: this node does not reach a majority of the cluster";

/// The command that tells what `join_cluster` would delete.
pub const PLAN_JOIN: &str = "plan_join";

/// The command that tells what `import_definitions` would do.
pub const PLAN_IMPORT: &str = "plan_import";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_argument_is_an_error_and_an_empty_one_is_not() {
        let request = Request::default().with("read", "");
        assert_eq!(request.text("read"), Ok(""));
        assert_eq!(request.text("write").unwrap_err().code, Code::Invalid);
    }

    #[test]
    fn the_option_value_true_is_not_mistaken_for_an_absent_option() {
        let request = Request::default().with("queue-pattern", true).with("limit", true);
        assert_eq!(request.optional("queue-pattern"), Some("true"));
        assert_eq!(request.number::<u64>("limit").unwrap_err().code, Code::Invalid);
    }

    #[test]
    fn replies_read_as_documented() {
        let ok = serde_json::to_string(&Reply::Ok(Value::from("x"))).unwrap();
        assert_eq!(ok, r#"{"ok":"x"}"#);
        let rows: Reply = serde_json::from_str(r#"{"rows":[{"name":"q"}]}"#).unwrap();
        assert!(matches!(rows, Reply::Rows(rows) if rows.len() == 1));
    }
}
