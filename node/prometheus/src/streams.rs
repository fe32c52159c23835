//! Clients of the stream protocol.

use std::collections::BTreeMap;

use warren_broker::Broker;
use warren_broker::stream::{ClientInfo, ClientRole};

use crate::page::Page;
use crate::queues::labels_of;
use crate::selection::Selection;

/// Covers the streams with a replica here, since a scrape asks no other node.
pub fn write_lag(page: &mut Page, selection: &Selection, broker: &Broker) {
    if !selection.has_family("stream_consumer_metrics") {
        return;
    }
    let streams = broker.router().streams();
    let lag_of = |client: &ClientInfo| {
        let ClientRole::Consumer { offset, consumed, .. } = client.role else { return None };
        let stream = broker.metadata().queue_target(&client.vhost, &client.stream)?;
        let end = streams.local_status(stream.group)?.extent?.next_offset;
        Some((labels_of(selection, &stream)?, if consumed == 0 { 0 } else { end.saturating_sub(offset + 1) }))
    };
    let mut highest: BTreeMap<String, u64> = BTreeMap::new();
    for (labels, lag) in streams.clients.list().iter().filter_map(lag_of) {
        let max = highest.entry(labels).or_default();
        *max = lag.max(*max);
    }
    page.metric("stream_consumer_max_offset_lag", "Messages that the slowest subscription is behind.", highest);
}
