//! What listings show of a classic queue.
//!
//! The queue keeps the consumers of an evicted node, so that they go on if it returns. They hold nothing and get
//! nothing, so they are neither listed nor counted.

use super::queue::State;
use crate::evictions::Evictions;
use crate::queue_rpc::protocol::{ConsumerStats, ConsumerStatus, QueueStats};

/// The counts that the reply to a declare needs.
pub(super) fn counts(state: &State, evictions: &Evictions) -> QueueStats {
    let (ready, consumers) = state.machine.ready_and_consumers();
    let evicted: u64 = evictions.evicted().into_iter().map(|node| state.machine.consumers_on(node)).sum();
    QueueStats::of_declare(ready, consumers - evicted)
}

pub(super) fn stats(state: &State, is_durable: bool, evictions: &Evictions) -> QueueStats {
    let machine = &state.machine;
    let overview = machine.overview();
    let evicted = evictions.evicted();
    let present = machine.consumers().filter(|consumer| !evicted.contains(&consumer.id.session.node));
    let consumers = present.map(|consumer| ConsumerStats {
        tag: consumer.id.tag,
        session: consumer.id.session,
        ack_required: consumer.meta.ack,
        prefetch: if consumer.meta.ack { consumer.prefetch } else { 0 },
        status: match machine.active_consumer() {
            _ if consumer.cut_off => ConsumerStatus::Suspected,
            Some(active) if active == consumer.key => ConsumerStatus::SingleActive,
            Some(_) => ConsumerStatus::Waiting,
            None => ConsumerStatus::Up,
        },
        priority: consumer.priority,
        unacknowledged: Some(consumer.num_checked_out as u64),
        oldest_delivery: machine.oldest_delivery(consumer.key),
        arguments: consumer.meta.args,
        exclusive: consumer.exclusive,
        user: String::from_utf8_lossy(&consumer.meta.username).into_owned(),
    });

    let (transient, transient_bytes) = if is_durable { (0, 0) } else { (overview.messages, overview.bytes) };
    let (dead, dead_bytes) = state.dead_letters();
    QueueStats {
        gates: machine.gate_counts(),
        dead,
        dead_bytes,
        transient,
        transient_bytes,
        ready: overview.ready,
        unacknowledged: overview.unacked,
        ready_bytes: overview.bytes_ready,
        unacknowledged_bytes: overview.bytes_unacked,
        publishers: overview.publishers,
        publisher_sessions: machine.publishers().take(QueueStats::LISTED_PUBLISHERS).collect(),
        oldest: machine.oldest_arrival(),
        consumers: consumers.collect(),
        ..QueueStats::default()
    }
}
