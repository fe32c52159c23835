//! The checks that RabbitMQ has too. A check that returns a list passes when the list is empty.

use serde::Serialize;
use warren_broker::Broker;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_raft::log_store::MemberRole;

use super::{GroupName, Health, survey};
use crate::queues::Selector;
use crate::{Process, Result, vhosts};

/// RabbitMQ's name for the metadata store's group.
const METADATA: &str = "rabbitmq_metadata";

/// Why the check for a metadata leader fails.
pub const NO_METADATA_LEADER: &str =
    "no metadata leader is reachable: bindings, users and permissions may be out of date";

/// A queue, or the metadata store, that fails a check.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct Affected {
    pub readable_name: String,
    pub name: String,
    /// `None` for the metadata store.
    pub virtual_host: Option<String>,
    #[serde(rename = "type")]
    pub kind: &'static str,
}

impl Affected {
    fn queue(queue: &QueueTarget) -> Self {
        Affected::group(&GroupName::of(queue))
    }

    fn group(group: &GroupName) -> Self {
        let (Some(vhost), Some(kind)) = (&group.vhost, group.queue_kind) else {
            return Affected {
                readable_name: METADATA.to_owned(),
                name: METADATA.to_owned(),
                virtual_host: None,
                kind: METADATA,
            };
        };
        Affected {
            readable_name: format!("queue '{}' in vhost '{vhost}'", group.name),
            name: group.name.clone(),
            virtual_host: Some(vhost.clone()),
            kind: warren_broker::identity::queue_type(kind),
        }
    }
}

/// Whether stopping this node would cost a group its quorum.
#[derive(Debug, Clone)]
pub enum QuorumCheck {
    /// The check does not apply to a cluster of one node.
    SingleNode,
    /// The check does not apply to a drained node.
    UnderMaintenance,
    /// No group depends on this node.
    Safe,
    /// These groups would lose their quorum without this node.
    Critical(Vec<Affected>),
}

/// Checks whether this node is quorum critical.
#[warren_env::boxed]
pub async fn quorum_critical(process: &dyn Process) -> Result<QuorumCheck> {
    let broker = process.broker()?;
    if broker.metadata().nodes().len() == 1 {
        return Ok(QuorumCheck::SingleNode);
    }
    if broker.maintenance().is_in_maintenance() {
        return Ok(QuorumCheck::UnderMaintenance);
    }
    let groups = at_minimum_quorum(process).await?;
    Ok(if groups.is_empty() { QuorumCheck::Safe } else { QuorumCheck::Critical(groups) })
}

/// The groups for which it is not safe to stop this node. Empty in a cluster of one node.
#[warren_env::boxed]
pub async fn at_minimum_quorum(process: &dyn Process) -> Result<Vec<Affected>> {
    let broker = process.broker()?;
    if broker.metadata().nodes().len() == 1 {
        return Ok(Vec::new());
    }
    let health = Health::survey(process).await?;
    Ok(by_name(health.depending_on(broker.me()).map(|group| &group.id)))
}

/// Tells the other nodes' checks that this node is about to stop, and returns the groups for which it has to wait. There
/// are none if the whole cluster is being stopped.
#[warren_env::boxed]
pub async fn announce_stop(process: &dyn Process) -> Result<Vec<Affected>> {
    let broker = process.broker()?;
    // Announce before the survey, so that if two nodes begin to stop together, the later one sees the earlier one.
    broker.maintenance().announce_stop();

    let health = Health::survey(process).await?;
    if health.is_stopping() {
        return Ok(Vec::new());
    }
    Ok(by_name(health.depending_on(broker.me()).map(|group| &group.id)))
}

/// The non-exclusive queues that exist only on this node, and so are unavailable while it is stopped.
pub fn unreplicated_queues(broker: &Broker) -> Vec<Affected> {
    let queues = survey::unreplicated(broker);
    by_name(queues.iter().filter(|queue| queue.home == broker.me() && !queue.is_exclusive).map(|queue| &queue.id))
}

pub(super) fn by_name<'a>(groups: impl Iterator<Item = &'a GroupName>) -> Vec<Affected> {
    let mut affected: Vec<Affected> = groups.map(Affected::group).collect();
    affected.sort_by(|a, b| (&a.virtual_host, &a.name).cmp(&(&b.virtual_host, &b.name)));
    affected
}

