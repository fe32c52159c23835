//! Deletes this node's queues that have lost their exclusive connection or their last consumer, or that have expired.
//!
//! They are deleted at once if the metadata has a majority. Otherwise they drop their messages, and a periodic scan
//! retries. The scan goes by the stored records, so it also finds a queue whose declaration timed out and was committed
//! later. It also lifts the [seals](super::seal) of deletions that were interrupted.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_cluster::events::{Attributed, RequestDetails};
use warren_error::BrokerError;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, DestinationKind, Queue, Stored};
use warren_proto::ids::GroupId;
use warren_replication::replicas::AT_ONCE;

use super::seal::Seals;
use crate::operations::Topology;

/// Interval between scans.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failed attempt, at first; it doubles each time, up to [`POLL_INTERVAL`].
const PAUSE: Duration = Duration::from_millis(200);
/// How long a scan waits to learn that the metadata has a majority.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the broker is dropped. `left` yields the queues that ask to be deleted. `dead` has those of the previous
/// process that could not be deleted at boot.
pub(crate) async fn run(
    topology: Weak<Topology>,
    left: &mut mpsc::UnboundedReceiver<GroupId>,
    mut dead: HashSet<GroupId>,
) {
    let mut pause = if dead.is_empty() { POLL_INTERVAL } else { PAUSE };
    let mut look_at = Instant::now() + pause;
    let mut seals = Seals::new();
    loop {
        let mut new = Vec::new();
        tokio::select! {
            biased;
            // The scan comes first, so that a steady stream of requests cannot starve it.
            () = tokio::time::sleep_until(look_at) => {}
            count = left.recv_many(&mut new, AT_ONCE) => if count == 0 {
                return;
            },
        }

        let Some(topology) = topology.upgrade() else { return };
        if new.is_empty() {
            topology
                .classic
                .end_those_that(|node| crate::forget::has_left(&topology.metadata, &topology.queue_transport, node));
            topology.classic.drop_evicted_consumers();

            let queues = topology.metadata.queues();
            seals = topology.lift_stale_seals(&queues, &seals).await;

            let orphans = topology.orphans(queues, &dead);
            let failed = match orphans.is_empty() {
                true => HashSet::new(),
                // Without a majority, one failed read is much quicker than a timed-out write for each queue.
                false => match topology.metadata.fence(FENCE_TIMEOUT).await {
                    Ok(()) => topology.delete_orphans(orphans).await,
                    Err(_) => orphans.iter().map(|queue| queue.group).collect(),
                },
            };

            dead.retain(|group| failed.contains(group));
            pause = if failed.is_empty() { POLL_INTERVAL } else { (pause * 2).min(POLL_INTERVAL) };
            look_at = Instant::now() + pause;
        } else {
            let queues: Vec<_> = new.into_iter().filter_map(|group| topology.metadata.queue_of_group(group)).collect();

            // The history gets only the depths of durable queues, since the others have dropped their messages already.
            let durable: Vec<GroupId> = queues.iter().filter(|queue| queue.durable).map(|queue| queue.group).collect();
            let depths =
                topology.classic.stats(Some(&durable)).into_iter().map(|(group, stats)| (group, stats.messages()));
            let details = RequestDetails::of(None, depths);

            let failed = topology.delete_orphans(queues).with_details(details).await;
            if !failed.is_empty() {
                dead.extend(failed);
                pause = PAUSE;
                look_at = look_at.min(Instant::now() + pause);
            }
        }
    }
}

impl Topology {
    /// Completes the pending queue deletes that would take an auto-delete exchange along, so that none of them removes
    /// it after a declare has found it. Stops at the first bound queue that stays.
    pub(super) async fn finish_deletes_behind(&self, vhost: &str, exchange: &str) -> Result<(), BrokerError> {
        while let Some(queue) = self.queue_that_keeps(vhost, exchange)
            && self.router.is_being_deleted(&queue).await
        {
            self.delete_queue(&queue.record()).await?;
        }
        Ok(())
    }

    /// A queue whose binding keeps an auto-delete exchange alive, directly or through other auto-delete exchanges.
    fn queue_that_keeps(&self, vhost: &str, exchange: &str) -> Option<Arc<QueueTarget>> {
        let view = self.metadata.projections().peek();
        let mut name = Arc::<str>::from(exchange);
        let mut seen = HashSet::new();
        while view.exchange(vhost, &name)?.record().auto_delete && seen.insert(Arc::clone(&name)) {
            let binding = Binding::first_from(view.tree(), vhost, &name, 1).pop()?;
            match binding.destination_kind {
                DestinationKind::Queue => return view.queue(vhost, &binding.destination).cloned(),
                DestinationKind::Exchange => name = binding.destination,
            }
        }
        None
    }

    /// Whether a queue is exclusive to a connection of this node that has ended.
    pub(super) fn lost_its_owner(&self, queue: &Queue) -> bool {
        queue.exclusive_owner.is_some_and(|owner| {
            let lives = owner.incarnation == self.sessions.incarnation() && self.connections.contains(owner.connection);
            owner.node == self.me && !lives
        })
    }

    fn orphans(&self, queues: Vec<Arc<Stored<Queue>>>, dead: &HashSet<GroupId>) -> Vec<Arc<Stored<Queue>>> {
        queues.into_iter().filter(|queue| self.lost_its_owner(queue) || dead.contains(&queue.group)).collect()
    }

    /// Returns the queues that could not be deleted.
    async fn delete_orphans(&self, queues: Vec<Arc<Stored<Queue>>>) -> HashSet<GroupId> {
        if let Err(error) = self.delete_queues(&queues).await {
            tracing::warn!(queues = queues.len(), %error, "queues that nobody owns any more were not all deleted yet");
        }
        let left = queues.iter().map(|queue| queue.group).filter(|group| self.metadata.has_queue(*group));
        left.inspect(|group| self.classic.retire(*group)).collect()
    }

    /// Deletes the queues that cannot have survived this node's restart: transient classic ones, and exclusive ones.
    /// Returns those that could not be deleted.
    pub(crate) async fn delete_own_dead_queues(&self) -> HashSet<GroupId> {
        let dead = |queue: &Queue| match queue.exclusive_owner {
            Some(owner) => owner.node == self.me && owner.incarnation != self.sessions.incarnation(),
            None => !queue.location().is_group() && queue.home == self.me && !queue.durable,
        };
        self.delete_orphans(self.metadata.queues().into_iter().filter(|queue| dead(queue)).collect()).await
    }
}
