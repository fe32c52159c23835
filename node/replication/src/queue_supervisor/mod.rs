//! Starts and stops this node's replicas, so that they match the metadata.
//!
//! It follows changes, and makes a periodic full comparison in case it has missed one. A replica's data is deleted only
//! when the deletion of its queue is seen. Data whose queue is merely absent from the metadata goes into quarantine.

mod quarantine;
mod rejoin;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::mpsc;
use tracing::field::display;
use warren_cluster::alarms::Alarms;
use warren_cluster::metadata::{Metadata, Observer};
use warren_metastore::records::{Delta, Queue, Stored};
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_raft::runtime::Host;

use crate::ReplicationConfig;
use crate::replicas::Replicas;
use crate::replicas::reconcile::SeenDifferences;

/// How often everything is compared.
const COMPARE_EVERY: Duration = Duration::from_secs(30);

/// Members that are started or removed together, so that each does not wait for its shard in turn.
const MAX_BATCH: usize = 128;

/// The time within which a group usually elects a new leader.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Something that may need a queue started or ended here.
#[derive(Debug, Clone)]
pub enum QueueChange {
    /// A replicated queue was declared.
    Created(GroupId),
    /// A queue's record changed: perhaps its members did.
    Changed(GroupId),
    /// A queue was deleted.
    Deleted(Box<Queue>),
    /// A group has data on this node that cannot be read.
    Corrupted(GroupId),
    /// Anything may have changed.
    Compare,
}

/// Queues changes of replicated queues for [`run`]: starting and removing their members waits for the disk.
pub struct Changes(pub mpsc::UnboundedSender<QueueChange>);

impl Observer for Changes {
    fn queue_changed(&self, delta: &Delta<Queue>) {
        // Both the old and the new record count, since a classic queue gains and loses its members with a policy.
        let has_members = delta.old.iter().chain(&delta.new).any(|queue| !queue.location().is_local());
        let send = |change: fn(GroupId) -> QueueChange, queue: Option<&Stored<Queue>>| {
            if let Some(queue) = queue.filter(|_| has_members) {
                let _ = self.0.send(change(queue.group));
            }
        };
        if let Some(queue) = delta.removed().filter(|queue| !queue.location().is_local()) {
            let _ = self.0.send(QueueChange::Deleted(Box::new(queue.record.clone())));
        }
        // A standby's placeholder gets a new group when it moves, which its new node has to start.
        if let (Some(old), Some(new)) = (&delta.old, delta.changed())
            && old.group != new.group
        {
            let _ = self.0.send(QueueChange::Changed(new.group));
        }
        send(QueueChange::Changed, delta.changed());
        send(QueueChange::Created, delta.created());
    }
}

/// Runs until the broker is gone.
#[warren_env::boxed]
pub async fn run(supervisor: std::sync::Weak<QueueSupervisor>, changes: &mut mpsc::UnboundedReceiver<QueueChange>) {
    let mut compare = tokio::time::interval(COMPARE_EVERY);
    let mut repair: Option<tokio::task::JoinHandle<SeenDifferences>> = None;
    compare.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut next = None;
    loop {
        let change = match next.take() {
            Some(change) => change,
            None => tokio::select! {
                change = changes.recv() => match change {
                    Some(change) => change,
                    None => return,
                },
                _ = compare.tick() => QueueChange::Compare,
            },
        };
        let Some(supervisor) = supervisor.upgrade() else { return };

        let mut repair_after = None;
        match change {
            // A replayed log names queues and members that are long gone, so each change is checked against the current
            // metadata.
            QueueChange::Created(group) | QueueChange::Changed(group) => {
                let mut groups = BTreeSet::from([group]);
                next = take_alike(changes, &change, &mut groups);
                join_all(groups.into_iter().map(|group| supervisor.follow_members(group))).await;
                if matches!(change, QueueChange::Created(_)) {
                    supervisor.replicas.may_grow().notify_one();
                }
            }
            QueueChange::Deleted(queue) if !supervisor.exists(queue.group) => {
                supervisor.hosts.report_deleted_member(&queue).await;
                supervisor.hosts.retire_member(&queue).await;
            }
            QueueChange::Deleted(_) => {}
            QueueChange::Corrupted(group) => {
                supervisor.stop_corrupt_replica(group);
                repair_after = Some(FAILOVER_TIMEOUT);
            }
            QueueChange::Compare => {
                supervisor.compare_queues(changes.is_empty()).await;
                repair_after = Some(Duration::ZERO);
            }
        }
        if supervisor.quarantine.has_foreign() {
            repair_after = repair_after.or(Some(Duration::from_millis(1)));
        }

        // Repairs can wait long for leaders and for the disk, so they run in a task of their own, one at a time.
        if let Some(pause) = repair_after
            && repair.as_ref().is_none_or(tokio::task::JoinHandle::is_finished)
        {
            let seen = match repair.take() {
                Some(ended) => ended.await.unwrap_or_default(),
                None => SeenDifferences::default(),
            };
            let supervisor = Arc::clone(&supervisor);
            repair = Some(tokio::spawn(async move {
                tokio::time::sleep(pause).await;
                supervisor.complete_members().await;
                supervisor.set_foreign_aside().await;
                supervisor.set_unknown_aside().await;

                // Only periodic comparisons count as scans, so that a difference has time to resolve itself.
                if pause.is_zero() { supervisor.replicas.repair_records(seen).await } else { seen }
            }));
        }
    }
}

