//! Stores the default number of replicas with the queues that lack it: those of earlier releases, and those that have
//! become durable since their declaration.
//!
//! The node that serves a queue writes its own setting, once. Conversions then follow from the record alone.

use std::sync::{Arc, Weak};

use warren_cluster::metadata::WriteError;
use warren_cluster::metadata::batch::{FEW, Item, write_all};
use warren_metastore::records::{Location, Queue, Stored};
use warren_raft::machine::Role;

use super::{Mirroring, SCAN_INTERVAL};
use crate::placement::takes_default_replicas;

/// An allowance for the bytes of a record beyond its names and arguments.
const RECORD_BYTES: usize = 256;

/// Runs until the broker is gone. It is a task of its own, since a frozen queue must not wait for its writes.
#[warren_env::boxed]
pub async fn run(mirroring: Weak<Mirroring>) {
    loop {
        warren_env::tick::sleep(SCAN_INTERVAL).await;
        let Some(mirroring) = mirroring.upgrade() else { return };
        match mirroring.store_defaults().await {
            // A refusal means that a record has changed meanwhile. The next round reads it again.
            Ok(()) | Err(WriteError::Refused(_)) => {}
            Err(error) => tracing::warn!(%error, "failed to store default replicas, will retry"),
        }
    }
}

impl Mirroring {
    async fn store_defaults(&self) -> Result<(), WriteError> {
        if self.placer.flag_missing_for_replicas().is_some() || !self.metadata.has_majority() {
            return Ok(());
        }
        let mut queues = self.metadata.queues();
        queues.retain(|queue| self.lacks_default(queue));
        if queues.is_empty() {
            return Ok(());
        }

        let replicas = self.config.classic_replicas;
        let store = |(index, stored): (usize, &Arc<Stored<Queue>>)| {
            let mut queue = stored.record.clone();
            queue.set_default_replicas(replicas);
            let bytes = 2 * (queue.vhost.len() + queue.name.len()) + queue.arguments.len() + RECORD_BYTES;
            Item { index, write: queue.update(stored.mod_revision), bytes }
        };
        let writes = Box::new(queues.iter().enumerate().map(store));
        write_all(&self.metadata, writes, FEW, |_| {}).await.map_err(|refused| refused.error)?;
        tracing::info!(queues = queues.len(), replicas, "stored default replicas with existing classic queues");
        Ok(())
    }

    fn lacks_default(&self, queue: &Queue) -> bool {
        let is_served_here = || match queue.location() {
            Location::Group => self.queues.role(queue.group) == Some(Role::Leader),
            Location::Local(home) | Location::Converting(home) => home == self.me,
        };
        takes_default_replicas(queue)
            && queue.default_replicas().is_none()
            && is_served_here()
            && !self.metadata.is_standby_vhost(&queue.vhost)
    }
}
