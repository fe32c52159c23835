//! Hibernation: a group without work sleeps, and needs neither ticks nor heartbeats.
//!
//! A leader whose followers have its whole log asks them to sleep, and sleeps once all reachable ones have agreed. A
//! member wakes for a message with news, an append, or a change in the status of a node that concerns it. A follower
//! that wakes by itself tells its leader, or it would wait for heartbeats in vain.
//!
//! Safety does not depend on any of this. Sleeping only stops the election timer, and leaves it to the node's failure
//! detector to notice a dead leader.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use raft::StateRole;
use warren_proto::ids::{MemberUid, NodeId};
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::Driver;
use super::fault::Fault;
use super::group::Group;
use super::replica::Replica;
use super::shared::Shared;
use crate::log_store::MemberRole;
use crate::machine::{Role, StateMachine};

/// A member's hibernation state, with its open request to sleep if it leads.
#[derive(Default)]
pub(crate) struct Sleep {
    pub asleep: bool,
    /// Whether the driver ticks it.
    pub listed: bool,
    /// When the driver looks at its machine's timer, while it sleeps.
    pub timer_ms: Option<u64>,
    /// The tick of its last activity.
    active_at: u64,
    asked: Option<HibernateRequest>,
}

/// A leader's request to sleep, and the members that have agreed.
struct HibernateRequest {
    commit: u64,
    at: u64,
    agreed: Vec<MemberUid>,
}

/// Ticks after which the members that did not agree are asked again.
const ASK_AGAIN_TICKS: u64 = 10;

impl<M: StateMachine> Group<M> {
    /// Wakes the member. A leader then wakes its followers with a heartbeat.
    pub fn wake(&mut self, shared: &Shared) {
        self.sleep.active_at = shared.tick;
        self.sleep.asked = None;
        if !std::mem::replace(&mut self.sleep.asleep, false) {
            return;
        }

        self.replica.raw.mut_store().set_tick(shared.tick);
        // The time asleep does not count towards the election timeout.
        self.replica.raw.raft.election_elapsed = 0;
        self.election.reseed_timeout(&mut self.replica, shared);
        if self.replica.is_raft_leader() {
            self.replica.raw.ping();
        }
    }

    /// Wakes a sleeping member for any message but an idle heartbeat.
    pub fn wake_for(&mut self, message: &RaftMessage, shared: &mut Shared) {
        if !self.sleep.asleep || self.is_idle_heartbeat(message) {
            return;
        }
        self.wake(shared);
        wake_leader(&self.replica, message.from_uid, shared);
    }

    /// A leader's heartbeat to a member that has everything, or the reply to one.
    fn is_idle_heartbeat(&self, message: &RaftMessage) -> bool {
        let raft = &self.replica.raw.raft;
        message.term == raft.term
            && match message.kind() {
                RaftMessageKind::RaftHeartbeat => {
                    raft.leader_id == message.from_uid && message.commit <= raft.raft_log.committed
                }
                RaftMessageKind::RaftHeartbeatResponse => self.replica.is_raft_leader() && !message.reject,
                _ => false,
            }
    }

    /// Handles a request to sleep, the response to one, or a request to wake.
    pub fn on_sleep_message(&mut self, message: &RaftMessage, shared: &mut Shared) {
        match message.kind() {
            RaftMessageKind::RaftHibernate => self.on_hibernate_request(message, shared),
            RaftMessageKind::RaftHibernateResponse => self.on_hibernate_response(message, shared),
            RaftMessageKind::RaftWake if self.sleep.asleep => {
                self.wake(shared);
                wake_leader(&self.replica, message.from_uid, shared);
            }
            RaftMessageKind::RaftWake if self.replica.is_raft_leader() => self.replica.raw.ping(),
            _ => {}
        }
    }

    fn on_hibernate_request(&mut self, message: &RaftMessage, shared: &mut Shared) {
        let raft = &self.replica.raw.raft;
        let of_leader = raft.state == StateRole::Follower
            && message.term == raft.term
            && message.from_uid == raft.leader_id
            && self.replica.node_of(message.from_uid).is_some_and(|node| !shared.down.contains(&node));
        // A follower refuses by not replying, and the leader asks again later.
        if of_leader && self.has_nothing_to_do() && message.commit == self.replica.last_index() {
            self.fall_asleep();
            send_plain(&self.replica, message.from_uid, RaftMessageKind::RaftHibernateResponse, shared);
        }
    }

    fn on_hibernate_response(&mut self, message: &RaftMessage, shared: &mut Shared) {
        if message.term != self.replica.raw.raft.term {
            return;
        }
        if let Some(request) = self.sleep.asked.as_mut().filter(|q| q.commit == message.commit) {
            let uid = MemberUid(message.from_uid);
            if !request.agreed.contains(&uid) {
                request.agreed.push(uid);
            }
            self.sleep_if_agreed(shared);
        }
    }

