//! The status of the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_broker::{Broker, identity};
use warren_metastore::records::Cluster;

use crate::feature_flags::{self, FlagInfo};
use crate::health::{self, Finding, Health, Signs};
use crate::node::{self, ListenerInfo, NOT_APPLICABLE};
use crate::{Actor, Process, Result, peers};

/// The cluster as one node sees it. Maps other than the tags are keyed by node name.
#[derive(Debug, Clone, Default, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ClusterStatus {
    pub cluster_name: Option<String>,
    pub cluster_tags: BTreeMap<String, String>,
    pub disk_nodes: Vec<String>,
    /// Nodes that have finished booting.
    pub running_nodes: Vec<String>,
    pub versions: BTreeMap<String, Versions>,
    pub cpu_cores: usize,
    pub maintenance_status: BTreeMap<String, &'static str>,
    pub alarms: Vec<AlarmInfo>,
    /// The nodes from which each has diverged. Only the legacy store diverges.
    pub partitions: BTreeMap<String, Vec<String>>,
    /// The peers that each node reaches only through others, with those relays, nearest first.
    pub relayed_links: BTreeMap<String, Relays>,
    pub listeners: BTreeMap<String, Vec<ListenerInfo>>,
    pub feature_flags: Vec<FlagInfo>,
    pub metadata_leader: Option<String>,
    /// `ok`, `warning` or `critical`.
    pub health: &'static str,
    pub findings: Vec<Finding>,
}

/// Names of relays by the name of the peer that they lead to.
pub type Relays = BTreeMap<String, Vec<String>>;

/// The product and version of a node.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct Versions {
    pub rabbitmq_name: &'static str,
    pub rabbitmq_version: String,
    pub erlang_version: &'static str,
    /// Warren's own version.
    pub product_version: String,
}

/// A memory or disk alarm.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct AlarmInfo {
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub resource: &'static str,
    pub node: String,
}

/// What each node contributes to the cluster's status.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    cpu_cores: usize,
    listeners: Vec<ListenerInfo>,
    rabbitmq_version: String,
    /// Warren's own version.
    pub(crate) product_version: String,
    pub(crate) ready: bool,
    pub(crate) partitions: Vec<String>,
    pub(crate) relays: Relays,
    pub(crate) signs: Signs,
}

fn relays(broker: &Broker) -> Relays {
    let transport = broker.transport();
    let names =
        |peer| transport.relays_to(peer).into_iter().map(|relay| peers::name(broker, relay)).collect::<Vec<_>>();
    transport
        .peers()
        .into_iter()
        .map(|(peer, name, _)| (name, names(peer)))
        .filter(|(_, via)| !via.is_empty())
        .collect()
}

/// This node's contribution to [`status`].
#[warren_env::boxed]
pub async fn local_facts(process: &dyn Process) -> NodeFacts {
    process.reread_config().await;
    NodeFacts {
        cpu_cores: warren_env::blocking::cores(),
        listeners: node::listeners(process),
        rabbitmq_version: node::client_version(process).to_owned(),
        product_version: identity::VERSION.to_owned(),
        ready: process.is_ready(),
        partitions: process.broker().map(|broker| broker.legacy().partitions()).unwrap_or_default(),
        relays: process.broker().map(|broker| relays(broker)).unwrap_or_default(),
        signs: process.broker().map(|broker| Signs::read(process, broker)).unwrap_or_default(),
    }
}

/// Gathers the status of the cluster from all reachable nodes.
#[warren_env::boxed]
pub async fn status(process: &dyn Process) -> Result<ClusterStatus> {
    let broker = process.broker()?;
    let health = Health::survey(process).await?;
    let findings = health.findings();

    let tree = broker.metadata().tree();
    let mut status = ClusterStatus {
        cluster_name: Cluster::name(&tree)?,
        cluster_tags: Cluster::tags(&tree)?,
        disk_nodes: health.nodes.iter().map(|node| node.name.clone()).collect(),
        health: health::status_of(&findings),
        findings,
        alarms: alarms(broker),
        metadata_leader: broker.metadata().leader().map(|node| peers::name(broker, node)),
        feature_flags: feature_flags::list(broker).await,
        ..ClusterStatus::default()
    };
    for node in health.nodes {
        let name = node.name;
        let Some(NodeFacts {
            cpu_cores, listeners, rabbitmq_version, product_version, ready, partitions, relays, ..
        }) = node.facts
        else {
            status.maintenance_status.insert(name, "unknown");
            continue;
        };
        let versions = Versions {
            rabbitmq_name: identity::PRODUCT,
            rabbitmq_version,
            erlang_version: NOT_APPLICABLE,
            product_version,
        };
        let maintenance = if node.is_drained { "marked for maintenance" } else { "not under maintenance" };
        status.cpu_cores += cpu_cores;
        status.versions.insert(name.clone(), versions);
        status.maintenance_status.insert(name.clone(), maintenance);
        status.listeners.insert(name.clone(), listeners);
        if !partitions.is_empty() {
            status.partitions.insert(name.clone(), partitions);
        }
        if !relays.is_empty() {
            status.relayed_links.insert(name.clone(), relays);
        }
        if ready {
            status.running_nodes.push(name);
        }
    }
    Ok(status)
}

/// The alarms of all nodes.
pub fn alarms(broker: &Broker) -> Vec<AlarmInfo> {
    let alarms = broker.alarms().all().into_iter();
    alarms
        .map(|(node, resource)| AlarmInfo {
            kind: "resource_limit",
            resource: resource.name(),
            node: peers::name(broker, node),
        })
        .collect()
}

/// Renames the cluster.
#[warren_env::boxed]
pub async fn set_name(broker: &Broker, actor: &Actor, name: &str) -> Result<()> {
    actor.require_administrator()?;
    broker.metadata().write(Cluster::set_name(name)).await?;
    Ok(())
}
