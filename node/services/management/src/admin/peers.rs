//! Calls to other nodes over the admin protocol.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinSet;
use warren_broker::Broker;
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, CallTarget, Transport};

use crate::peer_commands::PeerCommand;
use crate::wire::{AREA, PROGRESS, Reply, Request};
use crate::{Code, Error, Progress, Result};

/// Default timeout of a call to a peer.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// A list gathered from several nodes or queues.
#[derive(Debug, Clone)]
pub struct Listing<T> {
    /// What was gathered.
    pub items: Vec<T>,
    /// Names of the nodes or queues that timed out, or whose reply could not be read.
    pub unresponsive: Vec<String>,
}

/// The replies to one call to several nodes. Nodes that are down, or refuse because they are booting, are in neither
/// list.
pub(crate) struct Gathered<T> {
    pub replies: Vec<(NodeId, T)>,
    pub unresponsive: Vec<NodeId>,
}

/// Calls a command and returns its value, or its rows as an array; `None` if the reply is not understood.
pub(crate) async fn call(
    transport: &Transport,
    target: CallTarget,
    command: &str,
    mut request: Request,
    timeout: Duration,
    progress: &Progress,
) -> Result<Option<Value>, CallError> {
    request.timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let payload = Bytes::from(serde_json::to_vec(&request).unwrap_or_default());
    let mut replies = transport.call(target, &format!("{AREA}{command}"), payload, timeout).await?;
    let mut value = None;
    let mut rows = None::<Vec<Value>>;
    while let Some(bytes) = replies.next().await {
        match serde_json::from_slice(&bytes?) {
            Ok(Reply::Ok(reply)) => value = Some(reply),
            Ok(Reply::Rows(more)) => rows.get_or_insert_default().extend(more.into_iter().map(Value::Object)),
            Ok(Reply::Progress { done, total }) => progress.report(done, total),
            Ok(Reply::Text(_)) => {}
            Err(_) => return Ok(None),
        }
    }
    Ok(value.or(rows.map(Value::Array)))
}

/// Calls the given nodes concurrently, except this one.
pub(crate) async fn gather<A, T: DeserializeOwned>(
    broker: &Broker,
    nodes: &[NodeId],
    command: PeerCommand<A, T>,
    args: &A,
    timeout: Duration,
) -> Gathered<T> {
    let mut unresponsive = nodes.to_vec();
    unresponsive.retain(|node| *node != broker.me() && is_up(broker, *node));
    let mut calls = start_calls(broker, &unresponsive, command.name, &command.request(args), timeout);

    let mut replies = Vec::new();
    while let Some(joined) = calls.join_next().await {
        let Ok((node, reply)) = joined else { continue };
        match reply.map(|reply| serde_json::from_value(reply.unwrap_or_default())) {
            Ok(Ok(reply)) => replies.push((node, reply)),
            Err(CallError::Failed { .. }) => {}
            Ok(Err(error)) => {
                let peer = name(broker, node);
                tracing::warn!(peer, command = command.name, %error, "failed to decode admin reply");
                continue;
            }
            Err(_) => continue,
        }
        unresponsive.retain(|other| *other != node);
    }

    debug_assert!(replies.iter().all(|(node, _)| !unresponsive.contains(node)), "a node that replied counts as silent");
    Gathered { replies, unresponsive }
}

/// The replies of the given nodes that arrive within [`TIMEOUT`].
pub(crate) async fn ask<A, T: DeserializeOwned>(
    broker: &Broker,
    nodes: &[NodeId],
    command: PeerCommand<A, T>,
    args: &A,
) -> Vec<(NodeId, T)> {
    gather(broker, nodes, command, args, TIMEOUT).await.replies
}

/// Spawns one call for each node. This is separate from the generic [`gather`], so that it is compiled only once.
fn start_calls(
    broker: &Broker,
    nodes: &[NodeId],
    command: &'static str,
    request: &Request,
    timeout: Duration,
) -> JoinSet<(NodeId, std::result::Result<Option<serde_json::Value>, CallError>)> {
    let mut calls = JoinSet::new();
    for &node in nodes {
        let transport = broker.transport().clone();
        let request = request.clone();
        calls.spawn(async move {
            (node, call(&transport, CallTarget::Node(node), command, request, timeout, &Progress::default()).await)
        });
    }
    calls
}

/// Extends this node's items with those of all other running nodes.
pub async fn list<A, T: DeserializeOwned>(
    broker: &Broker,
    mut items: Vec<T>,
    command: PeerCommand<A, Vec<T>>,
    args: &A,
    timeout: Duration,
) -> Listing<T> {
    let gathered = gather(broker, &all(broker), command, args, timeout).await;
    items.extend(gathered.replies.into_iter().flat_map(|(_, items)| items));
    Listing { items, unresponsive: names(broker, &gathered.unresponsive) }
}

/// Runs a command on another node and relays its progress, result and error.
pub async fn forward<A, T: DeserializeOwned>(
    broker: &Broker,
    node: NodeId,
    command: PeerCommand<A, T>,
    args: &A,
    timeout: Duration,
    progress: &Progress,
) -> Result<T> {
    let request = command.request(args).with(PROGRESS, true);
    match call(broker.transport(), CallTarget::Node(node), command.name, request, timeout, progress).await {
        Ok(Some(reply)) => serde_json::from_value(reply).map_err(Error::internal),
        Ok(None) => Err(Error::internal(format!("{}: malformed reply", name(broker, node)))),
        Err(CallError::Failed { code, message }) => Err(Error::from_wire(&code, message)),
        Err(other) => Err(Error::new(Code::Unavailable, format!("{}: {other}", name(broker, node)))),
    }
}

pub(crate) fn is_up(broker: &Broker, node: NodeId) -> bool {
    node == broker.me() || broker.queue_transport().is_up(node)
}

/// The nodes that are up, this one included.
pub(crate) fn running(broker: &Broker) -> Vec<NodeId> {
    all(broker).into_iter().filter(|node| is_up(broker, *node)).collect()
}

pub(crate) fn names(broker: &Broker, nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(|node| name(broker, *node)).collect()
}

/// All nodes of the cluster.
pub(crate) fn all(broker: &Broker) -> Vec<NodeId> {
    broker.metadata().nodes().iter().map(|node| node.id).collect()
}

/// A node's name; its number if the metadata does not have it yet.
pub(crate) fn name(broker: &Broker, node: NodeId) -> String {
    let nodes = broker.metadata().nodes();
    nodes.iter().find(|known| known.id == node).map_or_else(|| node.to_string(), |known| known.name.to_string())
}