    /// Everything that the log holds is durable, committed and applied here, and nobody waits for anything.
    fn has_nothing_to_do(&self) -> bool {
        let log = &self.replica.raw.raft.raft_log;
        let last = log.last_index();
        self.replica.stop.is_none()
            && self.verified.lost_writes().is_none()
            && !self.alone
            && (log.committed, log.persisted, self.replica.state.applied) == (last, last, last)
            && self.proposals.queued() == 0
            && self.reads.is_idle()
            && self.changes.is_empty()
            && self.sender.is_idle()
            && !self.followers.retains_log()
            && self.receiver.is_idle()
            && !self.snapshots.is_writing()
            && !self.writes.waits_for_disk()
            && !self.replica.raw.raft.has_pending_conf()
            && !self.replica.state.membership.is_joint()
            && !self.replica.raw.has_ready()
    }

    /// Puts a group that has nothing to do to sleep.
    pub fn tick_sleep(&mut self, shared: &mut Shared) {
        if shared.config.hibernate_ticks == 0 || self.sleep.asleep {
            return;
        }
        if self.replica.is_raft_leader() {
            self.ask_to_sleep(shared);
        } else if self.cannot_elect(shared) {
            self.fall_asleep();
        }
    }

    fn ask_to_sleep(&mut self, shared: &mut Shared) {
        if !self.may_sleep(shared) {
            self.sleep.asked = None;
            return;
        }

        let commit = self.replica.last_index();
        let waits = |q: &HibernateRequest| q.commit == commit && shared.tick < q.at + ASK_AGAIN_TICKS;
        if !self.sleep.asked.as_ref().is_some_and(waits) {
            self.sleep.asked = Some(HibernateRequest { commit, at: shared.tick, agreed: Vec::new() });
            for uid in self.others_up(shared) {
                send_plain(&self.replica, uid.0, RaftMessageKind::RaftHibernate, shared);
            }
        }
        self.sleep_if_agreed(shared);
    }

    /// The other members whose nodes are up. The return of a node wakes the leader.
    fn others_up(&self, shared: &Shared) -> Vec<MemberUid> {
        let others = self
            .replica
            .state
            .membership
            .members
            .iter()
            .filter(|m| m.uid != self.replica.me && !shared.down.contains(&m.node));
        others.map(|m| m.uid).collect()
    }

    fn may_sleep(&self, shared: &Shared) -> bool {
        let raft = &self.replica.raw.raft;
        let quiet = self.replica.role == Role::Leader
            && shared.tick >= self.sleep.active_at + shared.config.hibernate_ticks
            && raft.lead_transferee.is_none()
            && self.proposals.uncommitted_entries() == 0
            && !shared.stalled
            && self.has_nothing_to_do();

        let members = &self.replica.state.membership.members;
        let settled = |uid: MemberUid, role: MemberRole| {
            let has_all = raft.prs().get(uid.0).is_some_and(|p| p.matched == self.replica.last_index());
            // The leader stays awake until it has promoted the member and knows its machine versions.
            has_all && !matches!(role, MemberRole::Promotable { .. }) && self.versions.of(uid).is_some()
        };
        quiet
            && self.replica.has_quorum_up(shared)
            && self.versions.target(&self.replica, self.proposals.appended_version()).is_none()
            && members
                .iter()
                .all(|m| m.uid == self.replica.me || shared.down.contains(&m.node) || settled(m.uid, m.role))
    }

    fn sleep_if_agreed(&mut self, shared: &Shared) {
        let Some(request) = &self.sleep.asked else { return };
        let agreed = request.commit == self.replica.last_index()
            && self.others_up(shared).iter().all(|uid| request.agreed.contains(uid))
            && self.may_sleep(shared);
        if agreed {
            self.fall_asleep();
        }
    }

    /// Whether the group has no leader, and too many nodes are down to elect one. Only a message or a change of peer
    /// status ends this state.
    fn cannot_elect(&self, shared: &Shared) -> bool {
        self.replica.stop.is_none()
            && self.replica.raw.raft.leader_id == raft::INVALID_ID
            && !self.replica.state.membership.is_joint()
            && !self.receiver.is_installing()
            && self.reads.is_idle()
            && !self.writes.waits_for_disk()
            && !self.replica.has_quorum_up(shared)
    }

    fn fall_asleep(&mut self) {
        self.sleep.asleep = true;
        self.sleep.asked = None;
        let applied = self.replica.state.applied;
        self.replica.raw.mut_store().trim(applied, 0);
        self.proposals.shrink_to_fit();
    }

