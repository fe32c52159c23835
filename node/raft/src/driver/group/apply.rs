//! Applies committed entries, and acts on those that change the group itself.

use raft::eraftpb;
use warren_proto::ids::MachineVersion;

use super::Group;
use crate::driver::log::unsynced;
use crate::driver::members::membership;
use crate::driver::output::Event;
use crate::driver::shared::Shared;
use crate::driver::state::applier::Effect;
use crate::driver::wire;
use crate::machine::StateMachine;

impl<M: StateMachine> Group<M> {
    pub(super) fn apply_committed(&mut self, entries: Vec<eraftpb::Entry>, shared: &mut Shared) {
        if entries.is_empty() || self.replica.stop.is_some() {
            return;
        }

        self.update_role(shared);
        for entry in &entries {
            if self.gap.passes_over(&self.replica, entry) {
                continue;
            }
            self.apply_entry(entry, shared);
            if self.replica.stop.is_some() {
                break;
            }
        }

        self.replica.report_applied();
        self.update_role(shared);
        self.maybe_snapshot(false, shared);
        self.tail.trim(&mut self.replica, &self.gap, shared);
    }

    /// Applies committed entries that are not durable here yet, and returns whether there were any.
    pub(super) fn apply_unsynced(&mut self, shared: &mut Shared) -> bool {
        if self.replica.stop.is_some() || self.receiver.is_installing() || self.gap.is_open(&self.replica) {
            return false;
        }
        let entries = unsynced::next_entries(&self.replica, shared);
        if entries.is_empty() {
            return false;
        }

        self.apply_committed(entries, shared);
        self.reads.finish(&self.replica, shared);
        true
    }

    fn apply_entry(&mut self, entry: &eraftpb::Entry, shared: &mut Shared) {
        let index = entry.index;
        let term = entry.term;
        self.snapshots.count_entry(&entry.data);

        let id = self.replica.id;
        let pinned_until = (index > self.replica.raw.store().written()).then(|| shared.last_write());
        if let Some(write) = pinned_until {
            shared.unsynced.add(id, index, entry.data.len(), write);
        }

        let cx = self.replica.cx(shared);
        let cache = &shared.cache;
        let effect = self.replica.state.apply(wire::entry_from_raft(entry), true, &cx, |batch, size| {
            cache.insert(id, index, batch.clone(), size);
            if let Some(write) = pinned_until {
                cache.pin(id, index, batch.clone(), write);
            }
            crate::failpoint!("raft.before_apply");
        });
        self.replica.follow_time(shared);

        match effect {
            Effect::Nothing => {}
            Effect::Undecodable => shared.events.push(Event::Undecodable { group: self.replica.id, index }),
            Effect::Blocked(version) => self.block(version, shared),
            Effect::IgnoredChange => self.change_applied(index, term, shared),
            Effect::Members(change) => {
                match self.replica.raw.apply_conf_change(&membership::conf_change(&change)) {
                    Ok(_) => {}
                    Err(error) => {
                        self.fault(format!("membership change at {index} refused: {error}"), shared);
                        return;
                    }
                }
                self.changes.store_membership(&self.replica, shared);
                let membership = self.replica.state.membership.clone();
                shared.events.push(Event::Membership { group: self.replica.id, membership });
                self.change_applied(index, term, shared);
                self.leave_if_removed();
            }
        }
    }

    /// A leader that removed itself stops leading once the removal is applied.
    fn leave_if_removed(&mut self) {
        let votes = self.replica.state.membership.voters().any(|m| m.uid == self.replica.me)
            || self.replica.state.membership.outgoing.contains(&self.replica.me);
        if self.replica.is_raft_leader() && !votes {
            self.replica.raw.raft.bcast_append();
            let term = self.replica.raw.raft.term;
            self.replica.raw.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    fn block(&mut self, version: MachineVersion, shared: &mut Shared) {
        if self.replica.is_raft_leader() {
            let term = self.replica.raw.raft.term;
            self.replica.raw.raft.become_follower(term, raft::INVALID_ID);
        }
        self.stop_on_version(version, shared);
    }

    /// The membership entry at `index` was applied.
    fn change_applied(&mut self, index: u64, term: u64, shared: &mut Shared) {
        self.changes.applied(&self.replica, index, term, shared);
        self.maybe_raise_version();
    }

    /// Takes note of damage, and applies some of what was passed over. Returns whether there is more of that.
    pub(super) fn work_on_gap(&mut self, shared: &mut Shared) -> bool {
        self.gap.note_damage(&mut self.replica);
        if self.replica.stop.is_some() || self.receiver.is_installing() {
            return false;
        }

        let Some((entries, passed_over)) = self.gap.take_passed_over(&mut self.replica, shared) else { return false };
        self.apply_committed(entries, shared);
        self.gap.pass_over_to(passed_over);
        self.reads.finish(&self.replica, shared);
        passed_over > self.replica.state.applied
    }
}
