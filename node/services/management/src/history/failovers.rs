//! Sums up, in one entry and one log line, the queues that this node took over from a node that failed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use warren_broker::Broker;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};

use crate::peers;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A failover counts as finished once this node has taken over no queue for this long. The wait allows for a second
/// election after a split vote.
const QUIET: Duration = Duration::from_secs(2);
/// Queues that the summary names.
const MAX_NAMED: usize = 5;

/// The queues that this node took over from one peer in quick succession.
struct Takeover {
    queues: usize,
    first: Vec<GroupId>,
    last_at: Instant,
    /// Whether the peer was unreachable during the takeover. If not, it handed its queues over, as in a rebalance.
    has_failed: bool,
}

pub(super) async fn watch(broker: Arc<Broker>) {
    let mut open = BTreeMap::<NodeId, Takeover>::new();
    loop {
        // An open takeover needs whole intervals, or its quiet time would take one poll more.
        let next_poll = if open.is_empty() { warren_env::tick::sleep } else { tokio::time::sleep };
        next_poll(POLL_INTERVAL).await;
        let last_at = Instant::now();
        for (group, node) in broker.takeovers().take() {
            let new = Takeover { queues: 0, first: Vec::new(), last_at, has_failed: false };
            let takeover = open.entry(node).or_insert(new);
            takeover.queues += 1;
            takeover.last_at = last_at;
            if takeover.first.len() < MAX_NAMED {
                takeover.first.push(group);
            }
        }

        open.retain(|node, takeover| {
            takeover.has_failed |= !broker.transport().is_up(*node);
            let is_over = takeover.last_at.elapsed() >= QUIET;
            if is_over && takeover.has_failed {
                record(&broker, *node, takeover);
            }
            !is_over
        });
    }
}

fn record(broker: &Broker, node: NodeId, takeover: &Takeover) {
    let from = peers::name(broker, node);
    let known = takeover.first.iter().filter_map(|group| broker.metadata().queue_of_group(*group));
    let including: Vec<String> = known.map(|queue| format!("{} in {}", queue.name, queue.vhost)).collect();
    let queues = takeover.queues;

    tracing::info!(%from, queues, including = %including.join(", "), "took over queue leaders from a node that is down");
    let fields = || json!({"name": from, "queues": queues, "including": including});
    broker.metadata().events().history.record("node.failover", None, fields);
}
