//! Pausing and resuming a queue's deliveries.

use warren_cluster::events::Attributed;
use warren_cluster::metadata::WriteError;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Pause, QueueKind};
use warren_metastore::tree::MetaError;
use warren_queue_host::queue_rpc::protocol::QueueRequest;
use warren_queues::PauseEpoch;

use super::AdminError;
use crate::access::Permission;
use crate::operations::holding::check_not_holding;
use crate::operations::rules::ATTEMPTS;
use crate::operations::{Actor, Topology};

impl Topology {
    /// Stops or resumes a queue's deliveries, and returns once the queue has done so. Safe to repeat. A user needs
    /// configure and read permission.
    #[warren_env::boxed]
    pub async fn set_paused(&self, actor: &Actor, vhost: &str, name: &str, paused: bool) -> Result<(), AdminError> {
        self.authorised_queue(actor, Permission::Configure, vhost, name).await?;
        let queue = self.authorised_queue(actor, Permission::Read, vhost, name).await?;
        check_not_holding(&queue.record())?;
        if !matches!(queue.kind, QueueKind::Classic | QueueKind::Quorum) {
            return Err(AdminError::NotPausable { name: name.to_owned(), kind: queue.kind.name() });
        }

        let epoch = self.record_pause(actor, &queue, paused).await?;
        // The queue would pick the change up from its record anyway. This call waits until it has taken effect.
        let applied = self.router.call_queue(self.router.nobody(), &queue, QueueRequest::Pause(epoch)).await;
        applied.map(drop).map_err(AdminError::PausePending)
    }

    async fn record_pause(&self, actor: &Actor, queue: &QueueTarget, paused: bool) -> Result<PauseEpoch, AdminError> {
        let vhost = &*queue.vhost;
        let name = &*queue.name;
        for _ in 0..ATTEMPTS {
            // Look the queue up by its group: a new queue of the same name has pause epochs of its own.
            let missing = || AdminError::NoSuchQueue { vhost: vhost.to_owned(), name: name.to_owned() };
            let stored = self.metadata.queue_of_group(queue.group).ok_or_else(missing)?;
            let mut pause = stored.pause();
            if pause.is_paused() != paused {
                let at_ms = warren_env::time::wall_ms();
                pause = Pause { epoch: pause.epoch + 1, user: actor.name().to_owned(), at_ms };
            }
            let epoch = PauseEpoch(pause.epoch);

            // Write the record even if nothing seems to change, since this node's copy may be out of date.
            match self.metadata.write(stored.with_pause(pause).update(stored.mod_revision)).by(actor.name()).await {
                Ok(_) => {
                    tracing::info!(%actor, queue = name, vhost, "queue {}", if paused { "paused" } else { "resumed" });
                    return Ok(epoch);
                }
                Err(WriteError::Refused(MetaError::MismatchingNode { .. } | MetaError::NodeNotFound { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(AdminError::Contended(name.to_owned()))
    }
}
