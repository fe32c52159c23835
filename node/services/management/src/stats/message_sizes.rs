//! The sizes of the messages that were published since each node started.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::stats::{Protocol, SIZE_BUCKETS};

use crate::peer_commands::LOCAL_MESSAGE_SIZES;
use crate::{Listing, peers};

/// Messages by body size: one count for each of [`SIZE_BUCKETS`], then the rest.
pub type Histogram = [u64; SIZE_BUCKETS.len() + 1];

/// A range of sizes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct Bucket {
    #[serde(rename = "Message Size")]
    pub range: String,
    #[serde(rename = "Count")]
    pub count: u64,
    #[serde(rename = "Percentage")]
    pub percentage: String,
}

/// This node's counts, of all protocols.
pub fn local(broker: &Broker) -> Histogram {
    let count = |at: usize, protocol: &Protocol| broker.stats().protocol(*protocol).sizes[at].load(Relaxed);
    std::array::from_fn(|at| Protocol::ALL.iter().map(|protocol| count(at, protocol)).sum())
}

/// The counts of all running nodes.
#[warren_env::boxed]
pub async fn list(broker: &Broker, timeout: Duration) -> Listing<Bucket> {
    let nodes = peers::all(broker);
    let others = peers::gather(broker, &nodes, LOCAL_MESSAGE_SIZES, &(), timeout).await;
    let mut counts = local(broker);
    for (_, theirs) in others.replies {
        counts.iter_mut().zip(theirs).for_each(|(sum, count)| *sum += count);
    }
    Listing { items: buckets(&counts), unresponsive: peers::names(broker, &others.unresponsive) }
}

fn buckets(counts: &Histogram) -> Vec<Bucket> {
    let total = counts.iter().sum::<u64>().max(1);
    let bucket = |(at, &count): (usize, &u64)| {
        let range = match (at, SIZE_BUCKETS.get(at)) {
            (0, Some(upper)) => format!("below {}", size(*upper)),
            (_, Some(upper)) => format!("between {} and {}", size(SIZE_BUCKETS[at - 1]), size(*upper)),
            (_, None) => format!("above {}", size(SIZE_BUCKETS[at - 1])),
        };
        Bucket { range, count, percentage: format!("{:.2}", count as f64 * 100.0 / total as f64) }
    };
    counts.iter().enumerate().map(bucket).collect()
}

fn size(bytes: u64) -> String {
    match bytes {
        1_000_000.. => format!("{}MB", bytes / 1_000_000),
        1000.. => format!("{}KB", bytes / 1000),
        _ => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_have_rabbitmqs_names_and_shares() {
        let shown = buckets(&[2, 1, 0, 0, 0, 0, 0, 0, 0]);
        let row = |at: usize| (shown[at].range.as_str(), shown[at].percentage.as_str());
        assert_eq!([row(0), row(1)], [("below 100B", "66.67"), ("between 100B and 1KB", "33.33")]);
        assert_eq!([row(6), row(8)], [("between 10MB and 50MB", "0.00"), ("above 100MB", "0.00")]);
        assert_eq!(buckets(&Histogram::default())[0].percentage, "0.00");
    }
}
