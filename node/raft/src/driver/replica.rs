//! What every part of a [group](super::group) works on: the local member's Raft node, its applied state and its role.

use std::sync::Arc;

use raft::{ProgressState, RawNode, StateRole};
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_proto::peer::{RaftMessage, RaftMessageKind, VersionRange};

use super::log::GroupLog;
use super::output::{ChangeError, Outgoing, StopReason};
use super::shared::Shared;
use super::state::applier::Applier;
use super::wire;
use crate::log_store::Member;
use crate::machine::{GroupCx, Role, StateMachine};

pub(crate) struct Replica<M> {
    pub id: GroupId,
    pub me: MemberUid,
    pub raw: RawNode<GroupLog>,
    pub state: Applier<M>,
    /// The role that was last reported to the state machine.
    pub role: Role,
    pub leader: Option<NodeId>,
    /// The term in which it leads, or 0.
    role_term: u64,
    /// Why the group stopped here.
    pub stop: Option<StopReason>,
    /// The group's time minus the node's time, in ms. At least the cluster's offset.
    pub offset_ms: i64,
    /// The member id and node of the last leader that sent a message, and below of the last candidate. Replies need
    /// them if the membership does not list the sender yet.
    contact: Option<(u64, NodeId)>,
    candidate: Option<(u64, NodeId)>,
}

/// What a new role means for the state that lasts for one term as leader. Both may be true at once.
pub(crate) struct RoleChange {
    pub lost_leadership: bool,
    pub won_leadership: bool,
}

impl<M: StateMachine> Replica<M> {
    pub fn new(id: GroupId, me: MemberUid, raw: RawNode<GroupLog>, state: Applier<M>, shared: &Shared) -> Self {
        Replica {
            id,
            me,
            raw,
            state,
            role: Role::Follower,
            leader: None,
            role_term: 0,
            stop: None,
            offset_ms: shared.cluster_offset_ms,
            contact: None,
            candidate: None,
        }
    }

    /// Takes the role and the leader from Raft. Returns `None` if they are as before.
    pub fn refresh_role(&mut self) -> Option<RoleChange> {
        let raft = &self.raw.raft;
        let term = raft.term;
        let role = match raft.state {
            StateRole::Leader if self.state.applied_term == term => Role::Leader,
            StateRole::Leader => Role::Elected,
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => Role::Follower,
        };
        let leader_uid = raft.leader_id;
        let leader = if leader_uid == raft::INVALID_ID { None } else { self.node_of(leader_uid) };
        let led_term = if role == Role::Follower { 0 } else { term };
        if (role, leader, led_term) == (self.role, self.leader, self.role_term) {
            return None;
        }

        let led_before = self.role != Role::Follower;
        let new_term = led_term != self.role_term;
        self.role = role;
        self.leader = leader;
        self.role_term = led_term;
        Some(RoleChange { lost_leadership: led_before && new_term, won_leadership: role != Role::Follower && new_term })
    }

    pub fn is_faulted(&self) -> bool {
        matches!(self.stop, Some(StopReason::Faulted(_)))
    }

    pub fn is_raft_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub fn is_candidate(&self) -> bool {
        matches!(self.raw.raft.state, StateRole::Candidate | StateRole::PreCandidate)
    }

    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Tells Raft how far the log is applied. It accepts no index that is not durable here.
    pub fn report_applied(&mut self) {
        let log = &self.raw.raft.raft_log;
        let applied = self.state.applied.min(log.persisted);
        if applied > log.applied {
            let last_index = self.last_index();
            self.raw.advance_apply_to(applied);

            // Raft has appended the entry that leaves a joint configuration, and would send it only after the next
            // heartbeat. Until then the group needs a majority of its old voters too.
            if self.last_index() > last_index {
                self.raw.raft.bcast_append();
            }
        }
    }