    /// The peer status of a node changed. Returns whether that concerns this member.
    pub fn node_changed(&mut self, node: NodeId, up: bool, shared: &mut Shared) -> bool {
        let is_ignored = shared.config.injects(Fault::IgnorePeerStatus) && self.sleep.asleep;
        if is_ignored || self.replica.is_faulted() || self.replica.state.membership.on_node(node).is_none() {
            return false;
        }

        if self.replica.is_raft_leader() {
            self.wake(shared);
            if up {
                self.replica.peer_reachable(node);
            } else {
                self.peer_unreachable(node);
                self.sender.abort_to(&mut self.replica, node, shared);
            }
            return true;
        }

        // A node that returns may complete a majority.
        let leader = self.replica.raw.raft.leader_id;
        if leader == raft::INVALID_ID {
            if up {
                self.wake(shared);
                self.election.start_fast(&mut self.replica, shared);
            }
            return up;
        }

        let led = !up && self.replica.node_of(leader) == Some(node);
        if led {
            self.wake(shared);
            self.election.start_fast(&mut self.replica, shared);
        }
        led
    }

    /// Returns the leader's node if that node is down while this follower still hibernates.
    fn unreachable_leader(&self, shared: &Shared) -> Option<NodeId> {
        if !self.sleep.asleep || self.replica.is_raft_leader() {
            return None;
        }
        self.replica.node_of(self.replica.raw.raft.leader_id).filter(|node| shared.down.contains(node))
    }
}

/// The machine timers of sleeping leaders: the node's time in ms, and the slot.
#[derive(Default)]
pub(crate) struct Timers(BinaryHeap<Reverse<(u64, usize)>>);

impl<M: StateMachine> Driver<M> {
    /// Whether nothing here waits for the clock of Raft: all groups sleep, and no write is under way.
    pub fn is_quiet(&self) -> bool {
        self.awake.is_empty() && self.in_flight.is_empty() && self.early.is_empty() && self.dirty.is_empty()
    }

    /// The node's time in ms at which a sleeping group's machine is due.
    pub fn next_timer_ms(&self) -> Option<u64> {
        self.timers.0.peek().map(|Reverse((at, _))| *at)
    }

    /// Puts a group among those that are ticked, if it is awake, or notes its machine's timer.
    pub(super) fn schedule(&mut self, slot: usize) {
        let Some(group) = self.groups.get_mut(slot).and_then(Option::as_mut) else { return };
        if !group.sleep.asleep {
            if !group.sleep.listed && !group.replica.is_faulted() {
                group.sleep.listed = true;
                self.awake.push(slot);
            }
        } else if group.replica.role == Role::Leader
            && let Some(at) =
                group.replica.state.machine.wake_at().map(|at| at.saturating_add_signed(-group.replica.offset_ms))
            && group.sleep.timer_ms.is_none_or(|known| at < known)
        {
            group.sleep.timer_ms = Some(at);
            self.timers.0.push(Reverse((at, slot)));
        }
    }

    /// Lets machines of sleeping groups do what is due.
    pub(super) fn tick_timers(&mut self) {
        let now = self.shared.now_ms;
        while let Some(Reverse((at, slot))) = self.timers.0.peek().copied().filter(|Reverse((at, _))| *at <= now) {
            self.timers.0.pop();
            let due = self.groups.get_mut(slot).and_then(Option::as_mut).filter(|g| g.sleep.timer_ms == Some(at));
            let Some(group) = due else { continue };
            group.sleep.timer_ms = None;
            if group.sleep.asleep {
                self.guarded(slot, |group, shared| group.tick_machine(shared));
                self.mark(slot);
            }
        }
    }

    /// Wakes the followers that sleep although their leader's node is down.
    pub(super) fn recheck_leaders(&mut self) {
        for slot in 0..self.groups.len() {
            let unreachable = self.groups[slot].as_ref().and_then(|g| g.unreachable_leader(&self.shared));
            if let Some(node) = unreachable {
                self.guarded(slot, |group, shared| group.node_changed(node, false, shared));
                self.mark(slot);
            }
        }
    }
}

/// Asks the leader for heartbeats, unless it was the leader that woke this member.
pub(super) fn wake_leader(replica: &Replica<impl StateMachine>, told_by: u64, shared: &mut Shared) {
    let leader = replica.raw.raft.leader_id;
    if leader != raft::INVALID_ID && leader != told_by && leader != replica.me.0 {
        send_plain(replica, leader, RaftMessageKind::RaftWake, shared);
    }
}

/// Wakes all other members, so that they notice that there is no leader.
pub(super) fn wake_members(replica: &Replica<impl StateMachine>, shared: &mut Shared) {
    let others: Vec<u64> =
        replica.state.membership.members.iter().map(|m| m.uid.0).filter(|u| *u != replica.me.0).collect();
    for uid in others {
        send_plain(replica, uid, RaftMessageKind::RaftWake, shared);
    }
}

fn send_plain(replica: &Replica<impl StateMachine>, to: u64, kind: RaftMessageKind, shared: &mut Shared) {
    let raft = &replica.raw.raft;
    let message = RaftMessage {
        group: replica.id.0,
        from_uid: replica.me.0,
        to_uid: to,
        kind: kind.into(),
        term: raft.term,
        commit: raft.raft_log.committed,
        ..RaftMessage::default()
    };
    shared.messages.extend(replica.address(to, message));
}
