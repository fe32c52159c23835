//! What the host and the timers ask of a group: reads, campaigns, and changes of its members or its version.

use warren_proto::ids::GroupId;

use super::Group;
use crate::driver::members::alone::{begin_era, remove_others, sole_membership};
use crate::driver::output::{ChangeError, Event};
use crate::driver::shared::Shared;
use crate::log_store::Write;
use crate::machine::{Role, StateMachine};

impl<M: StateMachine> Group<M> {
    /// Asks for a point in the log that covers everything committed before now.
    pub fn read_index(&mut self, ctx: u64, shared: &mut Shared) {
        if self.replica.stop.is_some() || self.reads.is_full() {
            shared.events.push(Event::Read { group: self.replica.id, ctx, index: None });
        } else {
            self.wake(shared);
            self.reads.push(ctx, shared.tick);
        }
    }

    /// Campaigns at once, if this member could lead.
    pub fn campaign(&mut self, shared: &Shared) {
        if self.may_campaign(shared) {
            self.election.campaign(&mut self.replica, shared);
        }
    }

    pub fn may_campaign(&self, shared: &Shared) -> bool {
        let raft = &self.replica.raw.raft;
        // A sole voter may campaign only once its log is durable. It wins without sending a message, so nothing else
        // makes it wait for the disk.
        let sole = raft.prs().is_singleton();
        let durable = raft.raft_log.persisted == raft.raft_log.last_index();
        self.replica.stop.is_none()
            && self.verified.lost_writes().is_none()
            && !self.gap.is_open(&self.replica)
            && !self.receiver.is_installing()
            && !shared.stalled
            // A queue's leader would expire messages by the wrong time. The metadata has no timers, and the node needs
            // it in order to confirm the time.
            && (!shared.is_time_unconfirmed || self.replica.id == GroupId::METADATA)
            // Check that this member is a voter. Raft does so when an election times out, but not in an explicit
            // campaign.
            && raft.promotable()
            && (durable || !sole)
    }

    /// Ticks a ready leader's state machine if its timer is due, and proposes the resulting commands.
    pub fn tick_machine(&mut self, shared: &mut Shared) {
        if self.replica.role != Role::Leader
            || self.replica.stop.is_some()
            || self.replica.raw.raft.lead_transferee.is_some()
        {
            return;
        }
        if self.machine_timer.fire(self.replica.now_ms(shared), self.replica.state.machine.wake_at()) {
            let current = self.machine_timer.keeping_up(&self.replica, &self.versions, shared);
            self.proposals.propose_tick(&mut self.replica, &current, shared);
        }
    }

    /// Appends a version entry where the version is to be raised.
    pub fn maybe_raise_version(&mut self) {
        let Some(target) = self.versions.target(&self.replica, self.proposals.appended_version()) else { return };
        self.proposals.raise_version(&mut self.replica, target);
    }

    /// Makes voters of the learners that have caught up. Looked at after append replies, snapshot installs and on ticks.
    pub fn maybe_promote(&mut self) {
        self.changes.promote(&mut self.replica, &self.versions, self.proposals.appended_version());
    }

    /// Makes this member the only one of its group, and has it lead. Refused where the group has a leader.
    pub fn make_alone(&mut self, shared: &mut Shared) -> Result<(), ChangeError> {
        if self.replica.stop.is_some() {
            return Err(ChangeError::NoSuchGroup);
        }
        // A member without a vote never campaigns, so it goes on naming a leader whose node is down.
        let leader = self.replica.raw.raft.leader_id;
        let is_down = self.replica.node_of(leader).is_some_and(|node| shared.down.contains(&node));
        let led = leader != raft::INVALID_ID && (self.replica.raw.raft.promotable() || !is_down);
        if led || self.replica.is_raft_leader() || self.receiver.is_installing() {
            return Err(ChangeError::NotPermitted);
        }

        let next = sole_membership(self.replica.me, shared.config.node, self.replica.last_index());
        if remove_others(&mut self.replica, &next).is_err() {
            self.fault("the membership cannot be replaced".to_owned(), shared);
            return Err(ChangeError::NoSuchGroup);
        }

        tracing::warn!(group = self.replica.id.0, last_index = next.index, "forcing single-member group");
        self.alone = true;
        begin_era(&mut self.replica);
        self.replica.state.membership = next.clone();
        // Stop waiting for lost writes, because no other member is left to supply them.
        self.verified.give_up_lost_writes(&self.replica, &mut self.writes, shared);
        self.receiver.discard();

        shared.write(self.replica.id, Write::Membership(self.replica.id, next.clone()));
        shared.events.push(Event::Membership { group: self.replica.id, membership: next });
        self.wake(shared);
        self.campaign(shared);
        Ok(())
    }

    /// Takes a snapshot after a forced change, and drops the log before it. The change is not in the log, so a new
    /// member that replayed it would count the lost members.
    pub fn snapshot_forced_membership(&mut self, shared: &mut Shared) {
        if !self.alone || self.replica.role != Role::Leader {
            return;
        }
        if self.replica.snapshot_index() > self.replica.state.membership.index {
            let applied = self.replica.state.applied;
            self.replica.raw.mut_store().trim(applied, 0);
            self.alone = false;
        } else {
            self.maybe_snapshot(true, shared);
        }
    }
}
