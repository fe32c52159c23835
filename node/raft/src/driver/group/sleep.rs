//! Decides from all of a group's parts when it may [hibernate](crate::driver::hibernation), and wakes it.

use warren_proto::ids::NodeId;
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::Group;
use crate::defect::Defect;
use crate::driver::hibernation::{
    are_followers_settled, is_from_live_leader, is_idle_heartbeat, send_plain, wake_leader,
};
use crate::driver::shared::Shared;
use crate::machine::{Role, StateMachine};

impl<M: StateMachine> Group<M> {
    /// Wakes the member. A leader then wakes its followers with a heartbeat.
    pub fn wake(&mut self, shared: &Shared) {
        if !self.sleep.wake(shared.tick) {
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
        if !self.sleep.is_asleep() || is_idle_heartbeat(&self.replica, message) {
            return;
        }
        self.wake(shared);
        wake_leader(&self.replica, message.from_uid, shared);
    }

    /// Handles a request to sleep, the response to one, or a request to wake.
    pub fn on_sleep_message(&mut self, message: &RaftMessage, shared: &mut Shared) {
        match message.kind() {
            RaftMessageKind::RaftHibernate => self.on_hibernate_request(message, shared),
            RaftMessageKind::RaftHibernateResponse if self.sleep.note_agreement(&self.replica, message) => {
                self.sleep_if_agreed(shared)
            }
            RaftMessageKind::RaftWake if self.sleep.is_asleep() => {
                self.wake(shared);
                wake_leader(&self.replica, message.from_uid, shared);
            }
            RaftMessageKind::RaftWake if self.replica.is_raft_leader() => self.replica.raw.ping(),
            _ => {}
        }
    }

    fn on_hibernate_request(&mut self, message: &RaftMessage, shared: &mut Shared) {
        // A follower refuses by not replying, and the leader asks again later.
        if is_from_live_leader(&self.replica, message, shared)
            && self.has_nothing_to_do()
            && message.commit == self.replica.last_index()
        {
            self.fall_asleep();
            send_plain(&self.replica, message.from_uid, RaftMessageKind::RaftHibernateResponse, shared);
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
        if shared.config.hibernate_ticks == 0 || self.sleep.is_asleep() {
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
            self.sleep.withdraw_request();
            return;
        }

        self.sleep.ask_followers(&self.replica, shared);
        self.sleep_if_agreed(shared);
    }

    fn may_sleep(&self, shared: &Shared) -> bool {
        self.replica.role == Role::Leader
            && self.sleep.is_due(shared)
            && self.replica.raw.raft.lead_transferee.is_none()
            && self.proposals.uncommitted_entries() == 0
            && !shared.stalled
            && self.has_nothing_to_do()
            && self.replica.has_quorum_up(shared)
            && self.versions.target(&self.replica, self.proposals.appended_version()).is_none()
            && are_followers_settled(&self.replica, &self.versions, shared)
    }

    fn sleep_if_agreed(&mut self, shared: &Shared) {
        if self.sleep.is_agreed(&self.replica, shared) && self.may_sleep(shared) {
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
        self.sleep.fall_asleep();
        let applied = self.replica.state.applied;
        self.replica.raw.mut_store().trim(applied, 0);
        self.proposals.shrink_to_fit();
    }

    /// The peer status of a node changed. Returns whether that concerns this member.
    pub fn node_changed(&mut self, node: NodeId, up: bool, shared: &mut Shared) -> bool {
        let is_ignored = Defect::IgnorePeerStatus.is_injected() && self.sleep.is_asleep();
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

        // If the group has no leader, start an election when a node comes back, because that node may complete a
        // majority.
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
    pub fn unreachable_leader(&self, shared: &Shared) -> Option<NodeId> {
        if !self.sleep.is_asleep() || self.replica.is_raft_leader() {
            return None;
        }
        self.replica.node_of(self.replica.raw.raft.leader_id).filter(|node| shared.down.contains(node))
    }
}
