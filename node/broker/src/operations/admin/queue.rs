//! Purging and deleting queues from outside a client connection.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::events::{Attributed, RequestDetails, Requester};
use warren_metastore::projections::QueueTarget;
use warren_queue_host::queue_rpc::protocol::QueueStats;

use super::AdminError;
use crate::access::{Permission, Resource};
use crate::operations::queue::{is_topic_subscription, locked};
use crate::operations::seal::Deletion;
use crate::operations::{Actor, Topology};

/// What must hold for a queue to be deleted.
#[derive(Debug, Clone, Copy, Default)]
pub struct DeleteConditions {
    /// It has no messages in any state. Unacknowledged ones count, since they return if their consumer fails.
    pub if_empty: bool,
    /// For `if_empty`, every replica has to be reachable, and not only a majority.
    pub needs_all_replicas: bool,
    /// It has no consumers.
    pub if_unused: bool,
}

impl DeleteConditions {
    fn check(self, queue: &QueueTarget, stats: &QueueStats) -> Result<(), AdminError> {
        let vhost = queue.vhost.to_string();
        let name = queue.name.to_string();
        if self.if_empty && stats.messages() + stats.gates.scheduled + stats.results > 0 {
            return Err(AdminError::QueueNotEmpty { vhost, name });
        }
        if self.if_unused && !stats.consumers.is_empty() {
            return Err(AdminError::QueueInUse { vhost, name });
        }
        Ok(())
    }
}

impl Topology {
    /// Looks up a queue that must exist.
    pub fn existing_queue(&self, vhost: &str, name: &str) -> Result<Arc<QueueTarget>, AdminError> {
        self.accounts.existing_vhost(vhost)?;
        let missing = || AdminError::NoSuchQueue { vhost: vhost.to_owned(), name: name.to_owned() };
        self.metadata.queue_target(vhost, name).ok_or_else(missing)
    }

    /// Drops a queue's ready messages and returns their number. A user needs read permission.
    #[warren_env::boxed]
    pub async fn purge_queue_as(&self, actor: &Actor, vhost: &str, name: &str) -> Result<u64, AdminError> {
        let queue = self.authorised_queue(actor, Permission::Read, vhost, name).await?;
        let messages = self.purge(&queue, actor.name()).await?;
        tracing::info!(%actor, queue = name, vhost, messages, "queue purged");
        Ok(messages)
    }

    /// Deletes a queue and returns its number of ready messages, waiting up to `timeout` for that count. A user needs
    /// configure permission.
    #[warren_env::boxed]
    pub async fn delete_queue_as(
        &self,
        actor: &Actor,
        vhost: &str,
        name: &str,
        conditions: DeleteConditions,
        timeout: Duration,
    ) -> Result<u64, AdminError> {
        let (queue, stats) = self.check_deletion(actor, vhost, name, conditions, timeout).await?;
        let depth = stats.as_ref().map(|stats| (queue.group, stats.messages()));
        let stats = stats.unwrap_or_else(|| {
            tracing::warn!(
                queue = name,
                vhost,
                user = actor.name(),
                "deleting unavailable queue, which may have messages"
            );
            QueueStats::default()
        });
        let check = |stats: &QueueStats| conditions.check(&queue, stats);

        super::recheck_unprotected(&self.metadata, &queue.record(), stats.messages()).await?;
        let details = RequestDetails::of(Requester::current(), depth);
        if conditions.if_empty {
            let deletion = if conditions.needs_all_replicas { Deletion::Prune } else { Deletion::IfEmpty };
            self.delete_queue_if::<AdminError>(&queue, deletion, timeout, &check)
                .by(actor.name())
                .with_details(details)
                .await?;
        } else {
            self.delete_queue(&queue.record()).by(actor.name()).with_details(details).await?;
        }
        tracing::info!(%actor, queue = name, vhost, messages = stats.ready, "queue deleted");
        Ok(stats.ready)
    }

    /// The checks of [`delete_queue_as`](Self::delete_queue_as), which change nothing. Returns the queue, and its counts if
    /// it answers.
    #[warren_env::boxed]
    pub async fn check_deletion(
        &self,
        actor: &Actor,
        vhost: &str,
        name: &str,
        conditions: DeleteConditions,
        timeout: Duration,
    ) -> Result<(Arc<QueueTarget>, Option<QueueStats>), AdminError> {
        let queue = self.authorised_queue(actor, Permission::Configure, vhost, name).await?;
        self.check_deletable(&queue.record())?;
        super::check_unprotected(&self.metadata, &queue.record())?;

        let counted = match conditions.if_empty {
            true => self.router.settled_stats(&queue, timeout).await,
            false => self.router.queue_stats(&queue, timeout).await,
        };
        match counted {
            Ok(stats) => conditions.check(&queue, &stats).map(|()| (queue, Some(stats))),
            Err(error) if conditions.if_empty || conditions.if_unused => Err(error.into()),
            // A queue without a leader can still be deleted unconditionally.
            Err(_) => Ok((queue, None)),
        }
    }

    /// Deletes an exchange unless its holding `queue` has messages. The caller has checked permissions.
    #[warren_env::boxed]
    pub async fn delete_exchange_if_empty(
        &self,
        exchange: &str,
        queue: &QueueTarget,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        let check = |stats: &QueueStats| match stats.messages() + stats.gates.scheduled {
            0 => Ok(()),
            _ => Err(AdminError::QueueNotEmpty { vhost: queue.vhost.to_string(), name: queue.name.to_string() }),
        };
        self.delete_queue_if::<AdminError>(queue, Deletion::PruneExchange(exchange), timeout, &check).await
    }

    /// Looks up a queue on which the actor has a permission.
    pub async fn authorised_queue(
        &self,
        actor: &Actor,
        permission: Permission,
        vhost: &str,
        name: &str,
    ) -> Result<Arc<QueueTarget>, AdminError> {
        match actor {
            Actor::Operator | Actor::Internal => {}
            Actor::User(user) => self.access.check(user, vhost, permission, Resource::Queue(name)).await?,
        }

        let queue = self.existing_queue(vhost, name)?;
        let record = queue.record();
        if let Actor::User(user) = actor {
            self.check_holder(user, permission, &record).await?;
        }
        // As in RabbitMQ, only the command line overrides a connection's exclusive use.
        if record.exclusive_owner.is_some() && matches!(actor, Actor::User(_)) && !is_topic_subscription(&record) {
            return Err(locked(&record).into());
        }
        Ok(queue)
    }
}
