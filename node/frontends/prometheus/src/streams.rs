//! Clients of the stream protocol.

use std::collections::BTreeMap;

use warren_broker::Broker;
use warren_broker::stream::{ClientInfo, ClientRole};
use warren_management::metrics::page::{Page, labels};

use crate::queues::labels_of;
use crate::selection::Selection;

/// Response codes, and their names in metrics.
const ERRORS: &[(u16, &str)] = &[
    (2, "stream_does_not_exist"),
    (3, "subscription_id_already_exists"),
    (4, "subscription_id_does_not_exist"),
    (5, "stream_already_exists"),
    (6, "stream_not_available"),
    (7, "sasl_mechanism_not_supported"),
    (8, "authentication_failure"),
    (9, "sasl_error"),
    (10, "sasl_challenge"),
    (11, "sasl_authentication_failure_loopback"),
    (12, "vhost_access_failure"),
    (13, "unknown_frame"),
    (14, "frame_too_large"),
    (15, "internal_error"),
    (16, "access_refused"),
    (17, "precondition_failed"),
    (18, "publisher_does_not_exist"),
];

pub fn write_errors(page: &mut Page, broker: &Broker) {
    for (code, name) in ERRORS {
        let sample = (labels(&[("protocol", "stream")]), broker.stats().stream_errors(*code));
        page.metric(&format!("global_stream_error_{name}_total"), "Frames that reported this error.", [sample]);
    }
}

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
