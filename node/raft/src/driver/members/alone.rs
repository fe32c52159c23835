//! Forces a member to be the only one of a group that has lost its majority for good. Its whole log then counts as
//! committed, and what it lacks is lost.
//!
//! The lost members may return, be a majority among themselves and elect a leader. To fence them, a running survivor
//! moves to the next *era* of terms, and its group ignores non-members whose term is from an earlier era. Terms are
//! stored and replicated anyway, so the fence outlasts restarts and holds for later members too.

use raft::eraftpb::ConfChangeV2;
use warren_proto::ids::{MemberUid, NodeId};

use super::membership::conf_change;
use crate::driver::output::MemberChange;
use crate::driver::replica::Replica;
use crate::log_store::{GroupRecord, HardState, Member, MemberRole, Membership, Write};
use crate::machine::StateMachine;

/// More terms than elections can use up: at one a second, they last for 30 years.
const TERMS_PER_ERA: u64 = 1_000_000_000;

/// Makes the replica a follower in the first term of the next era.
pub(in crate::driver) fn begin_era(replica: &mut Replica<impl StateMachine>) {
    let raft = &mut replica.raw.raft;
    let term = (raft.term / TERMS_PER_ERA + 1) * TERMS_PER_ERA;
    raft.become_follower(term, raft::INVALID_ID);
}

/// Whether `term` is from before a forced change that this replica knows of.
pub(in crate::driver) fn is_of_earlier_era(replica: &Replica<impl StateMachine>, term: u64) -> bool {
    term / TERMS_PER_ERA < replica.raw.raft.term / TERMS_PER_ERA
}

/// The membership of a group whose log ends at `last_index` and of which only `uid` is left.
pub(in crate::driver) fn sole_membership(uid: MemberUid, node: NodeId, last_index: u64) -> Membership {
    let members = vec![Member { uid, node, role: MemberRole::Voter }];
    Membership { members, index: last_index, ..Membership::default() }
}

/// The writes that make a stopped member the only one of its group. There are none if it is already.
pub fn make_alone(record: &GroupRecord, node: NodeId) -> Vec<Write> {
    let next = sole_membership(record.me, node, record.last_index);
    if record.membership.members == next.members && !record.membership.is_joint() {
        return Vec::new();
    }
    let hard = HardState { commit: record.hard_state.commit.min(record.last_index), ..record.hard_state };
    vec![Write::Membership(record.group, next), Write::HardState(record.group, hard)]
}

/// Changes Raft's configuration to `next`, which has only this member, without an entry in the log.
pub(in crate::driver) fn remove_others(
    replica: &mut Replica<impl StateMachine>,
    next: &Membership,
) -> raft::Result<()> {
    let others = replica.state.membership.members.iter().filter(|m| m.uid != replica.me);
    let mut change: Vec<MemberChange> = others.map(|m| MemberChange::Remove(m.uid)).collect();
    if !change.is_empty() {
        change.extend(next.members.iter().copied().map(MemberChange::Add));
        // An empty change makes Raft leave a joint configuration. One follows this change, and another precedes it
        // if the group is in a joint configuration already.
        let mut steps = vec![conf_change(&change), ConfChangeV2::default()];
        if replica.state.membership.is_joint() {
            steps.insert(0, ConfChangeV2::default());
        }
        for step in steps {
            replica.raw.apply_conf_change(&step)?;
        }
    }
    Ok(())
}
