//! Tells a drain or a stop which publishes of closed channels exist on this node alone.

use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;

use super::Destination;
use crate::queue_rpc::router::QueueRouter;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Publishes of closed channels that their queues have not taken.
#[derive(Debug)]
pub struct Undelivered {
    /// One of those queues.
    pub queue: Arc<QueueTarget>,
    /// Why the publishes are not being sent. `None` while they are.
    pub obstacle: Option<Obstacle>,
}

/// What keeps a backlog from being sent.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    /// The queue lacks these nodes, by their names.
    #[error("they wait for {}", .0.join(" and "))]
    AbsentNodes(Vec<String>),
    /// An alarm, a quota or a full disk.
    #[error("{0} holds them back")]
    Pressure(&'static str),
}

impl QueueRouter {
    /// What this node would lose if it stopped now. Copies for QoS 0 subscribers count only while they are being sent.
    pub fn undelivered(&self) -> Vec<Undelivered> {
        let closed = &self.closed_channels;
        let mut queues = Vec::new();
        queues.extend(closed.backlogs.lock().values().map(|held| (Arc::clone(&held.target), held.must_arrive, false)));
        queues.extend(closed.lingering.lock().values().map(|kept| (Arc::clone(&kept.queue), true, kept.awaits_room)));

        let describe = |(queue, must_arrive, awaits_room): (Arc<QueueTarget>, bool, bool)| {
            let obstacle = self.obstacle_to(&queue).or(awaits_room.then_some(Obstacle::Pressure("a full disk")));
            (must_arrive || obstacle.is_none()).then_some(Undelivered { queue, obstacle })
        };
        queues.into_iter().filter_map(describe).collect()
    }

    fn obstacle_to(&self, queue: &QueueTarget) -> Option<Obstacle> {
        if !self.is_absent(queue) {
            return self.closed_channels.pressure_on(&queue.vhost).map(Obstacle::Pressure);
        }
        let transport = self.queue_transport();
        let mut nodes = Destination::of(queue).nodes;
        nodes.retain(|node| !transport.is_up(*node) || self.is_expected_back(*node));
        Some(Obstacle::AbsentNodes(nodes.into_iter().map(|node| transport.name_of(node)).collect()))
    }

    /// Waits until nothing is [undelivered](Self::undelivered). Once none of it has been on its way for `patience`,
    /// returns what is left.
    #[warren_env::boxed]
    pub async fn await_backlogs(&self, patience: Duration) -> Vec<Undelivered> {
        let mut moved_at = Instant::now();
        loop {
            let left = self.undelivered();
            if left.iter().any(|publishes| publishes.obstacle.is_none()) {
                moved_at = Instant::now();
            } else if left.is_empty() || moved_at.elapsed() >= patience {
                return left;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