/// Adds the queues of the events at the head of `changes` to `groups`, while they are `Created` or `Changed` like
/// `first`. Returns the first other event, if it has taken one.
fn take_alike(
    changes: &mut mpsc::UnboundedReceiver<QueueChange>,
    first: &QueueChange,
    groups: &mut BTreeSet<GroupId>,
) -> Option<QueueChange> {
    while groups.len() < MAX_BATCH {
        match (first, changes.try_recv().ok()?) {
            (QueueChange::Created(_), QueueChange::Created(group))
            | (QueueChange::Changed(_), QueueChange::Changed(group)) => groups.insert(group),
            (_, other) => return Some(other),
        };
    }
    None
}

/// Starts, stops and quarantines this node's replicas.
pub struct QueueSupervisor {
    me: NodeId,
    incarnation: u64,
    metadata: Metadata,
    queues: Host<GroupMachine>,
    classic: Arc<ClassicHost>,
    hosts: Arc<QueueHosts>,
    config: Arc<ReplicationConfig>,
    alarms: Arc<Alarms>,
    quarantine: Arc<Quarantine>,
    replicas: Arc<Replicas>,
}

impl QueueSupervisor {
    /// A supervisor that does nothing until it is passed to [`run`].
    pub fn new(
        hosts: &Arc<QueueHosts>,
        config: &Arc<ReplicationConfig>,
        alarms: &Arc<Alarms>,
        quarantine: &Arc<Quarantine>,
        replicas: &Arc<Replicas>,
    ) -> Self {
        QueueSupervisor {
            me: hosts.me,
            incarnation: hosts.incarnation,
            metadata: hosts.metadata.clone(),
            queues: hosts.quorum.clone(),
            classic: Arc::clone(&hosts.classic),
            hosts: Arc::clone(hosts),
            config: Arc::clone(config),
            alarms: Arc::clone(alarms),
            quarantine: Arc::clone(quarantine),
            replicas: Arc::clone(replicas),
        }
    }

    /// Makes the local member match the queue's record. If the record has another member on this node, the old one was
    /// replaced while the node was away, and its data is quarantined first.
    async fn follow_members(&self, group: GroupId) {
        // Read the local member before the record. In the other order, a member that starts in between would seem to be
        // missing from the record.
        let local = self.queues.status(group).map(|s| s.me);
        let Some(queue) = self.metadata.queue_of_group(group) else { return };
        let own = queue.members.iter().find(|m| m.node == self.me).map(|m| m.uid);

        if local.is_some() && local != own {
            // Quarantine the data instead of deleting it if the member was replaced, or if the record comes from the
            // legacy store, whose copies may have diverged.
            if own.is_some() || self.metadata.is_legacy() {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, "local replica was replaced");
                if let Err(error) = self.queues.close_group(queue.group) {
                    tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to stop replaced replica, will retry");
                }
                self.quarantine.note_foreign(queue.group);
                return;
            }
            tracing::info!(queue = %queue.name, vhost = %queue.vhost, "local replica removed from queue");
            self.hosts.remove_member(queue.group).await;
        }

        self.replicas.start_here(&queue).await;
    }

    /// Stops a corrupt replica at once, so that it neither leads nor votes with data that it cannot read.
    fn stop_corrupt_replica(&self, group: GroupId) {
        let record = self.metadata.queue_of_group(group);
        let (queue, vhost) = record.as_ref().map(|queue| (display(&queue.name), display(&queue.vhost))).unzip();
        match self.queues.close_group(group) {
            Ok(()) => tracing::warn!(queue, vhost, %group, "stopping corrupt replica"),
            Err(error) => tracing::error!(queue, vhost, %group, %error, "failed to stop corrupt replica, will retry"),
        }
    }

    fn exists(&self, group: GroupId) -> bool {
        self.metadata.has_queue(group)
    }

    /// Compares the local replicas with the metadata. `settled` says that no changes are pending.
    #[warren_env::boxed]
    pub async fn compare_queues(&self, settled: bool) {
        for queue in self.metadata.queues() {
            self.follow_members(queue.group).await;
        }
        self.classic.quarantine_unknown();
        self.quarantine_unknown(settled).await;
    }
}
