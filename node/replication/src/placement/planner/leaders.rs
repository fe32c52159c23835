//! Spreads leaders evenly over the nodes that have their replicas.

use std::collections::{BTreeMap, VecDeque};

use warren_proto::ids::NodeId;

/// A group that has a leader.
#[derive(Debug, Clone)]
pub struct Leadership {
    /// The nodes that could lead it.
    pub members: Vec<NodeId>,
    /// The node that does.
    pub leader: NodeId,
}

type Counts = BTreeMap<NodeId, usize>;

/// The leader that each group is to have. Only `nodes` gain leaders, and the first groups are the first to move.
pub fn spread_leaders(groups: &[Leadership], nodes: &[NodeId]) -> Vec<NodeId> {
    let mut groups = groups.to_vec();
    let mut counts: Counts = nodes.iter().map(|node| (*node, 0)).collect();
    for group in &mut groups {
        group.members.retain(|member| nodes.contains(member));
        *counts.entry(group.leader).or_default() += 1;
    }

    // A greedy pass does most of the balancing. That leaves little to the search below, which reads all groups for each
    // chain of transfers.
    let share = groups.len().div_ceil(nodes.len().max(1));
    for group in &mut groups {
        let emptiest = group.members.iter().copied().min_by_key(|node| (counts[node], *node));
        if let Some(to) = emptiest.filter(|to| counts[&group.leader] > share && counts[to] + 1 < counts[&group.leader])
        {
            transfer(group, to, &mut counts);
        }
    }
    while let Some(chain) = counts.keys().find_map(|from| shortest_chain(&groups, &counts, *from)) {
        for (at, to) in chain {
            transfer(&mut groups[at], to, &mut counts);
        }
    }
    groups.into_iter().map(|group| group.leader).collect()
}

fn transfer(group: &mut Leadership, to: NodeId, counts: &mut Counts) {
    counts.entry(group.leader).and_modify(|count| *count -= 1);
    counts.entry(to).and_modify(|count| *count += 1);
    group.leader = to;
}

/// Transfers, as (group index, new leader), that take a leader from a node and give one to a node with at least two
/// fewer. The two may share no group, so nodes in between each gain one and lose one.
fn shortest_chain(groups: &[Leadership], counts: &Counts, from: NodeId) -> Option<Vec<(usize, NodeId)>> {
    let mut reached = vec![from];
    let mut open = VecDeque::from([(from, Vec::new())]);
    while let Some((node, chain)) = open.pop_front() {
        if counts[&node] + 1 < counts[&from] {
            return Some(chain);
        }
        for (at, group) in groups.iter().enumerate().filter(|(_, group)| group.leader == node) {
            for to in &group.members {
                if !reached.contains(to) {
                    reached.push(*to);
                    open.push_back((*to, [chain.as_slice(), &[(at, *to)]].concat()));
                }
            }
        }
    }
    None
}
