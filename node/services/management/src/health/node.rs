//! A node in the health model, and the facts that it reports to a survey.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::absent_sessions::{AbandonedSubscriptions, Abandonment};
use warren_broker::extension::FailedShovelOrLink;
use warren_broker::outbox::Stalled;
use warren_broker::symptoms::quoted;
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::outbox::OutboxKind;
use warren_queues::stream::Crowding;

use super::MAX_NAMED;
use super::commits::CommitSigns;
use super::outlook::Outlook;
use super::roster::Shortfall;
use super::scrapes::RefusedScrapes;
use crate::cluster::NodeFacts;
use crate::{Process, peers};

/// An outbox without progress for this long is stalled. A target's failover takes a few seconds.
pub(super) const OUTBOX_STALL: Duration = Duration::from_secs(15);

/// A shovel that has been `terminated` for this long is reported. That is three attempts at the default delay.
const SHOVEL_FAILURE: Duration = Duration::from_secs(15);

/// What only a node itself can tell of its health.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Signs {
    /// The peers to which it has no route.
    pub unreachable: Vec<String>,
    /// The host names of peers that it cannot resolve, each with the error.
    pub unresolved: BTreeMap<String, String>,
    /// How far its wall clock is ahead of the median of all nodes.
    pub clock_error_ms: i64,
    pub lacks_metadata_leader: bool,
    pub slow_disk: bool,
    /// The time of a write in ms, if that has been slow for a while.
    pub slow_write_ms: Option<u64>,
    /// The name and address of each process that this node has recently refused for using a running peer's name.
    pub duplicates: Vec<(String, String)>,
    /// The group ids of the queues that make no progress in forwarding their dead letters or held messages.
    pub stalled_outboxes: Vec<u64>,
    /// What those queues wait for, as a clause, by group id. A queue is missing if that is not known.
    pub outbox_obstacles: Vec<(u64, String)>,
    /// Stalled results and refused commits.
    pub commits: CommitSigns,
    /// The group ids of the queues with poison messages that it leads.
    pub poisoned: BTreeSet<u64>,
    /// The group ids of the streams with so many names that they forget unused ones.
    pub many_names: BTreeSet<u64>,
    /// The group ids of the streams that have little or no room for new names. They are not in `many_names`.
    pub names_nearly_full: BTreeSet<u64>,
    /// The first of the shovels and federation links that keep failing on it.
    pub failed_shovels: Vec<FailedShovelOrLink>,
    /// The addresses from which scrapes of metrics were recently refused.
    pub refused_scrapers: Vec<String>,
    /// The configured nodes that the cluster lacks.
    pub shortfall: Shortfall,
    /// Problems that will appear later, such as expiring certificates.
    pub outlook: Outlook,
    /// Set if durable STOMP subscriptions without a subscriber take much of the node's disk or memory.
    pub abandonment: Option<Abandonment>,
    /// Catching up and repairing wait for disk space.
    pub lacks_room: bool,
    /// The nodes whose disks hold back messages for queues that it leads, each with the group id of one such queue.
    pub disk_shortages: Vec<(u64, u64)>,
    /// The groups whose replica has damaged entries.
    pub damaged: BTreeSet<u64>,
    /// Since when its stop hook has been running, in ms of cluster time.
    pub stopping_since: Option<u64>,
    /// The nodes that a forced recovery has left behind, and that have not joined again.
    pub left_behind: Vec<String>,
}

impl Signs {
    pub fn read(process: &dyn Process, broker: &Broker) -> Self {
        let transport = broker.transport();
        let mut unreachable = peers::all(broker);
        unreachable.retain(|peer| *peer != broker.me() && !transport.has_route(*peer));

        let mut stalled = broker.dead_letters().stalled(OUTBOX_STALL);
        stalled.retain(|outbox| outbox.kind == OutboxKind::Letters);
        let disks = || [broker.queues().disk()].into_iter().chain(broker.metadata().host().map(|host| host.disk()));
        let streams = &broker.queue_hosts().streams;
        Signs {
            unreachable: peers::names(broker, &unreachable),
            unresolved: transport.unresolved_hosts(),
            clock_error_ms: warren_broker::clock::wall_error_ms(),
            lacks_metadata_leader: !broker.metadata().reaches_leader(),
            slow_disk: disks().any(|disk| disk.is_outlier()),
            slow_write_ms: disks().filter_map(|disk| disk.slow_latency_ms()).max(),
            duplicates: transport.duplicates(),
            stalled_outboxes: stalled.iter().map(|outbox| outbox.group.0).collect(),
            outbox_obstacles: stalled
                .iter()
                .filter_map(|outbox| Some((outbox.group.0, obstacle(broker, outbox)?)))
                .collect(),
            commits: CommitSigns::read(broker),
            poisoned: broker.poisoned_queues().list().iter().map(|group| group.0).collect(),
            many_names: streams.with_crowding(Crowding::Many).iter().map(|group| group.0).collect(),
            names_nearly_full: streams.with_crowding(Crowding::NearlyFull).iter().map(|group| group.0).collect(),
            failed_shovels: failed_shovels(broker),
            refused_scrapers: broker.service::<RefusedScrapes>().hosts(),
            shortfall: Shortfall::read(process, broker),
            outlook: Outlook::read(process, broker),
            abandonment: broker.service::<AbandonedSubscriptions>().warning(),
            stopping_since: broker.maintenance().stopping_since(),
            left_behind: left_behind(broker),
            disk_shortages: (broker.queue_hosts().disk_shortages().iter())
                .map(|shortage| (shortage.node.0, shortage.group.0))
                .collect(),
            lacks_room: broker.lacks_room_to_catch_up(),
            damaged: broker.repairs().damaged_groups().iter().map(|group| group.0).collect(),
        }
    }
}

