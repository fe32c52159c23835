//! What all faults of a run share.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep};

use super::fault::{Aim, Target};
use super::journal::Journal;
use super::member::Membership;
use crate::cluster::Node;
use crate::context::Context;
use crate::host::{Ability, NetworkState, NodeIndex, Probes};
use crate::workload::{self, METADATA};

/// Longest time that a leader is looked for when a fault is meant for one.
const LEADER_LIMIT: Duration = Duration::from_secs(5);
/// The same for a fault that goes on without one.
const PREFERRED_LEADER_LIMIT: Duration = Duration::from_secs(1);
/// Pause between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A cut that was made or lifted may take so long until every probe agrees.
const PROBES_LIMIT: Duration = Duration::from_secs(1);
/// The same while packets, and so probes, are lost at random.
const LOSSY_PROBES_LIMIT: Duration = Duration::from_secs(5);

/// Why a fault was not carried out.
#[derive(Debug)]
pub(super) enum Stop {
    /// What it needs was not there at that moment: another fault has the node, nobody leads, the host cannot do it.
    Left(String),
    /// The harness or its host failed.
    Broken(String),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Broken(error.to_string())
    }
}

/// Nodes that a fault has for itself while this lives.
pub(super) struct Held {
    pub(super) nodes: Vec<NodeIndex>,
    _guards: Vec<OwnedMutexGuard<()>>,
}

/// Where probes and what the network was told differ; nothing where it does as it was told.
pub(super) struct Probed {
    pub(super) matrix: Value,
    pub(super) wrong: Option<String>,
}

/// What all faults of a run share.
pub(super) struct Field {
    pub(super) context: Arc<Context>,
    pub(super) journal: Journal,
    /// The group that the first workload is about.
    pub(super) group: String,
    /// What each active fault asks of the network.
    links: Mutex<BTreeMap<String, NetworkState>>,
    turns: Vec<Arc<Mutex<()>>>,
    pub(super) membership: Mutex<Membership>,
    /// How many faults are under way.
    pub(super) active: AtomicUsize,
}

impl Field {
    pub(super) fn new(context: Arc<Context>) -> io::Result<Self> {
        let journal = Journal::create(&context.directory.join("net.jsonl"))?;
        let turns = context.cluster.nodes.iter().map(|_| Arc::default()).collect();
        Ok(Field {
            group: workload::group_under_test(&context.options),
            context,
            journal,
            links: Mutex::default(),
            turns,
            membership: Mutex::default(),
            active: AtomicUsize::new(0),
        })
    }

    pub(super) fn node(&self, index: NodeIndex) -> &Arc<Node> {
        self.context.cluster.node(index)
    }

    /// Whether network and disks can do something.
    pub(super) fn can(&self, ability: Ability) -> bool {
        let cluster = &self.context.cluster;
        cluster.network.can(ability) || cluster.nodes.iter().all(|node| node.disk.can(ability))
    }

    /// The queue that the first workload is about, if it is about one.
    pub(super) fn queue(&self) -> Option<&str> {
        self.group.strip_prefix("//")
    }

    /// Members of the cluster, in that order; those that it does not name at the end.
    pub(super) fn members(&self, order: &[NodeIndex]) -> Vec<NodeIndex> {
        let members = self.context.cluster.members();
        let mut chosen: Vec<_> = order.iter().copied().filter(|node| members.contains(node)).collect();
        chosen.extend(members.into_iter().filter(|node| !order.contains(node)));
        chosen
    }

    /// The leader that an aim means, who may have to be elected first.
    pub(super) async fn leader(&self, aim: &Aim) -> Result<NodeIndex, Stop> {
        self.leader_within(aim, LEADER_LIMIT).await
    }

