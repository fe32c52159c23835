//! Gives each job to one node.
//!
//! Nodes keep sending a [`Claim`] to the metadata leader, and run the jobs in its reply for at most a [`LEASE`]. A job
//! stays where it runs; a free one is placed by rendezvous hashing. Nothing is stored: a new leader learns from the
//! claims. The jobs of a node that is down are free at once, so one that is only cut off overlaps with its successor
//! until its lease ends. That can reorder messages but not lose them.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use warren_proto::ids::NodeId;

use crate::job::{JobId, hash};

/// Longer than an election, so that one restarts no worker.
pub const LEASE: Duration = Duration::from_secs(5);

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Claim {
    /// Jobs that the node is able to run.
    pub wants: HashSet<JobId>,
    /// Jobs that it runs or is still stopping.
    pub holds: HashSet<JobId>,
}

#[derive(Default)]
pub struct Coordinator {
    /// Since when claims have arrived without a break.
    since: Option<Instant>,
    claims: HashMap<NodeId, (Instant, Claim)>,
}

impl Coordinator {
    /// The jobs that `node` may run.
    pub fn grant(&mut self, node: NodeId, mut claim: Claim, up: &[NodeId], now: Instant) -> HashSet<JobId> {
        self.claims.retain(|node, (at, _)| up.contains(node) && now - *at < LEASE);
        if !up.contains(&node) {
            return HashSet::new();
        }
        if self.claims.is_empty() {
            self.since = Some(now);
        }
        let previous = self.claims.remove(&node).map(|(_, claim)| claim).unwrap_or_default();
        let knows_holders = self.claims.len() + 1 == up.len() || self.since.is_some_and(|since| now - since >= LEASE);
        let may_run = |job: &JobId| {
            let holder =
                self.claims.iter().filter(|(_, (_, other))| other.holds.contains(job)).map(|(node, _)| *node).min();
            if claim.holds.contains(job) {
                return holder.is_none_or(|other| node < other);
            }
            // A job that is new to this node may not have reached the others yet.
            let competes = |other: &NodeId| {
                !previous.wants.contains(job)
                    || self.claims.get(other).is_some_and(|(_, claim)| claim.wants.contains(job))
            };
            let rank = |node: NodeId| hash(*job, &node.0.to_be_bytes());
            knows_holders && holder.is_none() && !up.iter().any(|other| rank(*other) > rank(node) && competes(other))
        };
        let granted: HashSet<_> = claim.wants.iter().copied().filter(may_run).collect();
        claim.holds.extend(&granted);
        self.claims.insert(node, (now, claim));
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Three rounds of claims by the first `up` nodes.
    fn rounds(coordinator: &mut Coordinator, held: &mut [HashSet<JobId>; 3], up: usize) {
        let now = Instant::now();
        for at in (0..up).cycle().take(3 * up) {
            let claim = Claim { wants: (0..90).collect(), holds: held[at].clone() };
            held[at] = coordinator.grant(NODES[at], claim, &NODES[..up], now);
        }
        let mut all: Vec<_> = held[..up].iter().flatten().copied().collect();
        all.sort_unstable();
        assert!(all.into_iter().eq(0..90), "each job has one node");
    }

    #[test]
    fn jobs_spread_and_have_one_node_after_a_partition() {
        let (mut coordinator, mut held) = Default::default();
        rounds(&mut coordinator, &mut held, 3);
        assert!(held.iter().all(|jobs| jobs.len() > 15));
        rounds(&mut coordinator, &mut held, 2);
        rounds(&mut coordinator, &mut held, 3);
    }

    #[test]
    fn a_new_coordinator_moves_nothing() {
        let mut held = [HashSet::new(), HashSet::new(), (0..90).collect()];
        rounds(&mut Coordinator::default(), &mut held, 3);
        assert_eq!(held[2].len(), 90);
    }
}
