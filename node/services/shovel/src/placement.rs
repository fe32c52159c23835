//! Gives each job to one node.
//!
//! Nodes keep sending a [`LeaseRequest`] to the metadata leader, and run the jobs in its reply for at most a [`LEASE`].
//! A job stays where it runs; a free job goes to the node with the fewest. The jobs of a silent node are free once its
//! lease has ended, and those of one that has exited at once. Nothing is stored: a new leader learns from the requests.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_env::time::Instant;
use warren_proto::ids::NodeId;

use crate::job::{JobId, hash};
use crate::lease::LEASE;

/// How long a claim counts. The margin covers clock drift, and the time that a coordinator on the legacy store takes
/// to notice that it is cut off.
const TAKEOVER: Duration = LEASE.saturating_add(Duration::from_secs(2));

/// The members of the cluster whose processes may be running.
pub struct Nodes {
    pub up: Vec<NodeId>,
    pub silent: Vec<NodeId>,
}

impl Nodes {
    fn iter(&self) -> impl Iterator<Item = &NodeId> {
        self.up.iter().chain(&self.silent)
    }

    fn contains(&self, node: NodeId) -> bool {
        self.iter().any(|member| *member == node)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// Jobs that the node is able to run.
    pub wants: HashSet<JobId>,
    /// Jobs that it runs or is still stopping.
    pub holds: HashSet<JobId>,
}

#[derive(Default)]
pub struct Coordinator {
    /// Since when claims have arrived without a break.
    since: Option<Instant>,
    claims: HashMap<NodeId, (Instant, LeaseRequest)>,
}

impl Coordinator {
    /// The jobs that `node` may run.
    pub fn grant(&mut self, node: NodeId, mut claim: LeaseRequest, nodes: &Nodes, now: Instant) -> HashSet<JobId> {
        // Start afresh if no node, not even this one, has sent a request for a whole lease: another node may have
        // coordinated meanwhile.
        if self.claims.values().all(|(at, _)| now - *at >= LEASE) {
            *self = Coordinator { since: Some(now), claims: HashMap::new() };
        }
        self.claims.retain(|node, (at, _)| nodes.contains(*node) && now - *at < TAKEOVER);
        if !nodes.contains(node) {
            return HashSet::new();
        }
        let previous = self.claims.remove(&node).map(|(_, claim)| claim).unwrap_or_default();
        let keeps = |job: &JobId| self.holder(*job).is_none_or(|other| node < other);
        let mut granted: HashSet<_> = claim.wants.intersection(&claim.holds).copied().filter(keeps).collect();
        let all_claimed = nodes.iter().all(|other| *other == node || self.claims.contains_key(other));
        if all_claimed || self.since.is_some_and(|since| now - since >= TAKEOVER) {
            granted.extend(self.share(node, &claim, &previous, &nodes.up));
        }
        claim.holds.extend(&granted);
        self.claims.insert(node, (now, claim));
        granted
    }

    fn holder(&self, job: JobId) -> Option<NodeId> {
        self.claims.iter().filter(|(_, (_, claim))| claim.holds.contains(&job)).map(|(node, _)| *node).min()
    }

    /// Deals out the free jobs, and returns those of `node`. Rendezvous hashing breaks ties.
    fn share(&self, node: NodeId, claim: &LeaseRequest, previous: &LeaseRequest, up: &[NodeId]) -> Vec<JobId> {
        let claim_of =
            |other: NodeId| if other == node { Some(claim) } else { self.claims.get(&other).map(|(_, claim)| claim) };
        let mut loads: Vec<_> =
            up.iter().map(|other| (*other, claim_of(*other).map_or(0, |claim| claim.holds.len()))).collect();
        let mut free: Vec<_> =
            claim.wants.difference(&claim.holds).copied().filter(|job| self.holder(*job).is_none()).collect();
        free.sort_unstable();
        free.retain(|job| {
            // If this node asks for the job for the first time, count all nodes as candidates, since they may not have
            // seen the job yet.
            let competes = |other: NodeId| {
                !previous.wants.contains(job) || claim_of(other).is_some_and(|claim| claim.wants.contains(job))
            };
            let candidates = loads.iter_mut().filter(|(other, _)| competes(*other));
            let Some((winner, load)) =
                candidates.min_by_key(|(other, load)| (*load, hash(*job, &other.0.to_be_bytes())))
            else {
                return false;
            };
            *load += 1;
            *winner == node
        });
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    #[derive(Default)]
    struct Cluster {
        coordinator: Coordinator,
        held: [HashSet<JobId>; 3],
        now: Option<Instant>,
    }

    impl Cluster {
        /// The first `up` nodes claim 90 jobs each second for a lease's time. Returns how many each then has.
        fn run(&mut self, up: usize, silent: usize) -> Vec<usize> {
            let nodes = Nodes { up: NODES[..up].to_vec(), silent: NODES[up..up + silent].to_vec() };
            let now = self.now.get_or_insert_with(Instant::now);
            for _ in 0..=LEASE.as_secs() {
                *now += Duration::from_secs(1);
                for (node, held) in nodes.up.iter().zip(&mut self.held) {
                    let claim = LeaseRequest { wants: (0..90).collect(), holds: held.clone() };
                    *held = self.coordinator.grant(*node, claim, &nodes, *now);
                }
            }
            let mut seen = HashSet::new();
            assert!(self.held[..up].iter().flatten().all(|job| seen.insert(job)), "no job has two nodes");
            self.held[..up].iter().map(HashSet::len).collect()
        }
    }

    #[test]
    fn jobs_spread_evenly_and_leave_an_exited_node_at_once() {
        let mut cluster = Cluster::default();
        assert_eq!(cluster.run(3, 0), [30, 30, 30]);
        assert_eq!(cluster.run(2, 0), [45, 45]);
        assert_eq!(cluster.run(3, 0), [45, 45, 0], "a node that only seemed to have exited yields");
    }

    #[test]
    fn a_silent_node_keeps_its_jobs_for_its_lease() {
        for new_coordinator in [false, true] {
            let mut cluster = Cluster::default();
            cluster.run(3, 0);
            if new_coordinator {
                cluster.coordinator = Coordinator::default();
            }
            assert_eq!(cluster.run(2, 1), [30, 30]);
            assert_eq!(cluster.run(2, 1), [45, 45]);
        }
    }

    #[test]
    fn a_new_coordinator_moves_nothing() {
        let mut cluster = Cluster { held: [HashSet::new(), HashSet::new(), (0..90).collect()], ..Cluster::default() };
        assert_eq!(cluster.run(3, 0), [0, 0, 90]);
    }
}
