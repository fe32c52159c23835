//! Tells a standby where the messages of a deleted queue have gone, if its copy never caught up.
//!
//! Only the queue's members know the targets, since a binding can be added and removed between two readings of the
//! metadata. Each member leaves a report in its node's memory when it is removed. Without enough reports, the messages
//! may be anywhere.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use warren_metastore::projections::View;
use warren_proto::ids::GroupId;
use warren_raft::defect::Defect;
use warren_raft::machine::Role;

use super::calls::LIST_OUTFLOWS;
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::GroupMachine;

/// The most reports that a node keeps. A standby asks within a few rounds, and loses only a checkpoint if the report is
/// gone by then.
const MAX_REPORTS: usize = 1024;

/// Where a deleted queue has passed messages on to.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Outflow {
    /// The queue has not ended yet, so `targets` says nothing.
    #[prost(bool, tag = "1")]
    pub is_pending: bool,
    /// The groups of the target queues, except for unreplicated ones.
    #[prost(fixed64, repeated, tag = "2")]
    pub targets: Vec<u64>,
}

/// What one member has seen.
#[derive(Clone, PartialEq, Message)]
struct Report {
    #[prost(fixed64, tag = "1")]
    group: u64,
    #[prost(fixed64, repeated, tag = "2")]
    targets: Vec<u64>,
    /// Whether `targets` may be incomplete. For example, a shovel or a move does not tell the source queue where it
    /// takes messages.
    #[prost(bool, tag = "3")]
    is_partial: bool,
    /// Whether the member has applied the queue's closing, and its outboxes are empty.
    #[prost(bool, tag = "4")]
    is_drained: bool,
    #[prost(bool, tag = "5")]
    is_removed: bool,
    #[prost(bool, tag = "6")]
    is_leader: bool,
    #[prost(uint64, tag = "7")]
    term: u64,
    #[prost(uint64, tag = "8")]
    voters: u64,
}

#[derive(Clone, Message)]
pub(super) struct DeletedGroups {
    #[prost(fixed64, repeated, tag = "1")]
    groups: Vec<u64>,
}

#[derive(Message)]
pub(super) struct Reports {
    #[prost(message, repeated, tag = "1")]
    members: Vec<Report>,
}

/// The reports of the members that this node has removed, oldest first.
#[derive(Default)]
pub(super) struct RemovedMembers(Mutex<VecDeque<Report>>);

impl QueueHosts {
    /// The outflows of those of `groups` that `view` no longer has. Unknown ones are left out.
    #[warren_env::boxed]
    pub async fn outflows(self: &Arc<Self>, view: &View, groups: &[u64]) -> BTreeMap<u64, Outflow> {
        let queue = |group: &u64| view.queue_of_group(GroupId(*group));
        let mut groups = groups.to_vec();
        groups.retain(|group| queue(group).is_none());
        if groups.is_empty() {
            return BTreeMap::new();
        }

        let replies = LIST_OUTFLOWS.ask_all(self, DeletedGroups { groups }).await;
        let mut by_group: BTreeMap<u64, Vec<Report>> = BTreeMap::new();
        for report in replies.into_values().flat_map(|reply| reply.members) {
            by_group.entry(report.group).or_default().push(report);
        }

        let mut outflows = BTreeMap::new();
        for (group, reports) in by_group {
            let Some(mut outflow) = combine(&reports) else { continue };
            outflow.targets.retain(|target| queue(target).is_none_or(|queue| queue.location().is_group()));
            if Defect::ForgetDeleted.is_injected() {
                outflow.targets.clear();
            }
            outflows.insert(group, outflow);
        }
        outflows
    }

    /// This node's reports on the requested groups, for [`Self::outflows`].
    pub(super) async fn list_outflows(&self, request: DeletedGroups) -> Reports {
        let groups: Vec<GroupId> = request.groups.iter().copied().map(GroupId).collect();
        let mut members = BTreeMap::from_iter(self.quorum.inspect(&groups, report_of).await);

        // Read the reports of removed members after those of running ones, so that a member is not missed if it is
        // removed in between.
        let wanted = BTreeSet::from_iter(request.groups);
        for report in self.groups.standby.removed.0.lock().iter().filter(|report| wanted.contains(&report.group)) {
            members.insert(GroupId(report.group), report.clone());
        }
        Reports { members: members.into_iter().map(|(group, report)| Report { group: group.0, ..report }).collect() }
    }

    /// Stores the report of a deleted queue's member. Call it before the member is removed.
    pub(crate) async fn record_outflow(&self, group: GroupId) {
        let Some(member) = self.quorum.status(group) else { return };
        let Some((_, report)) = self.quorum.inspect(&[group], report_of).await.pop() else { return };

        let mut removed = self.groups.standby.removed.0.lock();
        if removed.len() == MAX_REPORTS {
            removed.pop_front();
        }
        removed.push_back(Report {
            group: group.0,
            is_removed: true,
            is_leader: member.role == Role::Leader,
            term: member.term,
            voters: member.membership.voters().count() as u64,
            ..report
        });
    }
}

fn report_of(machine: &GroupMachine) -> Report {
    // No message leaves a stream for another queue.
    let GroupMachine::Quorum(member) = machine else { return Report::default() };
    let queue = member.state();
    let targets =
        queue.outbox().recipients().zip(queue.results().recipients()).map(|(dead, results)| [dead, results].concat());
    Report {
        is_partial: targets.is_none() || queue.last_move().is_some(),
        targets: targets.into_iter().flatten().map(|target| target.0).collect(),
        is_drained: queue.closed().is_some() && queue.outbox().is_empty() && queue.results().is_empty(),
        ..Report::default()
    }
}

/// Combines the reports on one queue. `None` if its targets can never be fully known.
fn combine(reports: &[Report]) -> Option<Outflow> {
    if reports.iter().any(|report| report.is_partial) {
        return None;
    }

    // The targets are final only if some reporting member has applied all entries. That holds if a member has drained,
    // if all voters were removed, or if a removed majority includes the leader of its latest term.
    let removed = || reports.iter().filter(|report| report.is_removed);
    let count = removed().count() as u64;
    let latest = removed().max_by_key(|report| (report.term, report.is_leader));
    let is_final = reports.iter().any(|report| report.is_drained)
        || latest.is_some_and(|latest| count >= latest.voters || (latest.is_leader && count > latest.voters / 2));
    if !is_final {
        return (count < reports.len() as u64).then(|| Outflow { is_pending: true, targets: Vec::new() });
    }

    let targets: BTreeSet<u64> = reports.iter().flat_map(|report| report.targets.iter().copied()).collect();
    Some(Outflow { is_pending: false, targets: targets.into_iter().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outflow_is_known_only_if_a_member_has_seen_the_last_entry() {
        let follower = |term| Report { is_removed: true, term, voters: 3, ..Report::default() };
        let leader = || Report { is_leader: true, targets: vec![7], ..follower(1) };
        let known = |targets| Some(Outflow { is_pending: false, targets });

        assert_eq!(combine(&[leader(), follower(1)]), known(vec![7]));
        assert_eq!(combine(&[follower(1), follower(1), follower(2)]), known(vec![]));
        assert_eq!(combine(&[Report { is_drained: true, ..Report::default() }]), known(vec![]));
        assert!(combine(&[leader(), Report::default()]).unwrap().is_pending);

        assert_eq!(combine(&[leader()]), None);
        assert_eq!(combine(&[leader(), follower(2)]), None);
        assert_eq!(combine(&[follower(1), follower(1)]), None);
        assert_eq!(combine(&[Report { is_partial: true, ..leader() }, follower(1)]), None);
    }
}
