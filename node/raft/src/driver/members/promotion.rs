//! When learners become voters.
//!
//! Two voters both have to run, so a second vote would make a group depend on a node that it did not need. A sole voter
//! therefore promotes two learners in one joint change, and goes on alone until two are ready. The joint configuration
//! needs the old voter and either learner, and the new one any two of the three.
//!
//! A group gets two voters only if it has no second learner and expects none, which means that two were asked for.

use warren_proto::ids::{MachineVersion, MemberUid};

use super::versions::MemberVersions;
use crate::driver::output::MemberChange;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::log_store::{Member, MemberRole};
use crate::machine::{Role, StateMachine};

/// The learners that have caught up, and how they get their votes.
pub(super) enum Promotion {
    /// This learner is promoted at once.
    Single(MemberUid),
    /// Two of these learners are promoted by a [`JointPromotion`].
    Joint(Vec<MemberUid>),
}

/// The promotion that a leader should make, if any. Learners must support the `version` at the end of the log.
pub(super) fn due(
    replica: &Replica<impl StateMachine>,
    versions: &MemberVersions,
    version: MachineVersion,
) -> Option<Promotion> {
    if !may_change(replica) {
        return None;
    }

    let membership = &replica.state.membership;
    let is_ready = |member: &&Member| {
        let MemberRole::Promotable { target } = member.role else { return false };
        let is_able = versions.of(member.uid).is_some_and(|(min, max)| (min..=max).contains(&version.0));
        is_able && has_entry(replica, member.uid, target)
    };
    let ready = || membership.members.iter().filter(is_ready).map(|member| member.uid);
    let first = ready().next()?;

    let has_partner = || {
        membership.members.iter().filter(|member| is_learner(member)).count() > 1
            || replica.state.machine.expects_member(replica.id, membership)
    };
    if membership.voters().count() > 1 || !has_partner() {
        return Some(Promotion::Single(first));
    }
    (ready().count() > 1).then(|| Promotion::Joint(ready().collect()))
}

fn may_change(replica: &Replica<impl StateMachine>) -> bool {
    let raft = &replica.raw.raft;
    replica.role == Role::Leader
        && replica.is_raft_leader()
        && replica.stop.is_none()
        && !raft.has_pending_conf()
        && raft.lead_transferee.is_none()
        && !replica.state.membership.is_joint()
}

fn is_learner(member: &Member) -> bool {
    matches!(member.role, MemberRole::Promotable { .. })
}

fn has_entry(replica: &Replica<impl StateMachine>, member: MemberUid, index: u64) -> bool {
    replica.raw.raft.prs().get(member.0).is_some_and(|progress| progress.matched >= index)
}

/// Holds a sole voter's promotion back until two learners have shown that they work now.
///
/// The first learner may have caught up long ago, and have stopped or run out of disk space since. The group would then
/// depend on the second. So a learner counts only if it replies, and has the entries that were appended meanwhile.
pub(super) struct JointPromotion {
    learners: Vec<MemberUid>,
    /// The entry that both learners must have.
    target: u64,
    replied: Vec<MemberUid>,
}

impl JointPromotion {
    /// Sends the heartbeats that the learners are to reply to.
    pub fn begin(learners: Vec<MemberUid>, replica: &mut Replica<impl StateMachine>) -> Self {
        replica.raw.ping();
        JointPromotion { learners, target: replica.last_index(), replied: Vec::new() }
    }

    pub fn is_of(&self, learners: &[MemberUid]) -> bool {
        self.learners == learners
    }

    pub fn note_reply(&mut self, member: MemberUid) {
        if !self.replied.contains(&member) {
            self.replied.push(member);
        }
    }

    /// The change, if it may be appended now.
    pub fn ready_change(&mut self, replica: &Replica<impl StateMachine>, shared: &Shared) -> Option<[MemberChange; 2]> {
        let membership = &replica.state.membership;
        let is_running = |uid: &&MemberUid| {
            membership.member(**uid).is_some_and(|member| is_learner(member) && !shared.down.contains(&member.node))
        };
        let running = || self.learners.iter().filter(is_running).copied();

        // Start over for as long as a learner is away, since it may return without its data.
        if running().count() < 2 {
            self.target = replica.last_index();
            self.replied.clear();
            return None;
        }

        let mut proven = running().filter(|uid| self.replied.contains(uid) && has_entry(replica, *uid, self.target));
        let pair = [proven.next()?, proven.next()?];
        may_change(replica).then(|| pair.map(MemberChange::Promote))
    }
}
