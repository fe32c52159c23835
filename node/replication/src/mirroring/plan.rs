//! Decides what a classic queue needs next.

use warren_metastore::records::{Handover, Location, Member, Queue, QueueKind};
use warren_policy::Mirrors;
use warren_proto::ids::{MemberUid, NodeId};
use warren_raft::log_store::{MemberRole, Membership};
use warren_raft::machine::Role;

use super::Mirroring;
use crate::placement::{REDUNDANT, is_moving};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Concludes a handover that nobody works on.
    Recover,
    HandOver(Handover),
    /// The missing members. Their admission chooses the nodes.
    Add,
    /// Hands the leadership to the only member that is to stay.
    Transfer(NodeId),
    /// Makes this node's member the only voter.
    DemoteOthers,
    Remove(MemberUid),
    BecomeQuorum,
    /// A change of members is being completed, or an old member is being deleted.
    Wait,
    /// Takes a shortage out of the record, because the queue no longer needs what was short.
    ClearShortage,
}

impl Mirroring {
    /// `None` if nothing is due, or not on this node. Members on `lost` nodes are replaced where that is possible.
    pub(super) fn next_step(&self, queue: &Queue, lost: &[NodeId]) -> Option<Step> {
        if queue.kind != QueueKind::Classic || self.metadata.is_standby_vhost(&queue.vhost) {
            return None;
        }
        let step = match queue.location() {
            Location::Group => {
                let status = self.queues.status(queue.group);
                let status = status.filter(|status| status.role == Role::Leader && !is_moving(queue))?;
                self.member_step(queue, &status.membership, lost)
            }
            Location::Local(home) | Location::Converting(home) if home != self.me => return None,
            Location::Converting(_) => Some(Step::Recover),
            Location::Local(_) => self.local_step(queue),
        };
        step.or_else(|| queue.conversion().waits_for.map(|_| Step::ClearShortage))
    }

    /// The side that gets the copy for which a step must be admitted. A move has been admitted by its relocation.
    pub(super) fn copy_behind(&self, step: &Step, queue: &Queue) -> Option<Handover> {
        match step {
            Step::Add => Some(Handover::ToLog),
            _ if queue.replica_move().is_some() => None,
            Step::HandOver(direction) => Some(*direction),
            Step::DemoteOthers | Step::Remove(_) => {
                self.placer.wanted_mirrors(queue).is_none().then_some(Handover::ToStore)
            }
            Step::Recover | Step::Transfer(_) | Step::BecomeQuorum | Step::Wait | Step::ClearShortage => None,
        }
    }

    /// How many members the queue's policy or default asks for beyond those that it has.
    pub(super) fn missing_members(&self, queue: &Queue, lost: &[NodeId]) -> usize {
        let Some(mirrors) = self.placer.wanted_mirrors(queue) else { return 0 };
        let lost = if queue.conversion().to_quorum { &[] } else { lost };
        let present = queue.nodes().into_iter().filter(|node| mirrors.allows(*node) && !lost.contains(node));
        mirrors.size().saturating_sub(present.count())
    }

    fn local_step(&self, queue: &Queue) -> Option<Step> {
        self.placer.wanted_mirrors(queue)?;
        // Wait until the supervisor has deleted the member that an earlier conversion left, or it could delete the new
        // member instead.
        Some(if self.queues.has_group(queue.group) { Step::Wait } else { Step::HandOver(Handover::ToLog) })
    }

    fn member_step(&self, queue: &Queue, group: &Membership, lost: &[NodeId]) -> Option<Step> {
        let is_up = |node: NodeId| self.queue_transport.is_up(node);
        let role = |member: &Member| group.member(member.uid).filter(|_| is_up(member.node)).map(|known| known.role);
        if group.is_joint() {
            return Some(Step::Wait);
        }
        let wanted = self.placer.wanted_mirrors(queue);
        let mirrors = wanted.clone().unwrap_or(Mirrors::Exactly(1));

        // The members to keep sort first. On a tie the newer one stays, so that an operator can move a replica by
        // adding one.
        let mut members: Vec<Member> = queue.members.iter().rev().copied().collect();
        members.sort_by_key(|member| (!mirrors.allows(member.node), member.node != self.me, !is_up(member.node)));
        let allowed = members.iter().filter(|member| mirrors.allows(member.node)).count();
        let (kept, surplus) = members.split_at(allowed.min(mirrors.size()));

        // Finish a demotion even if the policy has changed again, since demoted members never vote.
        let is_demoted =
            |member: &&Member| group.member(member.uid).is_some_and(|known| known.role == MemberRole::NonVoter);
        if let Some(demoted) = members.iter().find(is_demoted).filter(|_| group.voters().count() == 1) {
            return Some(Step::Remove(demoted.uid));
        }

        if self.missing_members(queue, lost) > 0 && self.placer.can_grow(queue) {
            return Some(Step::Add);
        }

        // Nothing is removed until the members that stay have caught up, and a majority of them votes.
        if kept.iter().any(|member| matches!(role(member), Some(MemberRole::Promotable { .. }))) {
            return None;
        }
        let voters = kept.iter().filter(|member| role(member) == Some(MemberRole::Voter)).count();
        if voters <= kept.len() / 2 {
            return None;
        }

        // Removing members one by one would leave two voters for a moment, and the queue would need both.
        let is_drained = |member: &Member| self.placer.drained_nodes().contains(&member.node);
        if let [last] = kept
            && group.members.iter().filter(|member| member.role != MemberRole::NonVoter).count() >= REDUNDANT
        {
            if last.node == self.me && !is_drained(last) {
                return Some(Step::DemoteOthers);
            }
            if last.node != self.me && self.placer.nodes_that_may_lead().contains(&last.node) {
                return Some(Step::Transfer(last.node));
            }
        }

        // Each removal needs a majority of the remaining members, so remove the least available ones first: those that
        // are down, then those on nodes in maintenance mode.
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
