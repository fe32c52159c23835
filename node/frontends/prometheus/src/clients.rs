//! Connections and channels.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use warren_broker::connections::TrafficTotals;
use warren_broker::{Broker, ChannelStats, Connection};
use warren_management::Pid;
use warren_management::metrics::page::{Column, Page, labels};

use crate::selection::Selection;

const BYTES: &[Column<TrafficTotals>] = &[
    ("connection_incoming_bytes_total", "Bytes read from clients.", |t| t.received),
    ("connection_outgoing_bytes_total", "Bytes written to clients.", |t| t.sent),
];
const PACKETS: &[Column<TrafficTotals>] = &[
    ("connection_incoming_packets_total", "Reads from clients.", |t| t.reads),
    ("connection_outgoing_packets_total", "Writes to clients.", |t| t.writes),
];
const CONNECTIONS: &[Column<Arc<Connection>>] = &[
    ("connection_pending_packets", "Bytes that wait to be written.", |c| c.info.traffic.pending.load(Relaxed)),
    ("connection_channels", "Open channels.", |c| c.channel_count() as u64),
];
const CHANNELS: &[Column<ChannelStats>] = &[
    ("channel_consumers", "Consumers.", |c| c.consumers.into()),
    ("channel_messages_unacked", "Deliveries not yet acknowledged.", |c| c.unacknowledged.into()),
    ("channel_messages_unconfirmed", "Publishes not yet confirmed.", |c| c.unconfirmed.into()),
    ("channel_messages_uncommitted", "Publishes in an open transaction.", |c| c.messages_uncommitted.into()),
    ("channel_acks_uncommitted", "Acknowledgements in an open transaction.", |c| c.acks_uncommitted.into()),
    ("consumer_prefetch", "Prefetch limit of new consumers.", |c| c.prefetch.into()),
    ("channel_prefetch", "Prefetch limit of all consumers together.", |c| c.global_prefetch.into()),
];
const PROCESSES: &[Column<ChannelStats>] =
    &[("channel_process_reductions_total", "Always 0: only Erlang counts reductions.", |_| 0)];

/// The label of a connection or channel of this node.
pub fn pid(broker: &Broker, id: u64) -> String {
    Pid::new(broker.name(), broker.sessions().incarnation(), id).to_string()
}

/// The time for which the node's connections could not publish, by reason.
pub fn write_held_time(page: &mut Page, broker: &Broker) {
    const NAME: &str = "publishers_held_seconds_total";
    let prefix = std::mem::replace(&mut page.prefix, "warren_");
    if page.header(NAME, "counter", "Time for which publishes were held, summed over connections.") {
        for (reason, time) in broker.connections().held_time() {
            page.sample(NAME, labels(&[("reason", reason.name())]), time.as_secs_f64());
        }
    }
    page.prefix = prefix;
}

pub fn write(page: &mut Page, selection: &Selection, broker: &Broker) {
    let label = |name, id| selection.labels(&[(name, &pid(broker, id))]);
    let open = broker.connections().list().into_iter().filter(|c| selection.has_vhost(&c.info.vhost));
    let connections: Vec<_> = open.map(|connection| (label("connection", connection.id), connection)).collect();
    // The aggregate includes closed connections, so that it never falls.
    let traffic = if selection.is_aggregated() {
        vec![(String::new(), broker.connections().traffic())]
    } else {
        connections.iter().map(|(of, c)| (of.clone(), TrafficTotals::default().plus(&c.info.traffic))).collect()
    };
    selection.write(page, "connection_coarse_metrics", BYTES, &traffic);
    selection.write(page, "connection_metrics", PACKETS, &traffic);
    selection.write(page, "connection_metrics", CONNECTIONS, &connections);

    let channels: Vec<_> = connections.iter().flat_map(|(_, connection)| connection.channels()).collect();
    let rows: Vec<_> = channels.iter().map(|channel| (label("channel", channel.session.id), channel.stats())).collect();
    selection.write(page, "channel_metrics", CHANNELS, &rows);
    selection.write(page, "channel_process_metrics", PROCESSES, &rows);
}