    async fn leader_within(&self, aim: &Aim, limit: Duration) -> Result<NodeIndex, Stop> {
        let group = if *aim == Aim::MetaLeader { METADATA } else { &self.group };
        let deadline = Instant::now() + limit;
        loop {
            if let Some(leader) = self.context.cluster.leader(group).await {
                return Ok(leader);
            }
            if Instant::now() > deadline || self.context.stop.is_cancelled() {
                return Err(Stop::Left(format!("nobody is known to lead {group}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The nodes that a target means now, best first, and how many of them.
    pub(super) async fn choose(&self, target: &Target) -> Result<(Vec<NodeIndex>, usize), Stop> {
        let members = self.members(&target.order);
        let nodes = match &target.aim {
            Aim::Leader | Aim::MetaLeader if target.exact => vec![self.leader(&target.aim).await?],
            Aim::Leader | Aim::MetaLeader => {
                let leader = self.leader_within(&target.aim, PREFERRED_LEADER_LIMIT).await.ok();
                leader.into_iter().chain(members.iter().copied().filter(|node| Some(*node) != leader)).collect()
            }
            Aim::Nodes(nodes) => nodes.clone(),
            _ => members.clone(),
        };
        Ok((nodes, target.aim.count(members.len())))
    }

    /// Takes the nodes that a target means for a fault of processes or disks, those that run and that no other fault
    /// has.
    pub(super) async fn take(&self, target: &Target) -> Result<Held, Stop> {
        let (nodes, count) = self.choose(target).await?;
        self.take_from(&nodes, count, if target.exact { count } else { 1 })
    }

    /// Takes that many of these nodes, the first ones that run and that no other fault has.
    pub(super) fn take_of(&self, nodes: &[NodeIndex], count: usize) -> Result<Held, Stop> {
        self.take_from(nodes, count, count)
    }

    fn take_from(&self, nodes: &[NodeIndex], count: usize, least: usize) -> Result<Held, Stop> {
        let mut held = Held { nodes: Vec::new(), _guards: Vec::new() };
        for node in nodes.iter().filter(|node| self.node(**node).is_working()) {
            if held.nodes.len() == count {
                break;
            }
            if let Ok(guard) = self.turns[*node].clone().try_lock_owned() {
                held.nodes.push(*node);
                held._guards.push(guard);
            }
        }
        if held.nodes.len() < least {
            return Err(Stop::Left(format!("only {} of {count} nodes are at hand", held.nodes.len())));
        }
        Ok(held)
    }

    /// Takes a node for a fault whether it runs or not.
    pub(super) fn take_one(&self, node: NodeIndex) -> Result<Held, Stop> {
        match self.turns[node].clone().try_lock_owned() {
            Ok(guard) => Ok(Held { nodes: vec![node], _guards: vec![guard] }),
            Err(_) => Err(Stop::Left(format!("another fault has node {}", node + 1))),
        }
    }

    /// What one fault asks of the network, beside what the other active ones do; `None` when it is over. With `probe`,
    /// probes are made before another fault may change anything.
    pub(super) async fn set_links(
        &self,
        id: &str,
        wanted: Option<NetworkState>,
        probe: bool,
    ) -> io::Result<(Instant, Option<Probed>)> {
        let mut active = self.links.lock().await;
        match wanted {
            Some(wanted) => active.insert(id.to_owned(), wanted),
            None => active.remove(id),
        };
        let all = active.values().fold(NetworkState::default(), NetworkState::with);
        self.context.cluster.network.apply(&all).await?;
        let applied = Instant::now();
        if !probe {
            return Ok((applied, None));
        }
        Ok((applied, Some(self.probe(&all).await?)))
    }

    /// Takes a fault's rules away behind its back, and looks whether the network does as those rules say.
    pub(super) async fn probe_after_flush(&self, id: &str, expected: &NetworkState) -> io::Result<Probed> {
        let mut active = self.links.lock().await;
        active.remove(id);
        let all = active.values().fold(NetworkState::default(), NetworkState::with);
        self.context.cluster.network.apply(&all).await?;
        self.probe(&all.with(expected)).await
    }

    /// Lifts whatever any fault asked of the network.
    pub(super) async fn clear_links(&self) -> io::Result<Probed> {
        let mut active = self.links.lock().await;
        active.clear();
        let none = NetworkState::default();
        self.context.cluster.network.apply(&none).await?;
        self.probe(&none).await
    }

    async fn probe(&self, links: &NetworkState) -> io::Result<Probed> {
        let is_lossy = links.needs().contains(&Ability::Loss);
        let deadline = Instant::now() + if is_lossy { LOSSY_PROBES_LIMIT } else { PROBES_LIMIT };
        let mut probes = Probes::new();
        loop {
            merge(&mut probes, self.context.cluster.network.probe().await?, links);
            let wrong = difference(&probes, links);
            if wrong.is_none() || Instant::now() > deadline {
                return Ok(Probed { matrix: matrix(&probes), wrong });
            }
        }
    }
}

/// Adds a round of probes. One success proves that an open link works; a cut one is judged by the last round.
fn merge(probes: &mut Probes, round: Probes, links: &NetworkState) {
    for ((from, to), passes) in round {
        let known = probes.entry((from, to)).or_default();
        *known = passes || (*known && links.passes(from, to));
    }
}

fn matrix(probes: &Probes) -> Value {
    probes.iter().map(|((from, to), passes)| json!([from, to, passes])).collect()
}

/// The pairs of nodes whose probes did not do as the links say. A connection needs both directions.
pub(super) fn difference(probes: &Probes, links: &NetworkState) -> Option<String> {
    let wrong: Vec<String> = probes
        .iter()
        .filter(|((from, to), passes)| **passes != links.passes(*from, *to))
        .map(|((from, to), passes)| {
            format!("{} -> {} {}", from + 1, to + 1, if *passes { "passes" } else { "does not pass" })
        })
        .collect();
    (!wrong.is_empty()).then(|| wrong.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Cut;

    #[test]
    fn an_open_link_must_pass_once_and_a_cut_one_fail_last() {
        let mut links = NetworkState::default();
        let mut probes = Probes::new();
        links.cut(0, 3, Cut::Drop);
        let mut after = |round: [bool; 3]| {
            merge(&mut probes, [(0, 1), (0, 2), (0, 3)].into_iter().zip(round).collect(), &links);
            difference(&probes, &links)
        };
        assert_eq!(after([true, false, false]).as_deref(), Some("1 -> 3 does not pass"));
        assert_eq!(after([false, true, true]).as_deref(), Some("1 -> 4 passes"));
        assert_eq!(after([false, false, false]), None);
    }
}
