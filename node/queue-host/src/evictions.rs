//! Tracks the nodes that are gone, and which of their clients have lost deliveries, consumers or exclusive queues.
//!
//! A node that is cut off sees all other nodes as gone, so its own view does not justify releasing what their clients
//! own. A peer is *evicted* once this node finds it gone while this node can reach a majority. If the peer was only
//! paused or cut off, it is told on its return which of its clients have lost something, and it closes those clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_env::time::Instant;
use warren_metastore::records::SessionOwner;
use warren_proto::ids::{GroupId, NodeId, SessionRef};

/// How long evictions are postponed after a peer returns. After a partition, peers reconnect one by one, and the first
/// may restore the majority before the others are back.
const RECONNECT_TIME: Duration = Duration::from_secs(3);
/// How long clients wait for the eviction of a node that is gone, which may take an election. The wait needs a limit
/// because no node is evicted without a majority.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);

/// What the clients of one node may have lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses {
    /// Sessions whose deliveries were requeued, or whose consumers were replaced or removed.
    pub sessions: BTreeSet<SessionRef>,
    /// Exclusive queues, which the eviction deletes.
    pub exclusive: BTreeMap<GroupId, SessionOwner>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The node is not gone, but a `consumer-disconnected-timeout` has passed. If it returns now, no client is closed.
    #[default]
    Suspected,
    GoneSince(Instant),
    Evicted {
        gone_since: Instant,
    },
    /// The node is back, and has not been told of its clients' losses yet.
    Returned,
}

#[derive(Default)]
struct Absence {
    stage: Stage,
    losses: Losses,
}

/// The absent nodes, as this one sees them.
#[derive(Default)]
pub struct Evictions {
    nodes: Mutex<BTreeMap<NodeId, Absence>>,
    last_return: Mutex<Option<Instant>>,
    /// Notified when a node is gone, has returned, or has a new loss recorded.
    pub changed: Notify,
}

impl Evictions {
    /// A peer is gone. Repeatable.
    pub fn peer_gone(&self, node: NodeId, now: Instant) {
        let mut nodes = self.nodes.lock();
        let absence = nodes.entry(node).or_default();
        if matches!(absence.stage, Stage::Suspected | Stage::Returned) {
            absence.stage = Stage::GoneSince(now);
            self.changed.notify_one();
        }
    }

    /// A peer is reachable.
    pub fn peer_up(&self, node: NodeId, now: Instant) {
        *self.last_return.lock() = Some(now);
        let mut nodes = self.nodes.lock();
        if let Some(absence) = nodes.remove(&node).filter(|absence| absence.stage != Stage::Suspected) {
            nodes.insert(node, Absence { stage: Stage::Returned, ..absence });
            self.changed.notify_one();
        }
    }

    /// A queue has taken something from a session of an absent node.
    pub(crate) fn note_loss(&self, session: SessionRef) {
        self.nodes.lock().entry(session.node).or_default().losses.sessions.insert(session);
        self.changed.notify_one();
    }

    /// Records more losses to report to a node that was gone, even if it is already back.
    pub fn add_losses(&self, node: NodeId, mut losses: Losses) {
        let mut nodes = self.nodes.lock();
        let absence = nodes.entry(node).or_default();
        if absence.stage == Stage::Suspected {
            absence.stage = Stage::Returned;
        }
        absence.losses.sessions.append(&mut losses.sessions);
        absence.losses.exclusive.append(&mut losses.exclusive);
    }

    /// The losses that have yet to be reported, for each node that is or was gone.
    pub fn untold(&self) -> BTreeMap<NodeId, Losses> {
        let nodes = self.nodes.lock();
        let is_owed = |absence: &Absence| absence.stage != Stage::Suspected && absence.losses != Losses::default();
        nodes
            .iter()
            .filter(|(_, absence)| is_owed(absence))
            .map(|(node, absence)| (*node, absence.losses.clone()))
            .collect()
    }

    /// Whether a node is gone and not evicted yet.
    pub fn has_candidates(&self) -> bool {
        self.nodes.lock().values().any(|absence| matches!(absence.stage, Stage::GoneSince(_)))
    }

