//! Background repair of the members of replicated queues, which each queue's leader does.
//!
//! The Raft group has the actual members, and the queue's record has the intended ones. They differ during a change,
//! and afterwards if the node that made it has crashed. A leader repairs a difference that it sees in several scans in
//! a row. With continuous reconciliation, leaders also add members to queues that have too few. Warren's internal
//! queues always get theirs, since no user knows that they need growing.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use warren_metastore::records::{MqttShare, Node, Queue, QueueKind, Stored};
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};
use warren_proto::table::FieldTable;
use warren_queue_host::capabilities::Capabilities;
use warren_queue_host::stats::Protocol;
use warren_raft::driver::GroupStatus;
use warren_raft::log_store::{MemberRole, Membership};
use warren_raft::machine::Role;

use super::members::{AT_ONCE, InitialRole, MemberError, REMOVE_TIME, Safety};
use super::orders::Order;
pub use crate::config::Reconciliation;
use crate::operations::members::Replicas;
use warren_cluster::policy;

/// Consecutive scans after which a member that the record lacks is removed from the group.
const UNLISTED_SCANS: u32 = 2;
/// Consecutive scans after which a member that the group lacks is removed from the record. It may be about to be added,
/// which takes half a minute at most.
const GHOST_SCANS: u32 = 3;
/// The most records that one scan repairs. After the loss of a node that led more, the rest wait for the next scan.
const MAX_REPAIRS: usize = 2_000;
/// The most queues whose members one round changes.
const MAX_CHANGES: usize = 256;
/// Time from a change of the cluster's nodes to the next round for internal queues, and between rounds without one.
const INTERNAL_DELAY: Duration = Duration::from_secs(2);
const INTERNAL_INTERVAL: Duration = Duration::from_secs(30);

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

/// Runs until the broker is gone.
pub(crate) async fn run(replicas: Weak<Replicas>) {
    let Some((settings, may_grow)) =
        replicas.upgrade().map(|b| (b.config.queues.reconciliation.clone(), Arc::clone(&b.may_grow)))
    else {
        return;
    };
    if !settings.enabled {
        return;
    }

    let mut pause = settings.trigger_interval;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = may_grow.notified() => tokio::time::sleep(settings.trigger_interval).await,
        }
        let Some(replicas) = replicas.upgrade() else { return };
        let has_more = replicas.reconcile_members(&settings, replicas.metadata.queues()).await;
        pause = if has_more { settings.trigger_interval } else { settings.interval };
    }
}

/// Keeps internal queues at the size of a new quorum queue. Runs until the broker is gone.
pub(crate) async fn regrow_internal(replicas: Weak<Replicas>) {
    let Some(mut nodes_changed) = replicas.upgrade().map(|replicas| replicas.metadata.nodes_changed()) else { return };
    let mut pause = INTERNAL_DELAY;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            Ok(()) = nodes_changed.changed() => tokio::time::sleep(INTERNAL_DELAY).await,
        }
        let Some(replicas) = replicas.upgrade() else { return };

        let size = replicas.metadata.nodes().len().min(replicas.config.queues.initial_cluster_size);
        let mut short = replicas.metadata.queues();
        short.retain(|queue| queue.kind == QueueKind::Quorum && queue.members.len() < size && is_internal(queue));

        let settings = Reconciliation { target_size: Some(size), ..Reconciliation::default() };
        let has_more = !short.is_empty() && replicas.reconcile_members(&settings, short).await;
        pause = if has_more { INTERNAL_DELAY } else { INTERNAL_INTERVAL };
    }
}

/// Whether Warren declared the queue: for an exchange that holds messages, for MQTT or for a federation link.
fn is_internal(queue: &Queue) -> bool {
    queue.holds_for().is_some()
        || Protocol::is_session_queue(&queue.name)
        || queue.name.starts_with(MqttShare::QUEUE_PREFIX)
        || FieldTable::decode_bare(&queue.arguments).is_ok_and(|table| table.get("x-internal-purpose").is_some())
}

impl Replicas {
    fn is_away(&self, node: NodeId) -> bool {
        !self.queue_transport.is_up(node) && self.metadata.nodes().iter().any(|n| n.id == node)
    }

    fn led_here(&self, queues: Vec<Arc<Stored<Queue>>>) -> impl Iterator<Item = (Arc<Stored<Queue>>, GroupStatus)> {
        let queues = queues.into_iter().filter(|q| q.is_replicated());
        queues.filter_map(|queue| {
            let status = self.queues.status(queue.group)?;
            (status.role == Role::Leader && !status.membership.is_joint()).then_some((queue, status))
        })
    }

