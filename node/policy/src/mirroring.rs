//! The `ha-*` keys, which mirror classic queues.

use serde_json::Value;
use warren_metastore::records::Definition;
use warren_proto::ids::NodeId;

use super::keys::term;

/// The nodes that are to hold a mirrored queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mirrors {
    /// Every node of the cluster.
    All,
    /// This many nodes.
    Exactly(usize),
    /// The named nodes.
    Nodes(Vec<NodeId>),
}

impl Mirrors {
    /// What `ha-mode` and `ha-params` ask for; `None` if they are absent or do not go together.
    pub fn of(definition: &Definition) -> Option<Self> {
        match (definition.get("ha-mode")?.as_str()?, definition.get("ha-params")) {
            ("all", None) => Some(Mirrors::All),
            ("exactly", Some(count)) => usize::try_from(count.as_u64()?).ok().filter(|n| *n > 0).map(Mirrors::Exactly),
            ("nodes", Some(Value::Array(names))) if !names.is_empty() => {
                names.iter().map(|name| name.as_str().map(NodeId::of_name)).collect::<Option<_>>().map(Mirrors::Nodes)
            }
            _ => None,
        }
    }

    /// How many members there are to be, if the cluster has enough nodes. `exactly` 2 gives three members, because two
    /// would survive no failure.
    pub fn size(&self) -> usize {
        match self {
            Mirrors::All => usize::MAX,
            Mirrors::Exactly(2) => 3,
            Mirrors::Exactly(count) => *count,
            Mirrors::Nodes(nodes) => nodes.len(),
        }
    }

    /// Whether a node may hold a member.
    pub fn allows(&self, node: NodeId) -> bool {
        match self {
            Mirrors::All | Mirrors::Exactly(_) => true,
            Mirrors::Nodes(nodes) => nodes.contains(&node),
        }
    }
}

/// Whether a definition uses mirroring. A policy that asks for exactly one replica does not: it turns replication off.
pub fn uses_mirroring(definition: &Definition) -> bool {
    has_mirroring_keys(definition) && Mirrors::of(definition) != Some(Mirrors::Exactly(1))
}

fn has_mirroring_keys(definition: &Definition) -> bool {
    definition.keys().any(|key| key.starts_with("ha-"))
}

/// What is wrong with the keys together.
pub(super) fn problem(definition: &Definition) -> Option<String> {
    if !has_mirroring_keys(definition) || Mirrors::of(definition).is_some() {
        return None;
    }
    let Some(mode) = definition.get("ha-mode") else {
        return Some("every other ha-* key needs ha-mode".to_owned());
    };
    let expected = match mode.as_str()? {
        "all" => "no ha-params",
        "exactly" => "a positive integer as ha-params",
        "nodes" => "a list of node names as ha-params",
        _ => return None,
    };
    let given = definition.get("ha-params").map_or_else(|| "none".to_owned(), term);
    Some(format!("ha-mode {mode} takes {expected}, but has {given}"))
}

/// Notes on how a valid mirroring policy behaves differently than in RabbitMQ 3. `nodes` are the cluster's nodes.
pub fn mirroring_notes(definition: &Definition, nodes: &[NodeId]) -> Vec<&'static str> {
    let has = |prefix| definition.keys().any(|key| key.starts_with(prefix));
    let Some(mirrors) = Mirrors::of(definition) else {
        return Vec::new();
    };
    let allowed = nodes.iter().filter(|node| mirrors.allows(**node)).count();
    let notes = [
        (mirrors == Mirrors::Exactly(2) && allowed > 2, "queues get three replicas, because two survive no failure"),
        (allowed == 2 && mirrors.size() > 1, "a queue with two replicas is unavailable while either is down"),
        (
            matches!(&mirrors, Mirrors::Nodes(named) if named.iter().any(|node| !nodes.contains(node))),
            "ha-params names nodes that are not in this cluster, so queues have fewer replicas",
        ),
        (has("ha-sync-"), "ha-sync-* has no effect: replicas always catch up, and never block the queue"),
        (has("ha-promote-"), "ha-promote-* has no effect: only a replica with all confirmed messages can lead"),
    ];
    notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
}
