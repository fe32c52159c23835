//! Deletes a queue only if it is empty, with no gap between the check and the deletion.
//!
//! The queue has the messages and the metadata has its record, so no single write can do both. Instead:
//!
//! 1. The record is *sealed*. A sealed queue takes no publishes and no new consumers, and their sessions retry.
//! 2. The queue's nodes confirm that they have the seal. The queue then applies all that it has taken, and is counted.
//! 3. The record is deleted if it is unchanged. If the queue has to stay, it is unsealed.
//!
//! Unsealing changes the record, so any node may do it at any time, and safety depends on no clock.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use warren_cluster::metadata::WriteError;
use warren_error::{BrokerError, Unavailable};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Queue, QueueKind, Stored};
use warren_metastore::tree::MetaError;
use warren_proto::ids::{GroupId, NodeId, Reference};
use warren_queue_host::queue_rpc::protocol::QueueStats;
use warren_raft::defect::Defect;

use super::rules::ATTEMPTS;
use super::{Topology, write_failed};

const OPERATION: &str = "deleting queue";

/// The revision of each sealed queue's record.
pub(super) type Seals = HashMap<GroupId, Reference>;

/// What a conditional deletion is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletion<'a> {
    /// A client's `if-empty`, which has to work with a majority of the replicas.
    IfEmpty,
    /// A deletion by a tool, which needs the seal on every replica's disk. A replica that restarts without the seal
    /// could be elected, and confirm a publish between the count and the deletion.
    Prune,
    /// Like `Prune`, for the holding queue of the named exchange. The exchange is deleted with it.
    PruneExchange(&'a str),
}

impl Topology {
    /// Deletes a queue unless `check` refuses its final state. The caller has checked permissions, and has applied
    /// `check` once, so that a queue in use is not held up.
    pub(super) async fn delete_queue_if<E: From<BrokerError>>(
        &self,
        target: &QueueTarget,
        deletion: Deletion<'_>,
        timeout: Duration,
        check: &(dyn Fn(&QueueStats) -> Result<(), E> + Sync),
    ) -> Result<(), E> {
        // An MQTT QoS 0 queue needs no seal, since it may lose messages anyway.
        if target.kind == QueueKind::MqttQos0 {
            return self.delete_queue(&target.record()).await.map_err(E::from);
        }

        let result = self.seal_and_delete(target, deletion, timeout, check).await;
        // Succeed if the queue is gone, even after an error: another request may have deleted it.
        let Some(record) = self.metadata.queue_of_group(target.group) else { return Ok(()) };
        if result.is_err() && record.is_sealed() {
            // If unsealing fails, `lift_stale_seals` unseals the queue later.
            let _ = self.set_seal(&record, false).await;
        }
        result
    }

    async fn seal_and_delete<E: From<BrokerError>>(
        &self,
        target: &QueueTarget,
        deletion: Deletion<'_>,
        timeout: Duration,
        check: &(dyn Fn(&QueueStats) -> Result<(), E> + Sync),
    ) -> Result<(), E> {
        let failed = |error| write_failed(error, OPERATION, &target.name);
        let unavailable = |cause: &str| {
            let object = target.name.to_string();
            E::from(BrokerError::from(Unavailable::WriteFailed {
                operation: OPERATION,
                object,
                cause: cause.to_owned(),
            }))
        };

        for _ in 0..ATTEMPTS {
            let Some(record) = self.metadata.queue_of_group(target.group) else { return Ok(()) };
            if !record.is_sealed() {
                self.set_seal(&record, true).await.map_err(failed)?;
                continue;
            }

            let mut nodes: Vec<NodeId> = record.members.iter().map(|member| member.node).collect();
            nodes.extend(target.location().sole_node());
            let replicas = nodes.len();
            let informed = if deletion == Deletion::IfEmpty || Defect::UnsyncedSeal.is_injected() {
                self.metadata.await_revision(nodes, record.mod_revision, timeout).await.map_err(failed)?
            } else {
                self.metadata.await_stored(nodes, timeout).await.map_err(failed)?
            };
            if deletion != Deletion::IfEmpty && informed.len() < replicas {
                return Err(unavailable("a replica is unreachable"));
            }

            let counted = self.router.linearizable_stats(target, timeout).await?;
            let Some((_, stats)) = counted.filter(|(leader, _)| informed.contains(leader)) else { continue };
            check(&stats)?;

            let write = match deletion {
                Deletion::IfEmpty | Deletion::Prune => record.delete_if_unchanged(record.mod_revision),
                Deletion::PruneExchange(name) => record.delete_exchange_if_unchanged(name, record.mod_revision),
            };
            self.metadata.attribute_legacy_deletion(target.group);
            if self.metadata.write(write).await.map_err(failed)?.changed() {
                return Ok(());
            }
        }

        Err(unavailable("it is being modified concurrently"))
    }

    /// Does nothing if the record has changed.
    async fn set_seal(&self, record: &Stored<Queue>, is_sealed: bool) -> Result<(), WriteError> {
        match self.metadata.write(record.with_seal(is_sealed).update(record.mod_revision)).await {
            Err(WriteError::Refused(MetaError::MismatchingNode { .. } | MetaError::NodeNotFound { .. })) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Lifts the seals that the `previous` scan saw too, since their deletions were cancelled or ended with their
    /// nodes. Returns those for the next scan.
    pub(super) async fn lift_stale_seals(&self, queues: &[Arc<Stored<Queue>>], previous: &Seals) -> Seals {
        let mut seals = Seals::new();
        for queue in queues {
            if !queue.is_sealed() {
                continue;
            }
            seals.insert(queue.group, queue.mod_revision);
            if previous.get(&queue.group) == Some(&queue.mod_revision) && self.metadata.has_majority() {
                let _ = self.set_seal(queue, false).await;
            }
        }
        seals
    }
}
