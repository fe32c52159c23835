//! Warns when durable subscriptions without a subscriber fill the node.
//!
//! A client that subscribes under a new `id` each time leaves a queue behind that collects its topic for ever. Such a
//! queue looks like that of a client which will return, so nothing is deleted, and only the size is judged.

use std::sync::Weak;
use std::time::Duration;

use warren_broker::Broker;
use warren_broker::absent_sessions::{AbandonedSubscriptions, Abandonment};
use warren_broker::access::is_stomp_subscription;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

const INTERVAL: Duration = Duration::from_secs(30);
/// The share of the disk or memory at which to warn. It is low enough to leave time before an alarm blocks publishers.
const WARNING_PERCENT: u64 = 25;

/// Measures the subscriptions without a subscriber until the broker is dropped. Logs each rise to [`WARNING_PERCENT`].
pub async fn watch(broker: Weak<Broker>) {
    loop {
        warren_env::tick::sleep(INTERVAL).await;
        let Some(broker) = broker.upgrade() else { return };
        let found = measure(&broker).await;
        let before = broker.service::<AbandonedSubscriptions>().replace(found.clone());
        if let (None, Some(Abandonment { queues, resource, percent })) = (before, found) {
            tracing::warn!(
                queues,
                resource,
                percent,
                "durable STOMP subscriptions without a subscriber are filling this node; delete the queues whose \
                 clients will not return, and have such clients subscribe with auto-delete:true or x-expires"
            );
        }
    }
}

/// The larger of the subscriptions' shares of disk and of memory, if that share reaches [`WARNING_PERCENT`].
async fn measure(broker: &Broker) -> Option<Abandonment> {
    let mut usage = broker.queue_usage(&durable_subscriptions(broker)).await;
    usage.retain(|_, queue| !queue.has_consumers);
    if usage.is_empty() {
        return None;
    }

    // The queues of one topic can share their bodies, so cap the sum at the size of the queue stores.
    let disk = usage.values().map(|queue| queue.disk).sum::<u64>().min(broker.stored_queue_bytes().await);
    let memory: u64 = usage.values().map(|queue| queue.memory).sum();
    let resources = broker.alarms().stats();
    let disk_room = resources.disk_free.map_or(u64::MAX, |free| free.saturating_add(disk));

    let percentages = [("disk", disk, disk_room), ("memory", memory, resources.memory_limit)]
        .map(|(resource, taken, room)| (taken.saturating_mul(100) / room.max(1), resource));
    let (percent, resource) = percentages.into_iter().max().filter(|(percent, _)| *percent >= WARNING_PERCENT)?;
    Some(Abandonment { queues: usage.len(), resource: resource.to_owned(), percent })
}

/// Streams are left out, because they keep their messages with or without a subscriber.
fn durable_subscriptions(broker: &Broker) -> Vec<GroupId> {
    let view = broker.metadata().projections().load();
    let durable = view.queues().filter(|queue| queue.durable && queue.kind != QueueKind::Stream);
    durable.filter(|queue| is_stomp_subscription(&queue.record())).map(|queue| queue.group).collect()
}
