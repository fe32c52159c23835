//! Which node a stream sends to, and whose events it trusts when the queue's leader changes.
//!
//! A leader that was paused or cut off goes on for a moment as if it led, and its events arrive after its successor's.
//! What it reports of committed entries stays true. What it says of the present, such as who leads or whether the queue
//! is full, does not.

use warren_proto::ids::NodeId;
use warren_raft::defect::Defect;

use super::{ClusterView, Event, Events, OrderedStream};
use crate::queue_rpc::protocol::{EnqueueOutcome, NO_TERM, QueueEvent, QueueReply, ToSession};

/// Where a stream sends its requests.
#[derive(Debug, Default)]
pub(super) struct Leader {
    /// The presumed leader. All requests in flight went to this node.
    pub node: Option<NodeId>,
    /// The Raft term of the latest event from a leader that carried a term.
    term: u64,
    /// Rotates over the members while nobody knows the leader.
    next_member: usize,
}

/// What a stream knows of a queue's leader when an event arrives.
#[derive(Debug, Clone, Copy)]
struct KnownLeader {
    /// The reachable node that it sends its requests to.
    leader: NodeId,
    term: u64,
    /// Whether this node's member of the queue follows that leader too.
    corroborated: bool,
}

impl KnownLeader {
    /// Whether an event, sent by a node other than the known leader, comes from an earlier leader.
    fn supersedes(self, term: u64, event: &QueueEvent) -> bool {
        if term != NO_TERM && self.term != NO_TERM && term != self.term {
            return term < self.term;
        }
        // If the terms are equal or unknown, trust the known leader if this node's member follows it too.
        // `LeaderChanged` is still accepted, because the local member may be the last to hear of an election.
        self.corroborated && !matches!(event, QueueEvent::LeaderChanged)
    }
}

/// Whether only a leader sends this event. Followers deliver and refuse too, and a stream consumer's own task reports
/// its activity.
fn claims_leadership(event: &QueueEvent) -> bool {
    match event {
        QueueEvent::Deliver { again, .. } => *again,
        QueueEvent::Enqueued { .. }
        | QueueEvent::Replied { .. }
        | QueueEvent::LeaderChanged
        | QueueEvent::Status { .. }
        | QueueEvent::Released { .. } => true,
        QueueEvent::NotLeader { .. }
        | QueueEvent::NoRoom { .. }
        | QueueEvent::ActivityChanged { .. }
        | QueueEvent::Ping
        | QueueEvent::Eol
        | QueueEvent::Stats { .. } => false,
    }
}

/// Whether an event stays valid after a change of leader. Everything else is asked of the next leader again.
fn outlasts_term(event: &QueueEvent) -> bool {
    match event {
        QueueEvent::Deliver { again, .. } => !again,
        QueueEvent::Enqueued { outcome, .. } => *outcome == EnqueueOutcome::Enqueued,
        QueueEvent::Replied { reply, .. } => matches!(reply, QueueReply::Got { .. }),
        QueueEvent::Released { .. } | QueueEvent::ActivityChanged { .. } | QueueEvent::Ping | QueueEvent::Eol => true,
        QueueEvent::LeaderChanged
        | QueueEvent::Status { .. }
        | QueueEvent::NotLeader { .. }
        | QueueEvent::NoRoom { .. }
        | QueueEvent::Stats { .. } => false,
    }
}

/// Handles an event from another node than the known leader. Returns `None` if it is outdated, and otherwise the event
/// with the node that the stream should treat as leader.
fn discount_stale(known: KnownLeader, to: ToSession) -> Option<ToSession> {
    if known.supersedes(to.term, &to.event) {
        return outlasts_term(&to.event).then_some(ToSession { leader: known.leader, term: known.term, ..to });
    }
    // Keep the known leader for an ordinary delivery. It may come from a follower, which can name an outdated leader
    // even if its term is current.
    let may_be_from_follower = matches!(to.event, QueueEvent::Deliver { again: false, .. });
    Some(if may_be_from_follower { ToSession { leader: known.leader, ..to } } else { to })
}

