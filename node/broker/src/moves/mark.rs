//! Reads the mark by which a tool finds out whether a queue has lost what it confirmed.

use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{DropCounts, QueueKind, QueueMark};
use warren_queues::Drops;

use super::queue_config;
use crate::node::QUEUE_TIMEOUT;
use crate::{Broker, BrokerError};

/// Asks the queue's leader. `None` for an MQTT mailbox, which keeps nothing.
#[warren_env::boxed]
pub async fn queue_mark(broker: &Broker, queue: &QueueTarget) -> Result<Option<QueueMark>, BrokerError> {
    let stats = broker.queue_stats(queue, QUEUE_TIMEOUT).await?;
    let mark = QueueMark {
        queue: Some(queue.group.0),
        is_replicated: queue.location().is_group(),
        depth: stats.messages(),
        has_consumers: stats.consumer_count() > 0,
        ..QueueMark::default()
    };
    // A stream cannot be purged, so its mark needs none of the fields below.
    if queue.kind == QueueKind::Stream {
        return Ok(Some(mark));
    }

    let config = queue_config(broker, queue);
    Ok(stats.continuity.map(|ids| QueueMark {
        purge: ids.purge,
        process: ids.process,
        boot: ids.boot,
        drops: Some(drop_counts(ids.drops)),
        message_ttl_ms: config.message_ttl_ms,
        max_length: config.max_length,
        max_length_bytes: config.max_length_bytes,
        ..mark
    }))
}

fn drop_counts(Drops { evicted, expired, length_raises, ttl_raises }: Drops) -> DropCounts {
    DropCounts { evicted, expired, length_raises, ttl_raises }
}
