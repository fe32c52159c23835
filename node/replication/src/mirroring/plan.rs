//! Decides what a classic queue needs next.

use warren_metastore::records::{Handover, Location, Member, Queue, QueueKind};
use warren_policy::Mirrors;
use warren_proto::ids::{MemberUid, NodeId};
use warren_raft::log_store::{MemberRole, Membership};
use warren_raft::machine::Role;

use super::Mirroring;
use crate::placement::is_moving;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Concludes a handover that nobody works on.
    Recover,
    HandOver(Handover),
    /// A further member. Its node is chosen when the step is taken.
    Add,
    Remove(MemberUid),
    BecomeQuorum,
    /// A member is catching up, or an old one is being deleted.
    Wait,
}

impl Mirroring {
    /// `None` if nothing is due, or not on this node. Members on `lost` nodes are replaced where that is possible.
    pub(super) fn next_step(&self, queue: &Queue, lost: &[NodeId]) -> Option<Step> {
        if queue.kind != QueueKind::Classic || self.metadata.is_standby_vhost(&queue.vhost) {
            return None;
        }
        match queue.location() {
            Location::Group => {
                let status = self.queues.status(queue.group);
                let status = status.filter(|status| status.role == Role::Leader && !is_moving(queue))?;
                return self.member_step(queue, &status.membership, lost);
            }
            Location::Local(home) | Location::Converting(home) if home != self.me => return None,
            Location::Converting(_) => return Some(Step::Recover),
            Location::Local(_) => {}
        }

        self.placer.wanted_mirrors(queue)?;
        // Wait until the supervisor has deleted the member that an earlier conversion left, or it could delete the new
        // member instead.
        Some(if self.queues.has_group(queue.group) { Step::Wait } else { Step::HandOver(Handover::ToLog) })
    }

    fn member_step(&self, queue: &Queue, group: &Membership, lost: &[NodeId]) -> Option<Step> {
        let is_up = |node: NodeId| self.queue_transport.is_up(node);
        let role = |member: &Member| group.member(member.uid).filter(|_| is_up(member.node)).map(|known| known.role);
        let wanted = self.placer.wanted_mirrors(queue);
        let mirrors = wanted.clone().unwrap_or(Mirrors::Exactly(1));

        // The members to keep sort first. On a tie the newer one stays, so that an operator can move a replica by
        // adding one.
        let mut members: Vec<Member> = queue.members.iter().rev().copied().collect();
        members.sort_by_key(|member| (!mirrors.allows(member.node), member.node != self.me, !is_up(member.node)));
        let allowed = members.iter().filter(|member| mirrors.allows(member.node)).count();
        let (kept, surplus) = members.split_at(allowed.min(mirrors.size()));

        // Add all missing members without waiting for each to catch up. That shortens the time with two voters, in
        // which the queue survives no failure.
        let lost = if queue.conversion().to_quorum { &[] } else { lost };
        if kept.iter().filter(|member| !lost.contains(&member.node)).count() < mirrors.size()
            && self.placer.can_grow(queue)
        {
            return Some(Step::Add);
        }

        // Nothing is removed until the members that stay have caught up, and a majority of them votes.
        if group.is_joint() || kept.iter().any(|member| matches!(role(member), Some(MemberRole::Promotable { .. }))) {
            return Some(Step::Wait);
        }
        let voters = kept.iter().filter(|member| role(member) == Some(MemberRole::Voter)).count();
        if voters <= kept.len() / 2 {
            return None;
        }

        // Each removal needs a majority of the remaining members, so remove the least available ones first: those that
        // are down, then those on nodes in maintenance mode.
        let is_drained = |member: &Member| self.placer.drained_nodes().contains(&member.node);
        let urgency = |member: &&Member| (role(member).is_none(), is_drained(member), member.node != self.me);
        if let Some(member) = surplus.iter().max_by_key(urgency) {
            return Some(Step::Remove(member.uid));
        }

        if queue.conversion().to_quorum {
            // Count only the members that the Raft group has accepted. Any other is dropped from the record later, and
            // a quorum queue would not replace it.
            let joined = kept.iter().filter(|member| group.member(member.uid).is_some()).count();
            let needed = self.metadata.nodes().len().min(self.config.initial_cluster_size);
            return (joined >= needed).then_some(Step::BecomeQuorum);
        }

        (wanted.is_none() && group.members.len() == 1).then_some(Step::HandOver(Handover::ToStore))
    }
}
