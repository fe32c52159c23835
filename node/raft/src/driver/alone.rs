//! Forces a member to be the only one of a group that has lost its majority for good. Its whole log then counts as
//! committed, and what it lacks is lost.

use raft::eraftpb::ConfChangeV2;
use warren_proto::ids::{MemberUid, NodeId};

use super::group::Group;
use super::membership::conf_change;
use super::output::{ChangeError, Event, MemberChange};
use super::shared::Shared;
use crate::log_store::{GroupRecord, HardState, Member, MemberRole, Membership, Write};
use crate::machine::{Role, StateMachine};

/// The membership of a group whose log ends at `last_index` and of which only `uid` is left.
fn only(uid: MemberUid, node: NodeId, last_index: u64) -> Membership {
    let members = vec![Member { uid, node, role: MemberRole::Voter }];
    Membership { members, index: last_index, ..Membership::default() }
}

/// The writes that make a stopped member the only one of its group. There are none if it is already.
pub fn make_alone(record: &GroupRecord, node: NodeId) -> Vec<Write> {
    let next = only(record.me, node, record.last_index);
    if record.membership.members == next.members && !record.membership.is_joint() {
        return Vec::new();
    }
    let hard = HardState { commit: record.hard_state.commit.min(record.last_index), ..record.hard_state };
    vec![Write::Membership(record.group, next), Write::HardState(record.group, hard)]
}

impl<M: StateMachine> Group<M> {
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

    /// Makes this member the only one of its group, and has it lead. Refused where the group has a leader.
    pub fn make_alone(&mut self, shared: &mut Shared) -> Result<(), ChangeError> {
        if self.replica.stop.is_some() {
            return Err(ChangeError::NoSuchGroup);
        }
        let led = self.replica.raw.raft.leader_id != raft::INVALID_ID;
        if led || self.replica.is_raft_leader() || self.installing.is_some() {
            return Err(ChangeError::NotPermitted);
        }

        let next = only(self.replica.me, shared.config.node, self.replica.last_index());
        let others = self.replica.state.membership.members.iter().filter(|m| m.uid != self.replica.me);
        let mut change: Vec<MemberChange> = others.map(|m| MemberChange::Remove(m.uid)).collect();
        if !change.is_empty() {
            change.extend(next.members.iter().copied().map(MemberChange::Add));
            // An empty change makes Raft leave a joint configuration. One follows this change, and another precedes it
            // if the group is in a joint configuration already.
            let mut steps = vec![conf_change(&change), ConfChangeV2::default()];
            if self.replica.state.membership.is_joint() {
                steps.insert(0, ConfChangeV2::default());
            }
            for step in steps {
                if self.replica.raw.apply_conf_change(&step).is_err() {
                    self.fault("the membership cannot be replaced".to_owned(), shared);
                    return Err(ChangeError::NoSuchGroup);
                }
            }
        }

        tracing::warn!(group = self.replica.id.0, last_index = next.index, "forcing single-member group");
        self.alone = true;
        self.replica.state.membership = next.clone();
        // No other member is left to supply the lost writes.
        self.verified.give_up_lost_writes(&self.replica, &mut self.writes, shared);
        self.receiving = None;

        shared.write(self.replica.id, Write::Membership(self.replica.id, next.clone()));
        shared.events.push(Event::Membership { group: self.replica.id, membership: next });
        self.wake(shared);
        self.campaign(shared);
        Ok(())
    }
}
