//! What the faults have done to the cluster, now and earlier. Invariants ask here what they may demand.

use crate::node::Status;
use crate::system::now;
use crate::world::PROGRESS_BOUND_MS;

/// A time that no run reaches.
pub const NEVER: u64 = u64::MAX;
/// For this long after a node is back or a link is repaired, peers may still not hear it.
pub const RECONNECT_MS: u64 = 3_000;
/// An operation has passed all nodes of a sound cluster within this time.
const OPERATION_MS: u64 = 1_000;
/// A running node reads a client's socket, and writes to each peer, within this time.
const CONTACT_MS: u64 = 500;
/// A drained node leaves an election to the others for this long, although it may be the only one that can win.
const ABSTENTION_MS: u64 = 4_000;

/// Something that the guarantees name as a cause, or that holds the cluster up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incident {
    /// The node's process ended or did not serve yet.
    Down,
    Paused,
    /// Some link of the node is cut or slow, or was reset.
    BadLink,
    /// An operator moved a leader to the node, or changed its membership.
    LeaderMoved,
    /// Some node has an alarm, or a slow or full disk.
    Strain,
    ClientsReset,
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
    pub is_strained: bool,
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
    /// The nodes that an operator has drained, or has tried to.
    pub drained: std::collections::BTreeSet<usize>,
    /// For each node, how many ready nodes it reaches, itself included.
    reach: Vec<usize>,
    /// The node, and from when to when. Ordered by their beginnings.
    incidents: Vec<(Incident, usize, u64, u64)>,
}

impl Health {
    pub fn condition(&self) -> &Condition {
        &self.condition
    }

    pub fn set(&mut self, condition: Condition) {
        self.reach = (0..condition.statuses.len()).map(|node| condition.reach(node)).collect();
        for (.., end) in self.incidents.iter_mut().filter(|(.., end)| *end == NEVER) {
            *end = now();
        }
        for (node, status) in condition.statuses.iter().enumerate() {
            let mut links = condition.cuts.iter().chain(&condition.slow_links);
            let incidents = [
                (Incident::Down, !matches!(status, Status::Ready | Status::Paused)),
                (Incident::Paused, *status == Status::Paused),
                (Incident::Strain, condition.is_strained),
                (Incident::BadLink, links.any(|(from, to)| node == *from || node == *to)),
            ];
            let ongoing = incidents.into_iter().filter(|(_, holds)| *holds);
            self.incidents.extend(ongoing.map(|(incident, _)| (incident, node, now(), NEVER)));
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
        let needs_all = needs == Needs::AllNodes || self.had(&[Incident::DiskLoss], None, 0, NEVER);
        let is_served = self.reach[node] >= if needs_all { nodes } else { nodes / 2 + 1 };
        let since = self.changed_at + if self.drained.is_empty() { 0 } else { ABSTENTION_MS };
        (is_served && !self.condition.is_strained && self.condition.slow_links.is_empty()).then_some(since)
    }

    /// The first boot is no restart.
    pub fn forget_boot(&mut self) {
        self.incidents.clear();
    }

    /// By when an operation that began at `began` has surely taken effect everywhere.
    pub fn completed_by(&self, began: u64) -> u64 {
        self.outlast(began.saturating_add(OPERATION_MS), PROGRESS_BOUND_MS + OPERATION_MS, |_, _| true)
    }

    /// By when `node` has surely read what a client wrote at `written_at`.
    pub fn read_by(&self, node: usize, written_at: u64) -> u64 {
        self.outlast(written_at + CONTACT_MS, RECONNECT_MS, |incident, struck| {
            struck == node && matches!(incident, Incident::Down | Incident::Paused | Incident::Strain)
        })
    }

    /// The first time from `at` on that is neither in an incident that `matters`, nor in the `aftermath_ms` of one.
    fn outlast(&self, mut at: u64, aftermath_ms: u64, matters: impl Fn(Incident, usize) -> bool) -> u64 {
        for &(incident, node, begin, end) in &self.incidents {
            if begin <= at && matters(incident, node) {
                at = at.max(end.saturating_add(aftermath_ms));
            }
        }
        at
    }

    /// Whether the cluster had any incident, or was recovering from one, in the time `from..=to`.
    pub fn was_disturbed(&self, from: u64, to: u64) -> bool {
        self.incidents.iter().any(|(.., begin, end)| *begin <= to && end.saturating_add(PROGRESS_BOUND_MS) >= from)
    }

    /// Whether a peer may have taken `node` for gone in the time `from..=to`: its process had ended, or it had been
    /// silent for `timeout_ms`, and it had not been heard since.
    pub fn was_gone(&self, node: usize, timeout_ms: u64, from: u64, to: u64) -> bool {
        let silences = |incident: Incident, struck: usize| {
            struck == node && matches!(incident, Incident::Down | Incident::Paused | Incident::BadLink)
        };
        let mut absences =
            self.incidents.iter().filter(|(incident, struck, begin, _)| silences(*incident, *struck) && *begin <= to);

        absences.any(|&(incident, _, begin, _)| {
            let gone_at =
                if incident == Incident::Down { begin } else { begin.saturating_add(timeout_ms - CONTACT_MS) };
            // A peer that is paused hears of the return only when it resumes.
            let keeps_gone =
                |incident: Incident, struck: usize| silences(incident, struck) || incident == Incident::Paused;
            gone_at <= self.outlast(begin, RECONNECT_MS, silences).min(to)
                && self.outlast(begin, RECONNECT_MS, keeps_gone) >= from
        })
    }

    /// Like [`was_gone`](Self::was_gone) for a node that was heard at `from`, so that no earlier silence counts.
    pub fn became_gone(&self, node: usize, timeout_ms: u64, from: u64, to: u64) -> bool {
        let earliest = from + timeout_ms - CONTACT_MS;
        self.had(&[Incident::Down], Some(node), from, to)
            || earliest <= to
                && self.had(&[Incident::Paused, Incident::BadLink], Some(node), from, to)
                && self.was_gone(node, timeout_ms, earliest, to)
    }

    /// Whether one of `incidents` struck `node`, or any node, in the time `from..=to`.
    pub fn had(&self, incidents: &[Incident], node: Option<usize>, from: u64, to: u64) -> bool {
        self.incidents.iter().any(|(incident, struck, begin, end)| {
            incidents.contains(incident) && node.is_none_or(|node| node == *struck) && *begin <= to && *end >= from
        })
    }
}

impl Condition {
    /// Whether no fault is in effect.
    pub fn is_sound(&self) -> bool {
        let all_serve = self.statuses.iter().all(|status| *status == Status::Ready);
        all_serve && self.cuts.is_empty() && self.slow_links.is_empty() && !self.is_strained
    }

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
