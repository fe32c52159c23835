//! What the host and the timers ask of a group: reads, campaigns, and changes of its members or its version.

use super::Group;
use crate::driver::output::Event;
use crate::driver::shared::Shared;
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
        // A single voter leads without asking anybody, so nothing else makes sure that its log is durable by then.
        let sole = raft.prs().is_singleton();
        let durable = raft.raft_log.persisted == raft.raft_log.last_index();
        self.replica.stop.is_none()
            && self.verified.lost_writes().is_none()
            && !self.has_gap()
            && self.installing.is_none()
            && !shared.stalled
            // Raft checks this when an election times out, but not in an explicit campaign.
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
            self.proposals.propose_tick(&mut self.replica, &mut self.disk, &current, shared);
        }
    }
}