fn failed_shovels(broker: &Broker) -> Vec<FailedShovelOrLink> {
    let service = broker.parameters().extension();
    let mut failed = service.map(|service| service.failed_shovels(SHOVEL_FAILURE)).unwrap_or_default();
    failed.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    failed.truncate(MAX_NAMED);
    failed
}

/// The route or the target that a stalled outbox waits for.
fn obstacle(broker: &Broker, outbox: &Stalled) -> Option<String> {
    if let Some(route) = &outbox.missing_route {
        return Some(route.to_string());
    }
    let target = broker.metadata().queue_of_group(outbox.target?)?;
    Some(format!("queue {} is full, unavailable or short of disk space", quoted(target.name.as_bytes())))
}

/// The nodes that have a record in the metadata but no member in its Raft group, which is the state that a forced
/// recovery leaves them in.
fn left_behind(broker: &Broker) -> Vec<String> {
    let status = broker.metadata().host().and_then(|host| host.status(GroupId::METADATA));
    let Some(status) = status.filter(|_| !broker.cluster().recoveries.is_empty()) else { return Vec::new() };
    let mut nodes = peers::all(broker);
    nodes.retain(|node| status.membership.on_node(*node).is_none());
    peers::names(broker, &nodes)
}

/// How a node answered the survey.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// It has booted.
    Running,
    /// It sends heartbeats, but is booting or stopping, or did not reply.
    Unresponsive,
    /// It is silent, and not known to be gone.
    Suspected,
    /// It is gone.
    Down,
}

impl NodeState {
    pub(super) fn is_reachable(self) -> bool {
        matches!(self, NodeState::Running | NodeState::Unresponsive)
    }
}

/// A node of the cluster.
#[derive(Debug, Clone)]
pub struct Node {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) state: NodeState,
    pub(crate) is_drained: bool,
    /// Whether it is being decommissioned.
    pub(crate) is_leaving: bool,
    /// Whether the planner gives it leaders.
    pub(crate) may_lead: bool,
    /// The resources that it is short of.
    pub(crate) alarms: Vec<&'static str>,
    /// `None` if it did not reply.
    pub(crate) facts: Option<NodeFacts>,
}

impl Node {
    pub(super) fn signs(&self) -> Option<&Signs> {
        self.facts.as_ref().map(|facts| &facts.signs)
    }

    pub(super) fn has_slow_disk(&self) -> bool {
        self.signs().is_some_and(|signs| signs.slow_disk)
    }

    /// The key that orders the nodes that have announced their stop. The node with the lowest key stops first.
    pub(super) fn stop_ticket(&self) -> Option<(u64, NodeId)> {
        Some((self.signs()?.stopping_since?, self.id))
    }

    /// Whether `other` has to expect this node to stop first.
    pub(super) fn stops_before(&self, other: &Node) -> bool {
        self.is_drained || self.stop_ticket().is_some_and(|own| other.stop_ticket().is_none_or(|theirs| own < theirs))
    }

    /// The relays by which it reaches a peer: none for a direct link, and `None` without a known route.
    pub(super) fn route_to(&self, peer: &Node) -> Option<&[String]> {
        let facts = self.facts.as_ref()?;
        let is_cut = facts.signs.unreachable.contains(&peer.name) || !peer.state.is_reachable();
        (!is_cut).then(|| facts.relays.get(&peer.name).map(Vec::as_slice).unwrap_or_default())
    }

    pub(super) fn is_linked_to(&self, peer: &Node) -> bool {
        self.route_to(peer).is_some_and(<[String]>::is_empty)
    }

    /// Whether the node may lead, and its own report shows no fault either: it has no alarm or slow disk, needs no
    /// relay, reaches the metadata leader, and has no diverged tables.
    pub(crate) fn is_fit_to_lead(&self) -> bool {
        let is_well_connected = |facts: &NodeFacts| facts.relays.is_empty() && !facts.signs.lacks_metadata_leader;
        self.state == NodeState::Running
            && self.may_lead
            && self.alarms.is_empty()
            && !self.has_slow_disk()
            && self.partitions().is_empty()
            && self.facts.as_ref().is_some_and(is_well_connected)
    }
}
