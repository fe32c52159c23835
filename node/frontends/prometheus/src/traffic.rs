//! Message counters: by protocol, and by channel, queue or exchange.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use warren_broker::identity::queue_type;
use warren_broker::stats::{Meter, Metric, Protocol, ProtocolStats, SIZE_BUCKETS, Stats};
use warren_management::metrics::page::{Column, Counter, Page, Row, labels};
use warren_metastore::records::QueueKind;

use crate::selection::Selection;

const QUEUE_KINDS: &[QueueKind] = &[QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream, QueueKind::MqttQos0];

/// Of a channel or an exchange.
pub const PUBLISHES: &[Counter] = &[
    ("messages_published_total", "Messages published.", Metric::Publish),
    ("messages_unroutable_returned_total", "Unroutable messages returned.", Metric::ReturnUnroutable),
    ("messages_unroutable_dropped_total", "Unroutable messages dropped.", Metric::DropUnroutable),
    ("messages_confirmed_total", "Publishes confirmed.", Metric::Confirm),
];
/// Of a channel or a queue.
pub const DELIVERIES: &[Counter] = &[
    ("messages_delivered_ack_total", "Deliveries that need an acknowledgement.", Metric::Deliver),
    ("messages_delivered_total", "Deliveries that need no acknowledgement.", Metric::DeliverNoAck),
    ("get_ack_total", "Fetches that need an acknowledgement.", Metric::Get),
    ("get_total", "Fetches that need no acknowledgement.", Metric::GetNoAck),
    ("get_empty_total", "Fetches from an empty queue.", Metric::GetEmpty),
    ("messages_redelivered_total", "Messages handed out again.", Metric::Redeliver),
    ("messages_acked_total", "Messages acknowledged.", Metric::Ack),
];
const GLOBAL_PUBLISHES: &[Counter] = &[
    ("received_total", "Messages from publishers.", Metric::Publish),
    ("received_confirm_total", "Messages from publishers that want a confirm.", Metric::PublishWithConfirm),
    ("routed_total", "Copies routed to queues.", Metric::Routed),
    ("unroutable_returned_total", "Unroutable messages returned.", Metric::ReturnUnroutable),
    ("unroutable_dropped_total", "Unroutable messages dropped.", Metric::DropUnroutable),
    ("confirmed_total", "Publishes confirmed.", Metric::Confirm),
];
const GLOBAL_DELIVERIES: &[Counter] = &[
    ("delivered_consume_manual_ack_total", "Deliveries that need an acknowledgement.", Metric::Deliver),
    ("delivered_consume_auto_ack_total", "Deliveries that need no acknowledgement.", Metric::DeliverNoAck),
    ("delivered_get_manual_ack_total", "Fetches that need an acknowledgement.", Metric::Get),
    ("delivered_get_auto_ack_total", "Fetches that need no acknowledgement.", Metric::GetNoAck),
    ("get_empty_total", "Fetches from an empty queue.", Metric::GetEmpty),
    ("redelivered_total", "Messages handed out again.", Metric::Redeliver),
    ("acknowledged_total", "Messages acknowledged.", Metric::Ack),
];

pub fn protocols(stats: &Stats) -> [Row<&ProtocolStats>; Protocol::ALL.len()] {
    Protocol::ALL.map(|protocol| (labels(&[("protocol", protocol.name())]), stats.protocol(protocol)))
}

pub fn write(page: &mut Page, stats: &Stats) {
    let clients: &[Column<&ProtocolStats>] = &[
        ("global_publishers", "Open channels that have published, or AMQP 1.0 sender links.", |p| {
            p.publishers.load(Relaxed)
        }),
        ("global_consumers", "Consumers connected to this node.", |p| p.consumers.load(Relaxed)),
    ];
    page.table(clients, &protocols(stats));
    page.meters("global_messages_", GLOBAL_PUBLISHES, &protocols(stats).map(|(labels, p)| (labels, &p.publishes)));
    let mut rows = Vec::new();
    for protocol in Protocol::ALL {
        for &kind in QUEUE_KINDS {
            let labels = labels(&[("protocol", protocol.name()), ("queue_type", queue_type(kind))]);
            rows.push((labels, stats.protocol(protocol).deliveries(kind)));
        }
    }
    page.meters("global_messages_", GLOBAL_DELIVERIES, &rows);
    let ways = [Metric::Deliver, Metric::DeliverNoAck, Metric::Get, Metric::GetNoAck];
    let delivered = rows.iter().map(|(labels, meter)| (labels, ways.iter().map(|way| meter.get(*way)).sum()));
    page.metric("global_messages_delivered_total", "Deliveries and fetches.", delivered);
    message_sizes(page, stats);
}

fn message_sizes(page: &mut Page, stats: &Stats) {
    page.header("message_size_bytes", "histogram", "Body sizes of published messages.");
    for protocol in Protocol::ALL {
        let label = ("protocol", protocol.name());
        let stats = stats.protocol(protocol);
        let mut count = 0;
        for (bound, bucket) in SIZE_BUCKETS.iter().map(u64::to_string).chain(["+Inf".to_owned()]).zip(&stats.sizes) {
            count += bucket.load(Relaxed);
            page.sample("message_size_bytes_bucket", labels(&[label, ("le", &bound)]), count);
        }
        page.sample("message_size_bytes_count", labels(&[label]), count);
        page.sample("message_size_bytes_sum", labels(&[label]), stats.size_sum.load(Relaxed));
    }
}

/// The meters of some objects. Their aggregate is the node's total, since a sum would fall whenever an object goes.
pub fn meters(
    selection: &Selection,
    stats: &Stats,
    objects: impl Iterator<Item = Row<Arc<Meter>>>,
) -> Vec<Row<Arc<Meter>>> {
    if !selection.is_aggregated() {
        return objects.collect();
    }
    let total = Meter::default();
    for stats in Protocol::ALL.map(|protocol| stats.protocol(protocol)) {
        GLOBAL_PUBLISHES.iter().for_each(|&(.., metric)| total.add(metric, stats.publishes.get(metric)));
        for &(.., metric) in GLOBAL_DELIVERIES {
            total.add(metric, QUEUE_KINDS.iter().map(|kind| stats.deliveries(*kind).get(metric)).sum());
        }
    }
    vec![(String::new(), Arc::new(total))]
}