    pub fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot_meta().map_or(0, |m: &Arc<_>| m.index)
    }

    /// Whether this member leads, and a follower on a node that is up lacks the entry at `index`.
    pub fn has_follower_below(&self, index: u64, shared: &Shared) -> bool {
        let is_up = |uid: u64| self.node_of(uid).is_some_and(|node| !shared.down.contains(&node));
        self.is_raft_leader()
            && self.raw.raft.prs().iter().any(|(uid, follower)| follower.matched < index && is_up(*uid))
    }

    pub fn has_quorum_up(&self, shared: &Shared) -> bool {
        let voters = self.state.membership.voters().count();
        let up = self.state.membership.voters().filter(|m| m.uid == self.me || !shared.down.contains(&m.node)).count();
        up > voters / 2
    }

    /// The group's time in ms, which is cluster time or later. The log's time stamps never go back. If an earlier
    /// leader's clock was ahead, time continues from its last stamp, so that timers need not wait for the other clocks
    /// to catch up.
    pub fn now_ms(&self, shared: &Shared) -> u64 {
        shared.now_ms.saturating_add_signed(self.offset_ms)
    }

    /// Moves the group's time forward to that of its log, which a leader with a faster clock may have stamped.
    pub fn follow_time(&mut self, shared: &Shared) {
        let behind_ms = self.state.last_ts.saturating_sub(self.now_ms(shared));
        self.offset_ms = self.offset_ms.saturating_add_unsigned(behind_ms);
    }

    pub fn cx<'a>(&self, shared: &'a Shared) -> GroupCx<'a> {
        GroupCx {
            group: self.id,
            role: self.role,
            // Give a leader the term in which it was elected. A deposed leader may apply entries before its role is
            // updated, and must not act under its successor's term.
            term: if self.role == Role::Follower { self.raw.raft.term } else { self.role_term },
            leader: self.leader,
            now_ms: self.now_ms(shared),
            offset_ms: self.offset_ms,
            entries: &*shared.cache,
        }
    }

    /// The node of a member, or of the leader or candidate that wrote to us.
    pub fn node_of(&self, uid: u64) -> Option<NodeId> {
        match self.state.membership.member(MemberUid(uid)) {
            Some(member) => Some(member.node),
            None => [self.contact, self.candidate].into_iter().flatten().find(|(u, _)| *u == uid).map(|(_, node)| node),
        }
    }

    pub fn members_on(&self, node: NodeId) -> Vec<MemberUid> {
        self.state.membership.members.iter().filter(|m| m.node == node).map(|m| m.uid).collect()
    }

    /// Remembers a leader's node, since the membership may not list it yet.
    pub fn heard_from_leader(&mut self, uid: u64, node: NodeId) {
        self.contact = Some((uid, node));
    }

    /// A candidate's request came from this node.
    pub fn heard_from_candidate(&mut self, uid: u64, node: NodeId) {
        self.candidate = Some((uid, node));
    }

    /// Prepares a message to a member for its lane. Returns `None` if that member's node is unknown.
    pub fn address(&self, to: u64, mut message: RaftMessage) -> Option<Outgoing> {
        let node = self.node_of(to)?;
        let kind = message.kind();
        match kind {
            RaftMessageKind::RaftVote
            | RaftMessageKind::RaftPreVote
            | RaftMessageKind::RaftVoteResponse
            | RaftMessageKind::RaftPreVoteResponse
            | RaftMessageKind::RaftAppendResponse
            | RaftMessageKind::RaftHeartbeatResponse => {
                let supported = self.state.supported();
                message.supported =
                    Some(VersionRange { min: supported.start().0.into(), max: supported.end().0.into() });
            }
            _ => {}
        }
        Some(Outgoing { to: node, lane: wire::lane(kind), message })
    }

    /// A node replies again.
    pub fn peer_reachable(&mut self, node: NodeId) {
        for uid in self.members_on(node) {
            self.raw.mut_store().reset_backoff(uid.0);
        }
        self.raw.ping();
    }

    /// Lets as many appends be in flight to each follower as the distance calls for. Their bytes are bounded by the
    /// publishers' windows, and for a follower that catches up by its [quota](super::ReadQuota).
    pub fn resize_windows(&mut self, shared: &Shared) {
        if self.is_raft_leader() {
            for (_, progress) in self.raw.raft.mut_prs().iter_mut() {
                progress.ins.set_cap(shared.window_scale * shared.config.max_inflight_messages);
            }
        }
    }

    /// Hands leadership to the voter on `node`.
    pub fn transfer_leader(&mut self, node: NodeId) -> Result<(), ChangeError> {
        if self.stop.is_some() {
            return Err(ChangeError::NoSuchGroup);
        }
        if self.raw.raft.state != StateRole::Leader {
            return Err(ChangeError::NotLeader(self.leader));
        }
        let uid = self.voter_on(node).ok_or(ChangeError::NoSuchMember)?;
        if uid != self.me {
            self.raw.transfer_leader(uid.0);
        }
        Ok(())
    }

    /// Hands leadership to its [successor](Self::successor).
    pub fn step_down(&mut self, shared: &Shared) -> Result<(), ChangeError> {
        if !self.is_raft_leader() {
            return Err(ChangeError::NotLeader(self.leader));
        }
        let successor = self.successor(shared).ok_or(ChangeError::NoSuchMember)?;
        self.raw.transfer_leader(successor.uid.0);
        Ok(())
    }

    /// The other voter that has most of this leader's log. Those with a slow disk come last.
    pub fn successor(&self, shared: &Shared) -> Option<Member> {
        let others = self.state.membership.voters().filter(|m| m.uid != self.me);
        others
            .filter_map(|m| Some((self.raw.raft.prs().get(m.uid.0)?, m)))
            .filter(|(p, _)| p.recent_active && p.state == ProgressState::Replicate)
            .max_by_key(|(p, m)| (!shared.slow_peers.contains(&m.node), p.matched, m.uid))
            .map(|(_, m)| *m)
    }

    fn voter_on(&self, node: NodeId) -> Option<MemberUid> {
        self.state.membership.voters().find(|m| m.node == node).map(|m| m.uid)
    }
}
