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
use warren_proto::ids::MemberUid;
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::Driver;
use super::members::versions::MemberVersions;
use super::replica::Replica;
use super::shared::Shared;
use crate::log_store::MemberRole;
use crate::machine::{Role, StateMachine};

/// A member's hibernation state, with its open request to sleep if it leads.
///
/// Invariant: a request is open only while the member is awake, and has done nothing since it asked.
#[derive(Default)]
pub(crate) struct Sleep {
    asleep: bool,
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

impl Sleep {
    pub fn is_asleep(&self) -> bool {
        self.asleep
    }

    /// Records activity, and returns whether the member was asleep.
    pub fn wake(&mut self, tick: u64) -> bool {
        self.active_at = tick;
        self.asked = None;
        std::mem::replace(&mut self.asleep, false)
    }

    pub fn fall_asleep(&mut self) {
        self.asleep = true;
        self.asked = None;
    }

    /// Whether the member has been inactive for long enough to sleep.
    pub fn is_due(&self, shared: &Shared) -> bool {
        shared.tick >= self.active_at + shared.config.hibernate_ticks
    }

    pub fn withdraw_request(&mut self) {
        self.asked = None;
    }

    /// Asks the reachable followers to sleep, unless they have just been asked.
    pub fn ask_followers(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let commit = replica.last_index();
        let waits = |q: &HibernateRequest| q.commit == commit && shared.tick < q.at + ASK_AGAIN_TICKS;
        if !self.asked.as_ref().is_some_and(waits) {
            self.asked = Some(HibernateRequest { commit, at: shared.tick, agreed: Vec::new() });
            for uid in others_up(replica, shared) {
                send_plain(replica, uid.0, RaftMessageKind::RaftHibernate, shared);
            }
        }
    }

    /// Counts a follower's response. Returns whether it answers the open request.
    pub fn note_agreement(&mut self, replica: &Replica<impl StateMachine>, response: &RaftMessage) -> bool {
        let Some(request) = &mut self.asked else { return false };
        if response.term != replica.raw.raft.term || response.commit != request.commit {
            return false;
        }

        let uid = MemberUid(response.from_uid);
        if !request.agreed.contains(&uid) {
            request.agreed.push(uid);
        }
        true
    }

    /// Whether all reachable followers have agreed to sleep with the log as it is now.
    pub fn is_agreed(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> bool {
        let Some(request) = &self.asked else { return false };
        request.commit == replica.last_index()
            && others_up(replica, shared).iter().all(|uid| request.agreed.contains(uid))
    }

    pub fn check_invariants(&self) {
        if let Some(request) = &self.asked {
            assert!(!self.asleep, "a sleeping leader waits for responses");
            assert!(self.active_at <= request.at, "a request to sleep has outlasted activity");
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

pub(super) fn send_plain(replica: &Replica<impl StateMachine>, to: u64, kind: RaftMessageKind, shared: &mut Shared) {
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

/// A leader's heartbeat to a member that has everything, or the reply to one.
pub(super) fn is_idle_heartbeat(replica: &Replica<impl StateMachine>, message: &RaftMessage) -> bool {
    let raft = &replica.raw.raft;
    message.term == raft.term
        && match message.kind() {
            RaftMessageKind::RaftHeartbeat => {
                raft.leader_id == message.from_uid && message.commit <= raft.raft_log.committed
            }
            RaftMessageKind::RaftHeartbeatResponse => replica.is_raft_leader() && !message.reject,
            _ => false,
        }
}

/// Whether a message is from the leader that this member follows, on a node that is up.
pub(super) fn is_from_live_leader(
    replica: &Replica<impl StateMachine>,
    message: &RaftMessage,
    shared: &Shared,
) -> bool {
    let raft = &replica.raw.raft;
    raft.state == StateRole::Follower
        && message.term == raft.term
        && message.from_uid == raft.leader_id
        && replica.node_of(message.from_uid).is_some_and(|node| !shared.down.contains(&node))
}

/// Whether no reachable follower needs anything more from its leader.
pub(super) fn are_followers_settled(
    replica: &Replica<impl StateMachine>,
    versions: &MemberVersions,
    shared: &Shared,
) -> bool {
    let raft = &replica.raw.raft;
    let members = &replica.state.membership.members;
    let settled = |uid: MemberUid, role: MemberRole| {
        let has_all = raft.prs().get(uid.0).is_some_and(|p| p.matched == replica.last_index());
        // The leader stays awake until it has promoted the member and knows its machine versions.
        has_all && !matches!(role, MemberRole::Promotable { .. }) && versions.of(uid).is_some()
    };
    members.iter().all(|m| m.uid == replica.me || shared.down.contains(&m.node) || settled(m.uid, m.role))
}

/// The other members whose nodes are up. The return of a node wakes the leader.
fn others_up(replica: &Replica<impl StateMachine>, shared: &Shared) -> Vec<MemberUid> {
    let others =
        replica.state.membership.members.iter().filter(|m| m.uid != replica.me && !shared.down.contains(&m.node));
    others.map(|m| m.uid).collect()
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
        if !group.sleep.is_asleep() {
            if !group.schedule.listed && !group.replica.is_faulted() {
                group.schedule.listed = true;
                self.awake.push(slot);
            }
        } else if group.replica.role == Role::Leader
            && let Some(at) =
                group.replica.state.machine.wake_at().map(|at| at.saturating_add_signed(-group.replica.offset_ms))
            && group.schedule.timer_ms.is_none_or(|known| at < known)
        {
            group.schedule.timer_ms = Some(at);
            self.timers.0.push(Reverse((at, slot)));
        }
    }

    /// Lets machines of sleeping groups do what is due.
    pub(super) fn tick_timers(&mut self) {
        let now = self.shared.now_ms;
        while let Some(Reverse((at, slot))) = self.timers.0.peek().copied().filter(|Reverse((at, _))| *at <= now) {
            self.timers.0.pop();
            let due = self.groups.get_mut(slot).and_then(Option::as_mut).filter(|g| g.schedule.timer_ms == Some(at));
            let Some(group) = due else { continue };
            group.schedule.timer_ms = None;
            if group.sleep.is_asleep() {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    fn response(from_uid: u64, commit: u64) -> RaftMessage {
        RaftMessage { from_uid, term: 1, commit, ..RaftMessage::default() }
    }

    #[test]
    fn every_reachable_follower_has_to_agree_at_the_end_of_the_log() {
        let (replica, mut shared) = fixture::leader();
        let mut sleep = Sleep::default();
        sleep.ask_followers(&replica, &mut shared);
        sleep.ask_followers(&replica, &mut shared);
        assert_eq!(shared.messages.len(), 2, "each is asked once");

        assert!(sleep.note_agreement(&replica, &response(2, 1)));
        assert!(!sleep.note_agreement(&replica, &response(3, 0)));
        assert!(!sleep.is_agreed(&replica, &shared));
        shared.down.insert(warren_proto::ids::NodeId(3));
        assert!(sleep.is_agreed(&replica, &shared));
        sleep.check_invariants();
    }

    #[test]
    fn activity_voids_a_request_to_sleep() {
        let (replica, mut shared) = fixture::leader();
        let mut sleep = Sleep::default();
        sleep.ask_followers(&replica, &mut shared);
        assert!(!sleep.wake(1));
        assert!(!sleep.note_agreement(&replica, &response(2, 1)));
        sleep.check_invariants();
    }
}
