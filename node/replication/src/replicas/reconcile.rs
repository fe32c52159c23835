//! Background repair of the members of replicated queues, which each queue's leader does.
//!
//! The Raft group has the actual members, and the queue's record has the intended ones. They differ during a change,
//! and afterwards if the node that made it has crashed. A leader repairs a difference that it sees in several scans in
//! a row.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use warren_metastore::records::{Queue, Stored};
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_raft::driver::GroupStatus;
use warren_raft::log_store::Membership;
use warren_raft::machine::Role;

use super::orders::Order;
use super::{AT_ONCE, MemberError, REMOVE_TIME, Replicas, Safety};

/// Consecutive scans after which a member that the record lacks is removed from the group.
const UNLISTED_SCANS: u32 = 2;
/// Consecutive scans after which a member that the group lacks is removed from the record. It may be about to be added,
/// which takes half a minute at most.
const GHOST_SCANS: u32 = 3;
/// The most records that one scan repairs. After the loss of a node that led more, the rest wait for the next scan.
const MAX_REPAIRS: usize = 2_000;

/// The members on which a group and its record differ, each with the number of consecutive scans that saw it.
#[derive(Debug, Default)]
pub(crate) struct SeenDifferences(HashMap<(GroupId, MemberUid), u32>);

impl SeenDifferences {
    /// Counts the differences that a scan found in a group, and returns those that have lasted long enough to be
    /// repaired.
    fn count(&mut self, before: &SeenDifferences, group: GroupId, found: Differences) -> Differences {
        let mut often = |uid: MemberUid, limit: u32| {
            let times = before.0.get(&(group, uid)).copied().unwrap_or_default() + 1;
            self.0.insert((group, uid), times);
            times >= limit
        };
        Differences {
            unlisted: found.unlisted.into_iter().filter(|uid| often(*uid, UNLISTED_SCANS)).collect(),
            ghosts: found.ghosts.into_iter().filter(|uid| often(*uid, GHOST_SCANS)).collect(),
        }
    }
}

/// What a leader finds wrong with its queue's record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Differences {
    /// In the group, not in the record.
    unlisted: Vec<MemberUid>,
    /// In the record, not in the group.
    ghosts: Vec<MemberUid>,
}

/// Compares a record with its group. If they have different members on one node, that node is replacing a lost one,
/// which is no difference. A node that `is_away` keeps its place in the record.
fn differences(record: &Queue, membership: &Membership, is_away: impl Fn(NodeId) -> bool) -> Differences {
    let in_group = |uid| membership.member(uid).is_some();
    let in_record = |uid| record.members.iter().any(|m| m.uid == uid);
    let replaced = |node| {
        let recorded = record.members.iter().find(|m| m.node == node);
        recorded.is_some_and(|m| !in_group(m.uid)) && membership.on_node(node).is_some()
    };

    let unlisted = membership.members.iter().filter(|m| !in_record(m.uid) && !replaced(m.node));
    let ghosts = record.members.iter().filter(|m| !in_group(m.uid) && !replaced(m.node) && !is_away(m.node));
    Differences { unlisted: unlisted.map(|m| m.uid).collect(), ghosts: ghosts.map(|m| m.uid).collect() }
}

impl Replicas {
    fn is_away(&self, node: NodeId) -> bool {
        !self.queue_transport.is_up(node) && self.metadata.nodes().iter().any(|n| n.id == node)
    }

    pub(crate) fn led_here(
        &self,
        queues: Vec<Arc<Stored<Queue>>>,
    ) -> impl Iterator<Item = (Arc<Stored<Queue>>, GroupStatus)> {
        let queues = queues.into_iter().filter(|q| q.location().is_group());
        queues.filter_map(|queue| {
            let status = self.queues.status(queue.group)?;
            (status.role == Role::Leader && !status.membership.is_joint()).then_some((queue, status))
        })
    }

    /// Repairs the records of the queues that are led here. Returns the counts for the next scan.
    pub(crate) async fn repair_records(&self, before: SeenDifferences) -> SeenDifferences {
        let mut now = SeenDifferences::default();
        if (self.may_have_diverged)() {
            return now;
        }

        let mut work = Vec::new();
        for (queue, status) in self.led_here(self.metadata.queues()) {
            let found = differences(&queue, &status.membership, |node| self.is_away(node));
            let lasting = now.count(&before, queue.group, found);
            // A moving queue's leader is about to change, and a write would only make a step of the move start over.
            let is_hint_stale = queue.leader != Some(self.me) && queue.replica_move().is_none();
            if lasting != Differences::default() || is_hint_stale {
                work.push((queue, lasting.unlisted, lasting.ghosts));
            }
        }

        // Catch up with the metadata before removing members, so that no removal rests on an outdated record.
        let removes_members = work.iter().any(|(_, unlisted, ghosts)| !unlisted.is_empty() || !ghosts.is_empty());
        if removes_members && self.metadata.fence(REMOVE_TIME).await.is_err() {
            return now;
        }

        stream::iter(work.into_iter().take(MAX_REPAIRS))
            .for_each_concurrent(AT_ONCE, |(queue, unlisted, ghosts)| async move {
                if let Err(error) = self.repair_record(&queue, &unlisted, &ghosts).await {
                    tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to repair queue record, will retry");
                }
            })
            .await;
        now
    }

