//! What the faults have done to the cluster, now and earlier. Invariants ask here what they may demand.

use crate::node::Status;
use crate::system::now;

/// Something that the manual names as a cause of loss, or of stale replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incident {
    /// The node's process ended or did not serve yet.
    Down,
    Paused,
    /// Some link of the node is cut or slow, or was reset.
    BadLink,
    /// An operator moved a leader to the node, or changed its membership.
    LeaderMoved,
    PowerLoss,
    DiskLoss,
}

/// What is in effect at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Condition {
    pub statuses: Vec<Status>,
    /// Directed.
    pub cuts: Vec<(usize, usize)>,
    pub slow_links: Vec<(usize, usize)>,
    pub has_alarm: bool,
}

/// What a client needs in order to make progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Its node is connected to a majority, directly or through others.
    Majority,
    /// All nodes run and are connected.
    AllNodes,
}

#[derive(Default)]
pub struct Health {
    condition: Condition,
    changed_at: u64,
    /// For each node, how many ready nodes it reaches, itself included.
    reach: Vec<usize>,
    /// The node, and from when to when.
    incidents: Vec<(Incident, usize, u64, u64)>,
}

const ONGOING: u64 = u64::MAX;

impl Health {
    pub fn condition(&self) -> &Condition {
        &self.condition
    }

    pub fn set(&mut self, condition: Condition) {
        self.reach = (0..condition.statuses.len()).map(|node| condition.reach(node)).collect();
        for (.., end) in self.incidents.iter_mut().filter(|(.., end)| *end == ONGOING) {
            *end = now();
        }
        for (node, status) in condition.statuses.iter().enumerate() {
            let mut links = condition.cuts.iter().chain(&condition.slow_links);
            let incidents = [
                (Incident::Down, !matches!(status, Status::Ready | Status::Paused)),
                (Incident::Paused, *status == Status::Paused),
                (Incident::BadLink, links.any(|(from, to)| node == *from || node == *to)),
            ];
            let ongoing = incidents.into_iter().filter(|(_, holds)| *holds);
            self.incidents.extend(ongoing.map(|(incident, _)| (incident, node, now(), ONGOING)));
        }
        (self.condition, self.changed_at) = (condition, now());
    }

    /// Records what takes no time.
    pub fn note(&mut self, incident: Incident, node: usize) {
        self.incidents.push((incident, node, now(), now()));
        self.disturb();
    }

    /// Something happened after which the cluster may need a moment.
    pub fn disturb(&mut self) {
        self.changed_at = now();
    }

    /// Since when nothing has changed, if a client of `node` has what it needs.
    pub fn stable_since(&self, node: usize, needs: Needs) -> Option<u64> {
        let nodes = self.reach.len();
        // A member that lost its disk counts for no majority until it is replaced.
        let needs_all = needs == Needs::AllNodes || self.had(&[Incident::DiskLoss], None, 0, ONGOING);
        let is_served = self.reach[node] >= if needs_all { nodes } else { nodes / 2 + 1 };
        (is_served && !self.condition.has_alarm && self.condition.slow_links.is_empty()).then_some(self.changed_at)
    }

    /// Whether one of `incidents` struck `node`, or any node, in the time `from..=to`.
    pub fn had(&self, incidents: &[Incident], node: Option<usize>, from: u64, to: u64) -> bool {
        self.incidents.iter().any(|(incident, struck, begin, end)| {
            incidents.contains(incident) && node.is_none_or(|node| node == *struck) && *begin <= to && *end >= from
        })
    }
}

impl Condition {
    fn reach(&self, node: usize) -> usize {
        let is_ready = |node: &usize| self.statuses[*node] == Status::Ready;
        let is_linked = |a: usize, b: usize| !self.cuts.contains(&(a, b)) && !self.cuts.contains(&(b, a));
        let mut reached: Vec<usize> = [node].into_iter().filter(is_ready).collect();
        let neighbour = |reached: &[usize]| {
            let mut others = (0..self.statuses.len()).filter(is_ready).filter(|other| !reached.contains(other));
            others.find(|other| reached.iter().any(|node| is_linked(*node, *other)))
        };
        while let Some(next) = neighbour(&reached) {
            reached.push(next);
        }
        reached.len()
    }
}