/// The mirrored queues that still depend on this node, although their policy asks for enough mirrors to do without it.
#[warren_env::boxed]
pub async fn mirror_sync_critical(process: &dyn Process) -> Result<Vec<Affected>> {
    let broker = process.broker()?;
    // Report only queues whose policy gives them at least three members. A smaller queue can never spare a member, so
    // the check would never pass.
    let nodes = broker.metadata().nodes();
    let is_redundant = |queue: &warren_metastore::records::Queue| {
        let mirrors = broker.placer().wanted_mirrors(queue).filter(|_| queue.kind == QueueKind::Classic);
        mirrors
            .is_some_and(|mirrors| nodes.iter().filter(|node| mirrors.allows(node.id)).take(mirrors.size()).count() > 2)
    };
    let mut found = at_minimum_quorum(process).await?;
    let view = broker.metadata().projections().load();
    // A queue that waits for its default replicas does not count. It may wait for room, or for this drained node to
    // return, and a stop that awaits this check would then never begin.
    let unconverted = view.queues().filter(|queue| queue.location().sole_node() == Some(broker.me()));
    let by_policy = unconverted.filter(|queue| !broker.placer().follows_default(&queue.record()));
    found.extend(by_policy.map(|queue| Affected::queue(queue)));
    found.retain(|affected| {
        let queue = affected.virtual_host.as_ref().and_then(|vhost| view.queue(vhost, &affected.name));
        queue.is_some_and(|queue| is_redundant(&queue.record()))
    });
    Ok(found)
}

/// The selected queues without an elected leader, in one virtual host or in all.
#[warren_env::boxed]
pub async fn leaderless_queues(
    process: &dyn Process,
    selector: &Selector,
    vhost: Option<&str>,
) -> Result<Vec<Affected>> {
    let mut queues = selector.select(process.broker()?);
    queues.retain(|queue| vhost.is_none_or(|vhost| &*queue.vhost == vhost));
    let groups: Vec<GroupId> = queues.iter().map(|queue| queue.group).collect();

    let health = Health::survey_groups(process, &groups).await?;
    Ok(by_name(health.groups.iter().filter(|group| group.leader.is_none()).map(|group| &group.id)))
}

/// The queues whose new replica on this node has not finished its initial sync.
pub fn syncing_replicas(broker: &Broker) -> Vec<Affected> {
    let role = |group| broker.queues().status(group).and_then(|status| Some(status.membership.member(status.me)?.role));
    let mut queues = Selector::default().select(broker);
    let streams = broker.router().streams();
    queues.retain(|queue| {
        matches!(role(queue.group), Some(MemberRole::Promotable { .. })) || streams.is_incomplete(queue.group)
    });
    queues.iter().map(|queue| Affected::queue(queue)).collect()
}

/// The virtual hosts that this node does not serve: all until it is ready, then none.
pub fn vhosts_down(process: &dyn Process) -> Result<Vec<String>> {
    let broker = process.broker()?;
    let down = if process.is_ready() { Vec::new() } else { vhosts::list(broker)? };
    Ok(down.into_iter().map(|vhost| vhost.name).collect())
}

/// Whether the metadata store holds a virtual host.
pub fn metadata_has_data(broker: &Broker) -> bool {
    broker.metadata().projections().load().vhosts().next().is_some()
}

/// The size of the cluster, and the size that it is meant to have.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSize {
    /// Nodes that have joined.
    pub members: usize,
    /// Those of them that are running.
    pub online: usize,
    /// `cluster_formation.target_cluster_size_hint`.
    pub target: usize,
}

impl ClusterSize {
    /// Counts the members and running nodes that this node knows of.
    pub fn of(broker: &Broker) -> Self {
        let nodes = broker.metadata().nodes();
        let online = nodes.iter().filter(|node| node.id == broker.me() || broker.queue_transport().is_up(node.id));
        ClusterSize { members: nodes.len(), online: online.count(), target: broker.config().target_cluster_size }
    }

    /// Whether the cluster has its target size. Members that are down count too: this is a startup probe, and a node
    /// must be able to restart while another is away.
    pub fn is_reached(self) -> bool {
        self.members >= self.target
    }
}

/// Whether the node listens on a port.
pub fn has_port_listener(process: &dyn Process, port: u16) -> bool {
    process.listeners().iter().any(|listener| listener.port == port)
}

/// Whether the node has a listener for a protocol, given by any of its names.
pub fn has_protocol_listener(process: &dyn Process, protocol: &str) -> bool {
    let protocol = canonical_protocol(process, protocol);
    process.listeners().iter().any(|listener| listener.protocol == protocol)
}

/// Resolves the aliases that RabbitMQ accepts for a listener's protocol.
pub fn canonical_protocol(process: &dyn Process, name: &str) -> String {
    let name = name.to_lowercase();
    match name.as_str() {
        "cli" | "distribution" | "distributed" | "erlang" => "clustering".to_owned(),
        "management" => "http".to_owned(),
        alias => process.protocol_of_alias(alias).unwrap_or(alias).to_owned(),
    }
}