    async fn repair_record(
        &self,
        queue: &Queue,
        unlisted: &[MemberUid],
        ghosts: &[MemberUid],
    ) -> Result<(), MemberError> {
        let Some(target) = self.metadata.queue_target(&queue.vhost, &queue.name) else { return Ok(()) };
        if target.group != queue.group {
            return Ok(());
        }

        let listed = target.members();
        for uid in unlisted.iter().filter(|uid| !listed.iter().any(|m| m.uid == **uid)) {
            tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %uid, "removing Raft member that is missing from the queue record");
            self.order(&target, Order::remove(&target, *uid, Safety::KeepMajority), REMOVE_TIME).await?;
        }

        // Take the change lock before dropping members from the record. During an addition, the new member is also in
        // the record and not yet in the group.
        let _lock = match ghosts {
            [] => None,
            _ => Some(self.change_locks.try_lock(queue.group).ok_or(MemberError::Timeout)?),
        };
        if !ghosts.is_empty() {
            tracing::warn!(queue = %queue.name, vhost = %queue.vhost, ?ghosts, "removing members from the queue record that are missing from the Raft group");
        }
        self.write_record(&target, |record| {
            // A node that has lost the leadership may have a stale membership.
            let Some(status) = self.queues.status(queue.group).filter(|s| s.role == Role::Leader) else { return };
            record.members.retain(|m| !ghosts.contains(&m.uid) || status.membership.member(m.uid).is_some());
            record.leader = Some(self.me);
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records;
    use warren_proto::ids::Incarnation;
    use warren_raft::log_store::{Member, MemberRole};

    use super::*;

    fn found(unlisted: &[u64], ghosts: &[u64]) -> Differences {
        let uids = |numbers: &[u64]| numbers.iter().copied().map(MemberUid).collect();
        Differences { unlisted: uids(unlisted), ghosts: uids(ghosts) }
    }

    /// What each of some looks in a row acts upon.
    fn looks(seen: &[Differences]) -> Vec<Differences> {
        let mut before = SeenDifferences::default();
        let mut acted = Vec::new();
        for look in seen {
            let mut now = SeenDifferences::default();
            acted.push(now.count(&before, GroupId(1), look.clone()));
            before = now;
        }
        acted
    }

    #[test]
    fn a_difference_has_to_last_before_it_is_ended() {
        let none = || found(&[], &[]);
        assert_eq!(looks(&[found(&[1], &[]), found(&[1], &[])]), [none(), found(&[1], &[])]);
        // A member that is being added is in the record first.
        assert_eq!(looks(&[found(&[], &[2]), found(&[], &[2]), none()]), [none(), none(), none()]);
        assert_eq!(looks(&[found(&[], &[2]), found(&[], &[2]), found(&[], &[2])])[2], found(&[], &[2]));
        // Only looks in a row count, and each member for itself.
        assert_eq!(looks(&[found(&[1], &[]), none(), found(&[1], &[])])[2], none());
        assert_eq!(looks(&[found(&[1], &[]), found(&[3], &[])])[1], none());
    }

    #[test]
    fn a_member_that_its_node_replaces_is_no_difference() {
        let recorded = |uid, node| records::Member {
            uid: MemberUid(uid),
            node: NodeId(node),
            node_incarnation: Incarnation(1),
            joined: true,
        };
        let member = |uid, node| Member { uid: MemberUid(uid), node: NodeId(node), role: MemberRole::Voter };
        let members = vec![recorded(1, 1), recorded(22, 2), recorded(4, 4), recorded(5, 5)];
        let record = Queue { members, ..Queue::default() };
        let group = Membership::founding(vec![member(1, 1), member(2, 2), member(3, 3)]);
        // Node 2 replaces its member, 3 has one too many, 4 was removed, 5 is away and may be joining.
        assert_eq!(differences(&record, &group, |node| node == NodeId(5)), found(&[3], &[4]));
    }
}
