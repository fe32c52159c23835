//! Discarding the dead letters that wait in their source queue.

use warren_cluster::metadata::WriteError;
use warren_metastore::records::QueueKind;

use super::AdminError;
use crate::access::Permission;
use crate::operations::{Actor, Topology, write_failed};

impl Topology {
    /// Drops the dead letters of a queue that have no route, or whose target takes none, and leaves its other messages.
    /// In an exchange's holding queue it drops the released messages that wait. Returns how many copies were dropped. A
    /// user needs read permission, as for a purge.
    #[warren_env::boxed]
    pub async fn discard_dead_letters(&self, actor: &Actor, vhost: &str, name: &str) -> Result<u64, AdminError> {
        let queue = self.authorised_queue(actor, Permission::Read, vhost, name).await?;
        if self.metadata.is_standby_vhost(vhost) {
            return Err(write_failed(WriteError::Standby, "discarding the dead letters of queue", name).into());
        }
        if !matches!(queue.kind, QueueKind::Classic | QueueKind::Quorum) {
            return Ok(0);
        }

        let discarded = self.hosts.discard_waiting_letters(queue.group).await;
        let count = discarded.ok_or_else(|| AdminError::DiscardUnconfirmed(name.to_owned()))?;
        tracing::info!(%actor, queue = name, vhost, count, "discarded dead letters");
        Ok(count)
    }
}
