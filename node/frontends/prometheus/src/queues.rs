//! Queue metrics: the depths of the queues that this node leads, and the traffic of this node's clients with any queue.

use warren_broker::Broker;
use warren_broker::identity::queue_type;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_broker::stats::Subject;
use warren_management::metrics::page::{Column, Page, Row, labels};
use warren_management::stats::consumer_capacity;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

use crate::selection::Selection;
use crate::traffic::{self, DELIVERIES};

const DEPTHS: &[Column<QueueStats>] = &[
    ("queue_messages", "Messages in the queue.", messages),
    ("queue_messages_ready", "Messages ready for delivery.", |q| q.ready),
    ("queue_messages_unacked", "Messages delivered and not yet acknowledged.", |q| q.unacknowledged),
    ("queue_process_reductions_total", "Always 0: only Erlang counts reductions.", |_| 0),
];
const CONSUMERS: &[Column<QueueStats>] = &[("queue_consumers", "Consumers.", |q| q.consumers.len() as u64)];
const SIZES: &[Column<QueueStats>] = &[
    ("queue_messages_bytes", "Size of all bodies.", bytes),
    ("queue_messages_ready_bytes", "Size of ready bodies.", |q| q.ready_bytes),
    ("queue_messages_unacked_bytes", "Size of unacknowledged bodies.", |q| q.unacknowledged_bytes),
    ("queue_messages_persistent", "Messages that survive a restart.", |q| messages(q).saturating_sub(q.transient)),
    ("queue_messages_persistent_bytes", "Size of persistent bodies.", |q| bytes(q).saturating_sub(q.transient_bytes)),
    ("queue_messages_ram", "Messages in memory.", |q| q.in_memory),
    ("queue_messages_ready_ram", "Ready messages in memory.", |q| q.in_memory.min(q.ready)),
    ("queue_messages_unacked_ram", "Other messages in memory.", |q| q.in_memory.saturating_sub(q.ready)),
    ("queue_process_memory_bytes", "Memory that the queue's messages take.", |q| q.memory_bytes),
    (
        "queue_messages_ram_bytes",
        "Size of the messages in memory.",
        |q| if q.in_memory > 0 { q.memory_bytes } else { 0 },
    ),
];
const GATES: &[Column<QueueStats>] = &[
    ("queue_messages_delayed", "Messages that wait for their time or for a retry.", |q| q.delayed),
    ("queue_messages_blocked", "Ready messages behind another one of their group.", |q| q.gates.blocked),
    ("queue_message_groups", "Groups with a message in the queue.", |q| q.gates.groups),
    ("queue_deduplication_keys", "Deduplication keys that are known.", |q| q.gates.keys),
];
const RESULTS: &[Column<QueueStats>] = &[
    ("queue_results_waiting", "Results of atomic commits that a target does not have yet.", |q| q.results),
    ("queue_results_waiting_bytes", "Size of the bodies of waiting results.", |q| q.result_bytes),
];
const SEGMENTS: &[Column<u64>] = &[("stream_segments", "Segments of the replica here.", |segments| *segments)];

fn messages(queue: &QueueStats) -> u64 {
    queue.ready + queue.unacknowledged + queue.delayed + queue.dead
}

fn bytes(queue: &QueueStats) -> u64 {
    queue.ready_bytes + queue.unacknowledged_bytes + queue.delayed_bytes + queue.dead_bytes
}

/// `None` if the queue is not selected.
pub fn labels_of(selection: &Selection, queue: &QueueTarget) -> Option<String> {
    let pairs = [("vhost", &*queue.vhost), ("queue", &*queue.name)];
    selection.has_queue(&queue.vhost, &queue.name).then(|| selection.labels(&pairs))
}

/// The values of the selected queues, with their labels.
pub fn labelled<T>(selection: &Selection, broker: &Broker, values: Vec<(GroupId, T)>) -> Vec<Row<T>> {
    let view = broker.metadata().projections().load();
    let row = |(group, value)| Some((labels_of(selection, view.queue_of_group(group)?)?, value));
    values.into_iter().filter_map(row).collect()
}

