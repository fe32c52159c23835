//! Tracks the exclusive queues of a connection.

use std::sync::Arc;

use warren_cluster::metadata::Metadata;
use warren_metastore::projections::QueueTarget;

/// The exclusive queues of a connection.
#[derive(Debug, Default)]
pub struct OwnQueues {
    /// Some may be gone.
    queues: Vec<Arc<QueueTarget>>,
    /// With so many, those that are gone are forgotten.
    look_at: usize,
}

impl OwnQueues {
    /// Fewer are not looked through.
    const FEW: usize = 16;

    /// Notes a queue that the connection has declared.
    pub fn add(&mut self, queue: Arc<QueueTarget>, metadata: &Metadata) {
        if self.queues.len() >= self.look_at.max(Self::FEW) {
            self.queues.retain(|queue| metadata.has_queue(queue.group));
            self.look_at = self.queues.len() * 2;
        }
        self.queues.push(queue);
    }

    /// Those that are still there.
    pub fn left(mut self, metadata: &Metadata) -> Vec<Arc<QueueTarget>> {
        self.queues.retain(|queue| metadata.has_queue(queue.group));
        self.queues
    }
}
