//! The drill's calls to the nodes' admin sockets. They need no user, so a program's definitions cannot lock them out.

use std::time::Duration;

use serde_json::{Value, json};
use warren_management::peer_commands::LOCAL_STATS;
use warren_management::stats::{Query, Row};
use warren_management::wire::Request;

use crate::cli::target::{Failure, NodeReply, Target};
use crate::try_command::Error;
use crate::try_command::cluster::Cluster;

/// Generous, since a drill ends if a node does not reply.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The way to each node, by its index in the cluster.
#[derive(Clone)]
pub struct Admin(Vec<Target>);

impl Admin {
    pub fn new(cluster: &Cluster) -> Self {
        let names = cluster.nodes.iter().filter_map(|node| cluster.directory.node(&node.layout.name));
        Admin(names.map(|name| Target::local(name, cluster.directory.data())).collect())
    }

    pub fn node_count(&self) -> usize {
        self.0.len()
    }

    /// Has a node carry out a command of `warren ctl`.
    pub async fn call(&self, node: usize, command: &'static str, request: Request) -> Result<NodeReply, Error> {
        let target = &self.0[node];
        let reason = match target.call(command, &request, TIMEOUT).await {
            Ok(NodeReply { refusal: Some(refusal), .. }) => refusal.message,
            Ok(reply) => return Ok(reply),
            Err(Failure::Unreachable(why) | Failure::Authentication(why)) => why,
            Err(Failure::Timeout) => "it did not reply".to_owned(),
        };
        Err(Error::Refused { node: target.node.as_str().to_owned(), command, reason })
    }

    /// One node's own share of the statistics. Unlike a listing, this never waits for a node that is away.
    pub async fn stats(&self, node: usize, query: Query) -> Result<Vec<Row>, Error> {
        let reply = self.call(node, LOCAL_STATS.name, Request::default().with("query", json!(query))).await?;
        Ok(reply.rows.into_iter().filter_map(|row| serde_json::from_value(Value::Object(row)).ok()).collect())
    }
}

/// A request for a command that works in a virtual host.
pub fn in_vhost(vhost: &str) -> Request {
    Request { vhost: vhost.to_owned(), ..Request::default() }
}
