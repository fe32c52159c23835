//! Finds queues that the loss of one node or zone would stop although their settings ask for more redundancy, and
//! builds the commands that fix them.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::placement::Weakness;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;

use super::rules::quoted;
use super::{GroupName, Health};

/// The most queues that one suggested command names. Once these are fixed, the next survey names further ones.
const MAX_IN_COMMAND: usize = 100;

/// The queues of one type that have the same weakness.
#[derive(Debug)]
pub(super) struct WeakPlacement {
    weakness: Weakness,
    kind: QueueKind,
    pub queues: Vec<GroupName>,
}

pub(super) fn find(broker: &Broker, queues: &[Arc<QueueTarget>]) -> Vec<WeakPlacement> {
    let mut found = BTreeMap::new();
    for queue in queues {
        let Some(weakness) = broker.placer().weakness(&queue.record()) else { continue };
        let empty = WeakPlacement { weakness, kind: queue.kind, queues: Vec::new() };
        found.entry((weakness, queue.kind.name())).or_insert(empty).queues.push(GroupName::of(queue));
    }
    found.into_values().collect()
}

impl WeakPlacement {
    /// The finding's reason and remedy.
    pub fn explain(&self) -> (&'static str, &'static str) {
        let crowded = "These stop with one zone, which has half of their replicas or more.";
        match self.weakness {
            Weakness::SingleReplica => {
                ("These have one replica and stop with its node, although they ask for more.", "Grow them:")
            }
            Weakness::Crowded => (crowded, "Spread them over the zones:"),
            Weakness::TwoZones => (crowded, "Add a node in a third zone, and then spread them:"),
            Weakness::Oversized(_) if self.kind == QueueKind::Classic => {
                (crowded, "Have their policy ask for exactly three replicas. Look at it with:")
            }
            Weakness::Oversized(_) => (crowded, "No spread of so many survives a zone. Take one from the fullest:"),
        }
    }

    /// The command that fixes the weakness. If it changes the number of replicas, it selects only the given `queues`
    /// that are in the same virtual host as the first one.
    pub fn command(&self, health: &Health, queues: &[&GroupName]) -> String {
        let vhost = queues.first().and_then(|first| first.vhost.as_deref()).unwrap_or_default();
        let neighbours = queues.iter().filter(|queue| queue.vhost.as_deref() == Some(vhost)).take(MAX_IN_COMMAND);
        let names: Vec<&str> = neighbours.map(|queue| queue.name.as_str()).collect();
        let selection = format!("--vhost-pattern {} --queue-pattern {}", exactly(&[vhost]), exactly(&names));

        match (self.weakness, self.kind) {
            (Weakness::Crowded | Weakness::TwoZones, kind) => {
                format!("warren queues rebalance {} --replicas", kind.name())
            }
            (Weakness::SingleReplica, QueueKind::Stream) => format!("warren streams grow NODE all {selection}"),
            (Weakness::SingleReplica, _) => format!("warren queues grow_to_count 3 all {selection}"),
            (Weakness::Oversized(_), QueueKind::Classic) => format!("warren ctl list_policies -p {}", quoted(vhost)),
            (Weakness::Oversized(node), kind) => {
                let tool = if kind == QueueKind::Stream { "streams" } else { "queues" };
                format!("warren {tool} shrink {} {selection}", health.node(node).map_or("NODE", |node| &node.name))
            }
        }
    }
}

/// A regular expression that matches only these names, quoted for a shell.
fn exactly(names: &[&str]) -> String {
    let escape = |c: char| r"\.+*?()|[]{}^$".contains(c).then_some('\\').into_iter().chain([c]);
    let escaped: Vec<String> = names.iter().map(|name| name.chars().flat_map(escape).collect()).collect();
    quoted(&format!("^({})$", escaped.join("|")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_stay_text_in_a_pattern_and_in_a_shell() {
        assert_eq!(super::exactly(&["a.b|c", "it's"]), r"'^(a\.b\|c|it'\''s)$'");
    }
}
