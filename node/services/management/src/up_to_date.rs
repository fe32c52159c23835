//! Which members of the cluster's Raft groups are up to date, and so could stand in for one that stops.
//!
//! The followers of a busy group always trail a little, and a number of entries says nothing about their size. So a
//! member is up to date if it reaches, within a second, what its group had applied when the check began.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use warren_broker::Broker;
use warren_proto::ids::{GroupId, NodeId};

use crate::groups::{self, Replicas};

/// The pauses before those that were behind are asked again. Followers learn a commit index within 100 ms.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(800)];

/// The applied index of each member that is online and lacks no history.
type Positions = HashMap<(GroupId, NodeId), u64>;

/// The members that are online and up to date, those of the metadata included.
pub(crate) async fn members(broker: &Broker) -> HashSet<(GroupId, NodeId)> {
    let mut current = positions(broker).await;
    let targets = furthest(&current);

    for pause in PAUSES {
        if reached(&current, &targets).count() == current.len() {
            break;
        }
        tokio::time::sleep(pause).await;
        current = positions(broker).await;
    }
    reached(&current, &targets).collect()
}

async fn positions(broker: &Broker) -> Positions {
    let (replicas, metadata) = tokio::join!(Replicas::gather(broker), groups::metadata_status(broker));

    let mut positions = Positions::new();
    for (node, replica) in replicas.iter().filter(|(_, replica)| replica.state.is_online() && !replica.incomplete) {
        // Warren 0.3 reports only the end of its log, and older releases nothing, which leaves no way but to trust it.
        let position = replica.applied.or(replica.last_index).unwrap_or(UNREPORTED);
        positions.insert((GroupId(replica.group), *node), position);
    }

    for node in &replicas.nodes {
        let name = crate::peers::name(broker, *node);
        let member = metadata.iter().find(|member| member.node == name && member.state.is_online());
        if let Some(log) = member.and_then(|member| member.log.as_ref()) {
            positions.insert((GroupId::METADATA, *node), log.last_applied);
        }
    }
    positions
}

/// A position that reaches every target and sets none.
const UNREPORTED: u64 = u64::MAX;

fn furthest(positions: &Positions) -> HashMap<GroupId, u64> {
    let mut furthest = HashMap::new();
    for ((group, _), position) in positions.iter().filter(|(_, position)| **position != UNREPORTED) {
        let known = furthest.entry(*group).or_insert(0);
        *known = *position.max(known);
    }
    furthest
}

fn reached(positions: &Positions, targets: &HashMap<GroupId, u64>) -> impl Iterator<Item = (GroupId, NodeId)> {
    let has_reached = |group, position| targets.get(group).is_none_or(|target| position >= target);
    positions.iter().filter(move |((group, _), position)| has_reached(group, *position)).map(|(member, _)| *member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_trails_a_busy_leader_counts_and_one_that_catches_up_does_not() {
        let at = |indexes: [u64; 4]| (1..).map(|node| (GroupId(7), NodeId(node))).zip(indexes).collect::<Positions>();
        let targets = furthest(&at([1000, 990, 100, UNREPORTED]));

        let later = at([2000, 1990, 900, UNREPORTED]);
        let nodes: HashSet<u64> = reached(&later, &targets).map(|(_, node)| node.0).collect();

        assert_eq!(nodes, HashSet::from([1, 2, 4]));
    }
}
