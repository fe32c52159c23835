//! Where the ledgers' queues have been. Clients cannot know that, so the simulation looks into the nodes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use warren_broker::Broker;
use warren_metastore::records::QueueKind;

use crate::node::{self, HOSTS, Status};
use crate::system::now;
use crate::trace::note;
use crate::world::World;

/// How often the nodes are looked at.
pub const INTERVAL_MS: u64 = 100;
/// A new leader has marked its backlog within this time.
const TAKEOVER_MS: u64 = 1_000;

/// A queue was on this node alone.
struct Stay {
    node: usize,
    first_seen: u64,
    last_seen: u64,
}

#[derive(Default)]
struct Placement {
    stays: Vec<Stay>,
    /// The last term in which its Raft group was seen to have a leader.
    term: Option<u64>,
    /// When it got a new leader as a mirrored queue.
    failovers: Vec<u64>,
}

#[derive(Default)]
pub struct Placements {
    queues: RefCell<BTreeMap<String, Placement>>,
    observed_at: Cell<u64>,
}

impl Placements {
    pub fn watch(&self, queue: &str) {
        self.queues.borrow_mut().entry(queue.to_owned()).or_default();
    }

    pub fn observe(&self, world: &World) {
        let ready = world.nodes.iter().filter(|node| node.borrow().status() == Status::Ready);
        let brokers: Vec<Arc<Broker>> =
            ready.filter_map(|node| node.borrow().broker()).map(|(broker, _)| broker).collect();
        if brokers.is_empty() {
            return;
        }

        let previous = self.observed_at.replace(now());
        for (name, placement) in self.queues.borrow_mut().iter_mut() {
            placement.observe(name, &brokers, previous);
        }
    }

    /// The nodes on which a queue was unreplicated at some time in `from..=to`.
    pub fn homes(&self, queue: &str, from: u64, to: u64) -> Vec<usize> {
        let overlaps =
            |stay: &&Stay| stay.first_seen.saturating_sub(INTERVAL_MS) <= to && stay.last_seen + INTERVAL_MS >= from;
        self.queues.borrow()[queue].stays.iter().filter(overlaps).map(|stay| stay.node).collect()
    }

    pub fn was_replicated(&self, queue: &str) -> bool {
        self.queues.borrow()[queue].term.is_some()
    }

    /// False for a queue that nobody watches.
    pub fn was_unreplicated(&self, queue: &str) -> bool {
        self.queues.borrow().get(queue).is_some_and(|placement| !placement.stays.is_empty())
    }

    pub fn mirror_failed_over(&self, queue: &str, from: u64, to: u64) -> bool {
        self.queues.borrow()[queue].failovers.iter().any(|at| at + TAKEOVER_MS >= from && *at <= to + INTERVAL_MS)
    }
}

impl Placement {
    /// Nodes may disagree, and what any of them believes counts. `previous` is the time of the last look.
    fn observe(&mut self, name: &str, brokers: &[Arc<Broker>], previous: u64) {
        let mut leadership = None;
        let mut is_classic = false;
        for broker in brokers {
            let Some(queue) = broker.metadata().queue("/", name) else { continue };
            is_classic |= queue.kind == QueueKind::Classic;

            let is_unreplicated = queue.members.is_empty() || queue.conversion().handover.is_some();
            if is_unreplicated && let Some(node) = node::number(queue.home) {
                match self.stays.iter_mut().find(|stay| stay.node == node && stay.last_seen >= previous) {
                    Some(stay) => stay.last_seen = now(),
                    None => {
                        note!("{name} is only on {}", HOSTS[node]);
                        self.stays.push(Stay { node, first_seen: now(), last_seen: now() });
                    }
                }
            }

            let status = broker.queues().status(queue.group);
            leadership = leadership.max(status.and_then(|status| Some((status.term, node::number(status.leader?)?))));
        }

        if let Some((term, leader)) = leadership.filter(|(term, _)| self.term != Some(*term)) {
            note!("{name} is led by {} in term {term}", HOSTS[leader]);
            self.term = Some(term);
            self.failovers.extend((is_classic && term > 1).then(now));
        }
    }
}