    /// Evicts and returns the nodes that were already gone at `asked_at`. Call it once a majority has replied to a
    /// request sent at that time.
    pub fn evict(&self, asked_at: Instant, now: Instant) -> Vec<NodeId> {
        let recent_return = self.last_return.lock().filter(|at| now.saturating_duration_since(*at) < RECONNECT_TIME);
        let mut evicted = Vec::new();
        for (node, absence) in self.nodes.lock().iter_mut() {
            if let Stage::GoneSince(since) = absence.stage
                && since <= asked_at
                && recent_return.is_none_or(|at| at < since)
            {
                absence.stage = Stage::Evicted { gone_since: since };
                evicted.push(*node);
            }
        }
        evicted
    }

    /// The nodes that are evicted.
    pub(crate) fn evicted(&self) -> Vec<NodeId> {
        let nodes = self.nodes.lock();
        nodes
            .iter()
            .filter(|(_, absence)| matches!(absence.stage, Stage::Evicted { .. }))
            .map(|(node, _)| *node)
            .collect()
    }

    pub(crate) fn is_evicted(&self, node: NodeId) -> bool {
        self.nodes.lock().get(&node).is_some_and(|absence| matches!(absence.stage, Stage::Evicted { .. }))
    }

    /// Whether a node has been gone for so long that nobody should wait for the results of its eviction.
    pub(crate) fn is_overdue(&self, node: NodeId, now: Instant) -> bool {
        match self.nodes.lock().get(&node).map(|absence| absence.stage) {
            Some(Stage::GoneSince(since) | Stage::Evicted { gone_since: since }) => now >= since + EVICTION_TIMEOUT,
            // This node has not handled the failure detector's event yet, so the wait has only just begun.
            Some(Stage::Suspected | Stage::Returned) | None => false,
        }
    }

    /// The exclusive queues that the evicted nodes had at their eviction. Queues declared later are left out: their
    /// owner's node must be back, even if this node has not noticed yet.
    pub fn exclusive_queues(&self) -> Vec<GroupId> {
        let nodes = self.nodes.lock();
        let evicted = nodes.values().filter(|absence| matches!(absence.stage, Stage::Evicted { .. }));
        evicted.flat_map(|absence| absence.losses.exclusive.keys().copied()).collect()
    }

    /// Removes the nodes that are back, and returns them with the losses to report to each.
    pub fn take_returned(&self) -> Vec<(NodeId, Losses)> {
        let mut nodes = self.nodes.lock();
        let returned = nodes.extract_if(.., |_, absence| absence.stage == Stage::Returned);
        returned.map(|(node, absence)| (node, absence.losses)).collect()
    }

    /// A node has left the cluster, and will not be told anything.
    pub fn forget(&self, node: NodeId) {
        self.nodes.lock().remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionRef = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };

    #[test]
    fn a_node_that_was_cut_off_itself_gives_the_others_time_to_reconnect() {
        let evictions = Evictions::default();
        let cut = Instant::now();
        let healed = cut + Duration::from_secs(100);
        (1..=3).for_each(|node| evictions.peer_gone(NodeId(node), cut));

        evictions.peer_up(NodeId(1), healed);
        assert!(evictions.evict(healed, healed).is_empty());
        evictions.peer_up(NodeId(2), healed);
        assert_eq!(evictions.evict(healed, healed + RECONNECT_TIME), [NodeId(3)]);
    }

    #[test]
    fn only_a_node_that_was_gone_is_told_of_its_losses() {
        let evictions = Evictions::default();
        evictions.note_loss(SESSION);
        evictions.peer_up(SESSION.node, Instant::now());
        assert!(evictions.take_returned().is_empty());

        evictions.note_loss(SESSION);
        evictions.peer_gone(SESSION.node, Instant::now());
        assert!(evictions.take_returned().is_empty());
        evictions.peer_up(SESSION.node, Instant::now());
        assert!(evictions.take_returned()[0].1.sessions.contains(&SESSION));
    }
}
