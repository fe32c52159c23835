//! Virtual hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::time::Instant;
use warren_broker::definitions::export::limits;
use warren_broker::events::{Attributed, RequestDetails, Requester};
use warren_broker::quota::{self, MAX_BYTES};
use warren_broker::{Broker, CloseReason};
use warren_metastore::records::Vhost;
use warren_proto::ids::GroupId;

use crate::connections::{self, Filter};
use crate::peer_commands::LIST_VHOSTS;
use crate::{Actor, Code, Error, Result, peers};

/// How long the deletion of a virtual host waits to count its messages, and how many queues it asks at a time.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
const CONCURRENT_COUNTS: usize = 64;

/// Interval between polls of nodes that lag behind.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A virtual host.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct VhostInfo {
    pub name: String,
    pub description: String,
    pub tags: Vec<String>,
    /// `undefined` if there is none.
    pub default_queue_type: String,
    pub protected_from_deletion: bool,
    pub tracing: bool,
    /// `running` or `nodedown`, by node name.
    pub cluster_state: BTreeMap<String, &'static str>,
    pub metadata: VhostMetadata,
    /// Only the limits that are set.
    pub limits: Map<String, Value>,
    /// The limit `max-bytes`, if it is in force.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The bytes that count against it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_used_bytes: Option<u64>,
}

/// The settings of a virtual host, as definitions group them.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct VhostMetadata {
    pub description: String,
    pub tags: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_queue_type: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub protected_from_deletion: bool,
}

/// The result of [`reconcile`].
#[derive(Debug, Clone, Copy)]
pub struct Reconciled {
    /// Nodes that agree.
    pub nodes: usize,
    /// Virtual hosts that they serve.
    pub vhosts: usize,
}

/// All virtual hosts.
pub fn list(broker: &Broker) -> Result<Vec<VhostInfo>> {
    Ok(Vhost::list(&broker.metadata().tree())?.iter().map(|vhost| info(broker, vhost)).collect())
}

/// One virtual host.
pub fn get(broker: &Broker, name: &str) -> Result<VhostInfo> {
    Ok(info(broker, &broker.accounts().existing_vhost(name)?.record))
}

fn info(broker: &Broker, vhost: &Vhost) -> VhostInfo {
    let state = |node| if peers::is_up(broker, node) { "running" } else { "nodedown" };
    let usage = broker.quotas().usage(&vhost.name);
    let max_bytes = quota::setting(&broker.metadata().tree(), &vhost.name);
    VhostInfo {
        name: vhost.name.to_string(),
        description: vhost.description.clone(),
        tags: vhost.tags.clone(),
        default_queue_type: vhost.default_queue_type.as_deref().unwrap_or("undefined").to_owned(),
        protected_from_deletion: vhost.protected_from_deletion,
        tracing: vhost.tracing,
        cluster_state: broker.metadata().nodes().iter().map(|node| (node.name.to_string(), state(node.id))).collect(),
        metadata: VhostMetadata {
            description: vhost.description.clone(),
            tags: vhost.tags.clone(),
            default_queue_type: vhost.default_queue_type.clone(),
            protected_from_deletion: vhost.protected_from_deletion,
        },
        limits: limits(&[
            ("max-connections", vhost.max_connections),
            ("max-queues", vhost.max_queues),
            (MAX_BYTES, max_bytes),
        ]),
        quota_bytes: usage.map(|usage| usage.limit),
        quota_used_bytes: usage.map(|usage| usage.used),
    }
}

/// Deletes a virtual host and closes its connections on all nodes.
#[warren_env::boxed]
pub async fn delete(broker: &Broker, actor: &Actor, name: &str) -> Result<()> {
    let details = RequestDetails::of(Requester::current(), queue_depths(broker, name).await);
    broker.accounts().delete_vhost(actor, name, false).with_details(details).await?;
    close_connections(broker, actor, name).await
}

/// The number of messages in each queue of a virtual host that answers in time.
async fn queue_depths(broker: &Broker, vhost: &str) -> Vec<(GroupId, u64)> {
    let view = broker.metadata().projections().load();
    let queues: Vec<_> = view.vhost(vhost).map(|vhost| vhost.queues().cloned().collect()).unwrap_or_default();
    let queues = &queues;
    let count = |at: usize| async move {
        let stats = broker.router().queue_stats(&queues[at], COUNT_TIMEOUT).await.ok()?;
        Some((queues[at].group, stats.messages()))
    };

    let counts = futures_util::stream::iter(0..queues.len()).map(count).buffer_unordered(CONCURRENT_COUNTS);
    counts.take_until(tokio::time::sleep(COUNT_TIMEOUT)).filter_map(std::future::ready).collect().await
}

/// Closes the connections to a virtual host that was deleted.
pub(crate) async fn close_connections(broker: &Broker, actor: &Actor, name: &str) -> Result<()> {
    let reason = CloseReason::VhostDeleted(name.to_owned());
    connections::close_all(broker, actor, Filter { vhost: Some(name), user: None }, &reason).await.map(drop)
}

/// The column of [`LIST_VHOSTS`] that [`reconcile`] compares.
#[derive(PartialEq, Deserialize)]
pub(crate) struct Named {
    name: String,
}

/// Waits until all running nodes know the same virtual hosts. A node serves every one that it knows.
#[warren_env::boxed]
pub async fn reconcile(broker: &Broker, timeout: Duration) -> Result<Reconciled> {
    let deadline = Instant::now() + timeout;
    loop {
        let own: Vec<Named> = list(broker)?.into_iter().map(|vhost| Named { name: vhost.name }).collect();
        let others = peers::gather(broker, &peers::all(broker), LIST_VHOSTS, &(), peers::TIMEOUT).await;
        let mut behind: Vec<_> =
            others.replies.iter().filter(|(_, theirs)| *theirs != own).map(|(node, _)| *node).collect();
        behind.extend(others.unresponsive);
        if behind.is_empty() {
            return Ok(Reconciled { nodes: others.replies.len() + 1, vhosts: own.len() });
        }
        if Instant::now() >= deadline {
            let behind = peers::names(broker, &behind).join(", ");
            return Err(Error::new(Code::Timeout, format!("virtual hosts are not in sync yet on: {behind}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