    /// Repairs the records of the queues that are led here. Returns the counts for the next scan.
    pub(crate) async fn repair_records(&self, before: SeenDifferences) -> SeenDifferences {
        let mut now = SeenDifferences::default();
        if !self.legacy.nodes_out_of_sync().is_empty() {
            return now;
        }

        let mut work = Vec::new();
        for (queue, status) in self.led_here(self.metadata.queues()) {
            let found = differences(&queue, &status.membership, |node| self.is_away(node));
            let lasting = now.count(&before, queue.group, found);
            if lasting != Differences::default() || queue.leader != Some(self.me) {
                work.push((queue, lasting.unlisted, lasting.ghosts));
            }
        }

        // Members are removed only on the strength of current metadata.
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

        // An addition that is under way has changed the record, and not yet the group.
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

    /// One round: each of `queues` that is led here and has too few members gets one more, where there is a node for
    /// it. Returns whether another round may find more to do.
    async fn reconcile_members(&self, settings: &Reconciliation, queues: Vec<Arc<Stored<Queue>>>) -> bool {
        if !self.legacy.nodes_out_of_sync().is_empty() {
            return true;
        }

        let nodes = self.metadata.nodes();
        let mut loads = self.members_by_node();
        // No event announces a promotion, so a pending one calls for another round. It is checked first, so that a
        // promotion that completes during this round is not missed.
        let awaits_promotion = queues.iter().any(|queue| self.is_promoting(queue.group));

        let mut tried = 0;
        let mut changed = false;
        for (queue, status) in self.led_here(queues).collect::<Vec<_>>() {
            // One change at a time: the previous one must have finished.
            let in_record = |uid| queue.members.iter().any(|m| m.uid == uid);
            let settled = status.membership.members.iter().all(|m| m.role == MemberRole::Voter && in_record(m.uid))
                && queue.members.len() == status.membership.members.len();
            if !settled {
                continue;
            }
            if tried >= MAX_CHANGES {
                return true;
            }

            let gone = queue.members.iter().find(|m| !nodes.iter().any(|n| n.id == m.node));
            let outcome = if let Some(gone) = gone.filter(|_| settings.auto_remove && queue.members.len() > 1) {
                self.remove_for_good(&queue, gone.uid).await
            } else if let Some(node) = self.node_to_grow_to(&queue, status.version, settings, &loads) {
                *loads.entry(node.id).or_default() += 1;
                self.grow(&queue, &node.name).await
            } else {
                continue;
            };

            tried += 1;
            match outcome {
                Ok(()) => {
                    changed = true;
                    tracing::info!(queue = %queue.name, vhost = %queue.vhost, "queue membership reconciled");
                }
                Err(error) => {
                    tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to reconcile queue membership, will retry");
                }
            }
        }
        changed || awaits_promotion
    }

    /// Whether a group that is led here is about to get a voter, after which it may need another member.
    fn is_promoting(&self, group: GroupId) -> bool {
        let Some(status) = self.queues.status(group).filter(|status| status.role == Role::Leader) else { return false };
        let mut running = status.membership.members.iter().filter(|member| self.queue_transport.is_up(member.node));
        status.membership.is_joint() || running.any(|member| matches!(member.role, MemberRole::Promotable { .. }))
    }

    async fn grow(&self, queue: &Queue, name: &str) -> Result<(), MemberError> {
        let target = self.metadata.queue_target(&queue.vhost, &queue.name).ok_or(MemberError::NotFound)?;
        self.add_member(&target, name, InitialRole::Promotable).await
    }

    async fn remove_for_good(&self, queue: &Queue, uid: MemberUid) -> Result<(), MemberError> {
        let target = self.metadata.queue_target(&queue.vhost, &queue.name).ok_or(MemberError::NotFound)?;
        self.remove_member(&target, uid, Safety::KeepMajority).await
    }

    /// The node for the next member of a queue that has too few: the least loaded one in the zone where the queue has
    /// the fewest. A queue of odd size grows only if there are nodes for two more members, since one more adds no fault
    /// tolerance.
    fn node_to_grow_to(
        &self,
        queue: &Queue,
        version: MachineVersion,
        settings: &Reconciliation,
        loads: &HashMap<NodeId, usize>,
    ) -> Option<Arc<Stored<Node>>> {
        if !Capabilities::of(queue.kind).quorum_arguments {
            return None;
        }
        let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
        let policies = policy::merged(&self.metadata.queue_policies(&queue.vhost, &queue.name, queue.kind));
        let target = settings.target_size.max(policy::target_group_size(&arguments, &policies))?;
        let size = queue.members.len();
        if size >= target {
            return None;
        }

        let has = |node: NodeId| queue.members.iter().any(|m| m.node == node);
        let nodes = self.metadata.nodes();
        let away = self.maintenance.nodes_in_maintenance();
        let free: Vec<_> = nodes
            .iter()
            .filter(|n| {
                !has(n.id)
                    && self.queue_transport.is_up(n.id)
                    && !away.contains(&n.id)
                    && self.knows_version(n.id, version)
            })
            .collect();
        if size % 2 == 1 && free.len() < 2 {
            return None;
        }

        let zones = self.zones_by(&arguments, &policies);
        let members: Vec<NodeId> = queue.members.iter().map(|m| m.node).collect();
        let load = |id: NodeId| (zones.occupancy(id, &members), loads.get(&id).copied().unwrap_or_default());
        free.into_iter().min_by_key(|n| load(n.id)).cloned()
    }

    /// How many members of quorum queues each node has.
    pub(crate) fn members_by_node(&self) -> HashMap<NodeId, usize> {
        let mut loads: HashMap<NodeId, usize> = HashMap::new();
        for target in self.metadata.projections().load().queues() {
            target.with_members(|member| *loads.entry(member.node).or_default() += 1);
        }
        loads
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records;
    use warren_proto::ids::Incarnation;
    use warren_raft::log_store::Member;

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
