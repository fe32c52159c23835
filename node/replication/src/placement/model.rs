//! The planner's nodes and groups, as far as the metadata tells. Bytes and room come from a survey.

use std::collections::HashMap;

use serde_json::Value;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Definition, MaintenanceStatus, NodeMaintenance, Queue, QueueKind, Relocation};
use warren_policy::Mirrors;
use warren_proto::ids::{MachineVersion, NodeId};
use warren_proto::table::{FieldTable, FieldValue};

use super::planner::{Group, Node, State, Zones};
use super::{Placer, REDUNDANT};

/// The queue argument that names the tag of the zones.
const ZONE_ARGUMENT: &str = "x-member-placement-tag";
/// The policy key that names it.
const ZONE_POLICY_KEY: &str = "member-placement-tag";
/// The size that a queue asks for if it wants a replica on every node.
pub const ALL_NODES: usize = usize::MAX;

impl Placer {
    /// The zones by the tag that the policies name, else the arguments, else this node's configuration.
    pub fn zones_by(&self, arguments: &FieldTable, policies: &Definition) -> Zones {
        let tag = policies
            .get(ZONE_POLICY_KEY)
            .and_then(Value::as_str)
            .or_else(|| arguments.get(ZONE_ARGUMENT).and_then(FieldValue::as_str))
            .or(self.config.member_placement_tag.as_deref());
        let Some(tag) = tag else { return Zones::default() };
        let value = |pair: &String| Some(pair.strip_prefix(tag)?.strip_prefix('=')?.to_owned());
        let nodes = self.metadata.nodes();
        nodes.iter().filter_map(|node| Some((node.id, node.tags.iter().find_map(value)?))).collect()
    }

    /// The zones over which a queue is spread.
    pub fn zones(&self, queue: &QueueTarget) -> Zones {
        let (arguments, policies) = self.settings_of(&queue.record());
        self.zones_by(&arguments, &policies)
    }

    pub(crate) fn settings_of(&self, queue: &Queue) -> (FieldTable, Definition) {
        // A classic queue stores the arguments of the other types, and ignores them.
        let arguments = FieldTable::decode_bare(&queue.arguments).ok().filter(|_| queue.kind != QueueKind::Classic);
        let policies = warren_policy::merged(&self.metadata.queue_policies(&queue.vhost, &queue.name, queue.kind));
        (arguments.unwrap_or_default(), policies)
    }

    /// The members that a new queue with these settings gets in a cluster that is large enough.
    pub fn asked_size(&self, kind: QueueKind, arguments: &FieldTable, policies: &Definition) -> usize {
        match kind {
            QueueKind::Stream => warren_policy::initial_cluster_size(arguments, policies),
            QueueKind::Quorum => {
                warren_policy::initial_group_size(arguments).unwrap_or(self.config.initial_cluster_size)
            }
            QueueKind::Classic | QueueKind::MqttQos0 => Mirrors::of(policies).map_or(1, |mirrors| mirrors.size()),
        }
    }

    /// Whether a node's binary supports a machine version. A node that has recorded none is assumed to.
    pub(crate) fn knows_version(&self, node: NodeId, version: MachineVersion) -> bool {
        let known = self.metadata.nodes().into_iter().find(|n| n.id == node).map_or(0, |n| n.machine_version);
        known == 0 || known >= version.0
    }

    /// The nodes in maintenance mode.
    pub fn drained_nodes(&self) -> Vec<NodeId> {
        let marked = NodeMaintenance::list(&self.metadata.tree()).unwrap_or_default();
        // A state that only newer binaries know counts as out of service.
        let marked = marked.iter().filter(|m| m.status != MaintenanceStatus::Regular);
        marked.map(|m| NodeId::of_name(&m.node)).collect()
    }

    /// The nodes that are being decommissioned. They get no new replicas or leaders.
    pub fn leaving_nodes(&self) -> Vec<NodeId> {
        let latest = Relocation::get(&self.metadata.tree()).ok().flatten();
        latest.map(|latest| latest.leaving_nodes()).unwrap_or_default()
    }

    /// How many members of replicated queues each node has.
    pub(crate) fn members_by_node(&self) -> HashMap<NodeId, usize> {
        let mut loads: HashMap<NodeId, usize> = HashMap::new();
        for target in self.metadata.projections().load().queues() {
            target.with_members(|member| *loads.entry(member.node).or_default() += 1);
        }
        loads
    }

    /// The snapshot of the nodes from which every choice is made. Nodes that `loads` lacks count as empty, and room is
    /// unlimited until a survey fills it in.
    pub(crate) fn model_nodes(&self, loads: &HashMap<NodeId, usize>) -> Vec<Node> {
        let drained = self.drained_nodes();
        let leaving = self.leaving_nodes();
        let mut slow = self.queues.disk().outlying_peers();
        slow.extend(self.queues.disk_is_slow().then_some(self.me));

        let node = |id: NodeId| {
            let state = match id {
                _ if leaving.contains(&id) => State::Leaving,
                _ if !self.queue_transport.is_up(id) => State::Down,
                _ if drained.contains(&id) => State::Drained,
                _ => State::Serving,
            };
            let load = loads.get(&id).copied().unwrap_or_default();
            Node { id, state, room: u64::MAX, lacking_bytes: 0, load, has_slow_disk: slow.contains(&id) }
        };
        self.metadata.nodes().iter().map(|known| node(known.id)).collect()
    }

    /// The nodes that are given leaders: they run, are neither drained nor leaving, and have no slow disk.
    pub fn nodes_that_may_lead(&self) -> Vec<NodeId> {
        self.model_nodes(&HashMap::new()).into_iter().filter(Node::may_lead).map(|node| node.id).collect()
    }

    /// Describes a queue for the planner, leaving its size in bytes unset.
    pub(crate) fn model_group(&self, queue: &Queue) -> Group {
        let (arguments, policies) = self.settings_of(queue);
        let members = queue.nodes();

        // Ignore mirroring policies on a standby, where they name the nodes of the primary.
        let follows_policy = queue.kind == QueueKind::Classic && !self.metadata.is_standby_vhost(&queue.vhost);
        let mirrors = follows_policy.then(|| self.wanted_mirrors(queue)).flatten();
        let version = self.queues.status(queue.group).map_or(MachineVersion(queue.machine_version), |own| own.version);
        let is_barred = |node: &NodeId| {
            !self.knows_version(*node, version) || mirrors.as_ref().is_some_and(|mirrors| !mirrors.allows(*node))
        };

        let follows_cluster = self.asked_size(queue.kind, &arguments, &policies) == ALL_NODES;
        Group {
            id: queue.group,
            zones: self.zones_by(&arguments, &policies),
            barred: self.metadata.nodes().iter().map(|node| node.id).filter(is_barred).collect(),
            min_size: if follows_cluster { members.len().min(REDUNDANT) } else { members.len() },
            members,
            ..Group::default()
        }
    }
}
