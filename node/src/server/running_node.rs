//! What `warren server --check` asks the node that is about to be restarted. That node may be of the previous
//! release, so only commands of that release are used.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use warren_management::node::ListenerInfo;
use warren_management::wire::{DOCUMENT, LINE, Request};
use warren_metastore::export;
use warren_metastore::machine::Write;
use warren_metastore::records::{Record as _, User};
use warren_metastore::tree::FieldValue;

use crate::cli::target::{Failure, NodeReply, Target};
use crate::config::Configuration;
use crate::data_dir;

/// If the node hangs, three requests time out. They must fit into the time that a node allows for the check.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Why the running node's state is unknown.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("the node did not reply")]
    NoReply,
    #[error("{}", .0.message)]
    Refused(warren_management::Error),
    #[error("malformed reply: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("malformed metadata: {0}")]
    Metadata(#[from] export::ImportError),
}

/// A node whose admin socket accepts connections.
pub struct RunningNode(Target);

impl RunningNode {
    /// `None` if the node of this configuration does not run, or if this user may not connect to it.
    pub fn find(Configuration { data_dir: dir, node, .. }: &Configuration) -> Option<Self> {
        data_dir::connect(&data_dir::admin_socket(dir, node)).ok()?;
        Some(RunningNode(Target::local(node.clone(), dir.clone())))
    }

    /// The addresses on which the node listens now.
    pub async fn addresses(&self) -> Result<Vec<SocketAddr>, QueryError> {
        let reply = self.ask("listeners", Request::default()).await?;
        let listeners: Vec<ListenerInfo> = serde_json::from_value(reply.value[DOCUMENT]["listeners"].clone())?;
        Ok(listeners.iter().filter_map(|open| format!("{}:{}", open.interface, open.port).parse().ok()).collect())
    }

    /// The writes that rebuild the node's metadata in an empty tree. Users have only their names.
    pub async fn metadata(&self) -> Result<Vec<Write>, QueryError> {
        let reply = self.ask("metadata", Request::default().with("action", "export")).await?;
        let lines = reply.rows.iter().filter_map(|row| row.get(LINE)?.as_str());
        let lines: Vec<String> = lines.map(with_user_payload).collect::<Result<_, _>>()?;
        Ok(export::import(lines.iter().map(String::as_str))?)
    }

    /// Runs an admin command on the node.
    pub async fn ask(&self, command: &str, request: Request) -> Result<NodeReply, QueryError> {
        let mut reply = self.0.call(command, &request, TIMEOUT).await.map_err(|_: Failure| QueryError::NoReply)?;
        reply.refusal.take().map_or(Ok(reply), |refusal| Err(QueryError::Refused(refusal)))
    }
}

/// An export hides a user's payload, because that has the password's hash. This puts a bare record in its place.
fn with_user_payload(line: &str) -> serde_json::Result<String> {
    let mut node: Value = serde_json::from_str(line)?;
    if node["kind"] != User::KIND {
        return Ok(line.to_owned());
    }
    let user = User { name: node["fields"]["name"].as_str().unwrap_or_default().into(), ..User::default() };
    node["payload"] = export::json(&FieldValue::Bytes(user.encode().bytes.to_vec()));
    Ok(node.to_string())
}