impl OrderedStream {
    /// The leader that the stream last heard of. For an unreplicated queue, the default is the queue's only node.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.node.or_else(|| self.target.location().sole_node())
    }

    /// Takes a node that has replied or delivered outside the stream as the leader, unless one is known.
    pub fn heard_from(&mut self, node: NodeId) {
        self.leader.node.get_or_insert(node);
    }

    /// A reachable node that leads, or else may know who does.
    pub fn guess_leader(&mut self, cluster: &dyn ClusterView) -> Option<NodeId> {
        let is_up = |node: &NodeId| cluster.is_up(*node);
        let known = self.leader.node.filter(is_up);
        known.or_else(|| cluster.find_leader(&self.target, &mut self.leader.next_member).filter(is_up))
    }

    /// Whether the stream's first request should wait, because its queue lacks a majority, or is led from this node while
    /// most members are suspected. The queue might otherwise have publishes that it cannot commit yet. A closed session
    /// would then have to stay in memory until the commit, instead of handing its publishes over to a backlog.
    pub(super) fn awaits_majority(&self, leader: NodeId, cluster: &dyn ClusterView) -> bool {
        self.last_request == 0
            && self.target.location().is_group()
            && ((leader == self.session.node && cluster.is_paused(&self.target))
                || cluster.lacks_majority(&self.target))
    }

    /// Sends to `node` from now on. If the leader has changed, all operations without a reply are sent again.
    pub fn follow(&mut self, node: NodeId, events: &mut Events) {
        let previous = self.leader();
        self.leader.node = Some(node);
        let is_first = previous.is_none() && self.last_request == 0;
        if previous == Some(node) || is_first {
            return;
        }

        tracing::debug!(group = %self.target.group, leader = %node, "session follows another leader");
        self.rewind(events);
        if !Defect::FormerLeader.is_injected() {
            events.push(Event::Resync(node));
        }
    }

    /// Resends all pending operations to `node` and has consumers ask for missed deliveries, even if `node` was already
    /// the leader. This is needed when the node has a new term or was unreachable.
    pub(super) fn reconnect(&mut self, node: NodeId, events: &mut Events) {
        self.leader.node = Some(node);
        self.rewind(events);
        events.push(Event::Resync(node));
    }

    /// Drops the outdated events of a former leader, and follows a new leader from its first event on.
    pub(super) fn check_term(
        &mut self,
        mut to: ToSession,
        cluster: &dyn ClusterView,
        events: &mut Events,
    ) -> Option<ToSession> {
        // Compare terms only while the known leader is reachable. Otherwise accept any node's event, because terms
        // start lower after a queue's last member was forced to become leader.
        if let Some(leader) = self.leader().filter(|leader| *leader != to.leader && cluster.is_up(*leader))
            && !Defect::FormerLeader.is_injected()
        {
            let corroborated = cluster.known_leader(&self.target) == Some(leader);
            to = discount_stale(KnownLeader { leader, term: self.leader.term, corroborated }, to)?;
        }

        // Any event that only a leader sends counts as its announcement. `LeaderChanged` may have been lost, or the new
        // leader may not know this session yet.
        if claims_leadership(&to.event) {
            self.follow(to.leader, events);
            if to.term != NO_TERM {
                self.leader.term = to.term;
            }
        }
        Some(to)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use warren_proto::ids::{GroupId, Reference, SessionRef};

    use super::*;

    const LEADER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const KNOWN: KnownLeader = KnownLeader { leader: LEADER, term: 5, corroborated: false };

    /// Whom the session takes for the leader of an event from `OTHER`; `None` if it is dropped.
    fn leader_after(known: KnownLeader, term: u64, event: QueueEvent) -> Option<NodeId> {
        let to = ToSession { session: SessionRef::default(), group: GroupId(7), leader: OTHER, term, event };
        discount_stale(known, to).map(|to| to.leader)
    }

    fn deliver(again: bool) -> QueueEvent {
        QueueEvent::Deliver { tag: Bytes::new(), key: Reference(1), messages: Vec::new(), again }
    }

    fn enqueued(outcome: EnqueueOutcome) -> QueueEvent {
        QueueEvent::Enqueued { first_seq: 1, last_seq: 1, outcome }
    }

    fn about_the_present() -> [QueueEvent; 6] {
        [
            QueueEvent::LeaderChanged,
            QueueEvent::Status { reject: true },
            QueueEvent::NotLeader { leader: Some(NodeId(3)), correlations: Vec::new(), first_seq: None, busy: false },
            QueueEvent::Replied { correlation: 1, reply: QueueReply::Registered { reject: true } },
            enqueued(EnqueueOutcome::UnknownEnqueuer),
            deliver(true),
        ]
    }

    #[test]
    fn only_a_later_term_speaks_for_the_present() {
        assert_eq!(about_the_present().map(|event| leader_after(KNOWN, 4, event)), [None; 6]);
        let lagging_member = KnownLeader { corroborated: true, ..KNOWN };
        assert_eq!(about_the_present().map(|event| leader_after(lagging_member, 6, event)), [Some(OTHER); 6]);
    }

    #[test]
    fn what_a_former_leader_committed_counts_without_making_it_the_leader() {
        for event in [deliver(false), enqueued(EnqueueOutcome::Enqueued)] {
            assert_eq!(leader_after(KNOWN, 4, event), Some(LEADER));
        }
    }

    #[test]
    fn a_followers_delivery_does_not_say_who_leads() {
        assert_eq!(leader_after(KNOWN, 6, deliver(false)), Some(LEADER));
    }

    #[test]
    fn the_local_member_decides_for_a_node_that_sends_no_terms() {
        let known = KnownLeader { corroborated: true, ..KNOWN };
        let full = || QueueEvent::Status { reject: true };
        assert_eq!(leader_after(known, NO_TERM, full()), None);
        assert_eq!(leader_after(known, NO_TERM, enqueued(EnqueueOutcome::Enqueued)), Some(LEADER));
        assert_eq!(leader_after(known, NO_TERM, QueueEvent::LeaderChanged), Some(OTHER));
        assert_eq!(leader_after(KNOWN, NO_TERM, full()), Some(OTHER));
    }
}