pub fn write(page: &mut Page, selection: &Selection, broker: &Broker, led: Vec<(GroupId, QueueStats)>) {
    if selection.has_family("queue_metrics") {
        write_capacity(page, selection, broker, &led);
        write_disk_traffic(page, selection, broker, &led);
        write_drops(page, selection, broker);
    }
    let view = broker.metadata().projections().load();
    let rows = labelled(selection, broker, led);
    let all = [CONSUMERS, SIZES, GATES, RESULTS].concat();
    let families = [("queue_coarse_metrics", DEPTHS), ("queue_consumer_count", CONSUMERS), ("queue_metrics", &all[..])];
    families.iter().for_each(|(family, columns)| selection.write(page, family, columns, &rows));
    if !selection.is_aggregated() && families.iter().any(|(family, _)| selection.has_family(family)) {
        let selected = view.queues().filter(|queue| selection.has_queue(&queue.vhost, &queue.name));
        page.metric("queue_info", "Queues with a member here.", selected.filter_map(|q| Some((info(broker, q)?, 1))));
    }
    let streams = broker.router().streams();
    let replica =
        |group| Some((labels_of(selection, view.queue_of_group(group)?)?, streams.local_status(group)?.segments));
    selection.write(page, "queue_metrics", SEGMENTS, &Vec::from_iter(streams.groups().into_iter().filter_map(replica)));

    let meters = view.queues().filter_map(|queue| {
        let meter = broker.stats().find(&Subject::Queue(queue.group))?;
        Some((labels_of(selection, queue)?, meter))
    });
    let meters = traffic::meters(selection, broker.stats(), meters);
    if selection.has_family("queue_delivery_metrics") {
        page.meters("queue_", DELIVERIES, &meters);
    }
}

/// Only by queue: a sum of timestamps means nothing, and each may take a disk read.
pub async fn heads(selection: &Selection, broker: &Broker, led: &[(GroupId, QueueStats)]) -> Option<Vec<Row<u64>>> {
    if selection.is_aggregated() || !selection.has_family("queue_metrics") {
        return None;
    }
    let waiting = led.iter().filter(|(_, stats)| stats.ready > 0).map(|(group, _)| (*group, *group)).collect();
    let selected = labelled(selection, broker, waiting).into_iter().map(|(_, group)| group).collect();
    Some(labelled(selection, broker, broker.head_timestamps(selected).await))
}

/// Only by queue: a sum would fall whenever a queue is deleted, and the node has totals of its own.
fn write_drops(page: &mut Page, selection: &Selection, broker: &Broker) {
    if selection.is_aggregated() {
        return;
    }

    let view = broker.metadata().projections().load();
    let rows = broker.sessions().queue_drops().list().into_iter().filter_map(|(group, reason, count)| {
        let queue = view.queue_of_group(group).filter(|queue| selection.has_queue(&queue.vhost, &queue.name))?;
        Some((labels(&[("vhost", &queue.vhost), ("queue", &queue.name), ("reason", reason)]), count.messages))
    });
    page.metric("queue_messages_dropped_total", "Messages that reached no consumer and no dead-letter queue.", rows);
}

/// The aggregate includes deleted queues, so that it never falls.
fn write_disk_traffic(page: &mut Page, selection: &Selection, broker: &Broker, led: &[(GroupId, QueueStats)]) {
    let view = broker.metadata().projections().load();
    let row = |(group, _): &(GroupId, QueueStats)| {
        // Only the classic store counts this traffic, so a replicated queue would always show zero.
        let queue = view
            .queue_of_group(*group)
            .filter(|queue| queue.kind == QueueKind::Classic && !queue.location().is_group())?;
        Some((labels_of(selection, queue)?, broker.classic().disk_traffic(Some(*group))))
    };
    let rows = if selection.is_aggregated() {
        vec![(String::new(), broker.classic().disk_traffic(None))]
    } else {
        led.iter().filter_map(row).collect()
    };
    page.metric("queue_disk_reads_total", "Messages read from disk.", rows.iter().map(|(of, n)| (of, n.reads)));
    page.metric("queue_disk_writes_total", "Messages written to disk.", rows.iter().map(|(of, n)| (of, n.writes)));
}

/// The aggregate is the mean over the queues with consumers.
fn write_capacity(page: &mut Page, selection: &Selection, broker: &Broker, led: &[(GroupId, QueueStats)]) {
    let view = broker.metadata().projections().load();
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let queue = view.queue_of_group(*group)?;
        labels_of(selection, queue).zip(consumer_capacity(broker, queue, stats))
    };
    let counted = led.iter().filter(|(_, stats)| !selection.is_aggregated() || !stats.consumers.is_empty());
    let mut rows: Vec<(String, f64)> = counted.filter_map(row).collect();
    if selection.is_aggregated() {
        let sum = rows.iter().fold(0.0, |sum, (_, capacity)| sum + capacity);
        rows = vec![(String::new(), sum / rows.len().max(1) as f64)];
    }
    for name in ["queue_consumer_capacity", "queue_consumer_utilisation"] {
        page.gauge(name, "Share of the last minute in which no message waited for a consumer.", rows.iter().cloned());
    }
}

fn info(broker: &Broker, queue: &QueueTarget) -> Option<String> {
    let leads = broker.leader_of(queue) == Some(broker.me());
    let membership = if leads { "leader" } else { broker.queues().has_group(queue.group).then_some("follower")? };
    let kind = queue_type(queue.kind);
    Some(labels(&[("vhost", &queue.vhost), ("queue", &queue.name), ("queue_type", kind), ("membership", membership)]))
}
