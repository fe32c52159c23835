//! Requests to the topology API.

use warren_broker::stats::Stats;
use warren_management::metrics::page::{Page, labels};

const COUNT: &str = "management_requests_total";
const DURATION: &str = "management_request_duration_seconds";

pub fn write(page: &mut Page, stats: &Stats) {
    let prefix = std::mem::replace(&mut page.prefix, "warren_");
    let requests = stats.topology_requests().snapshot();
    let statuses: Vec<_> = requests.keys().map(|(.., status)| status.to_string()).collect();
    let rows = requests.iter().zip(&statuses).map(|((&(method, resource, _), durations), status)| {
        ([("method", method), ("resource", resource), ("status", status.as_str())], durations)
    });
    let counts = rows.clone().map(|(pairs, durations)| (labels(&pairs), durations.count()));
    page.metric(COUNT, "Topology requests over AMQP 1.0 and API v2.", counts);
    page.header(DURATION, "histogram", "Durations of topology requests.");
    rows.for_each(|(pairs, durations)| page.histogram(DURATION, &pairs, durations, 10..=23, 1e6));
    page.prefix = prefix;
}
