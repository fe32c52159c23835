//! Deletes queues whose `x-expires` has elapsed.

use std::sync::Weak;
use std::time::Duration;

use tokio::sync::mpsc;
use warren_cluster::events::{Attributed, RequestDetails};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use crate::operations::Topology;

/// Age at which a report of an unused queue is stale.
const MAX_REPORT_AGE: Duration = Duration::from_secs(2);
/// How long to wait for a queue's depth. It is short because the other reports go stale meanwhile.
const COUNT_TIMEOUT: Duration = Duration::from_millis(200);

/// Deletes the queues that their leaders report as unused. Runs until the broker is dropped.
pub(crate) async fn run(topology: Weak<Topology>, unused: &mut mpsc::UnboundedReceiver<(GroupId, Instant)>) {
    while let Some((group, noted)) = unused.recv().await {
        let Some(topology) = topology.upgrade() else { return };

        // Count for the history first, so that no wait comes between the check of the report's age and the deletion.
        let counted = tokio::time::timeout(COUNT_TIMEOUT, topology.hosts.local_stats(Some(&[group]))).await;
        let depth = counted.unwrap_or_default().pop().map(|(group, stats)| (group, stats.messages()));

        if noted.elapsed() > MAX_REPORT_AGE {
            // The queue may be in use by now. If not, its leader reports it again.
            continue;
        }
        let Some(queue) = topology.metadata.queue_of_group(group) else { continue };
        if topology.metadata.is_standby_vhost(&queue.vhost) {
            continue;
        }

        match topology.delete_queue(&queue).with_details(RequestDetails::of(None, depth)).await {
            Ok(()) => {
                tracing::info!(queue = %queue.name, vhost = %queue.vhost, "expired queue deleted");
            }
            // The queue's leader will report the expiry again.
            Err(error) => {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to delete expired queue, will retry");
            }
        }
    }
}
