//! What takes a node's disk space, by virtual host and queue.
//!
//! The figures count the node's replicas whether they lead or not. Each queue is charged for the whole of a body that
//! it shares with others, so a sum of queues is capped at the size of their stores.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;
use warren_broker::Broker;
use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};

use crate::peer_commands::LOCAL_STATS;
use crate::stats::{Kind, Query};
use crate::{Code, Error, Result, peers};

/// Queues and virtual hosts that are listed.
const MAX_LISTED: usize = 100;
/// How long a measurement is reused. During an alarm, every health check and scrape asks for one.
const MAX_AGE: Duration = Duration::from_secs(2);
/// Longest wait for stores that a full disk may have stalled. It is below the timeout of a peer that asks.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A node's disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Free bytes, or `None` if they could not be read.
    pub disk_free: Option<u64>,
    /// The free bytes that there must be.
    pub disk_free_limit: u64,
    /// The bytes of all its queues.
    pub bytes: u64,
    /// The largest virtual hosts, the largest first.
    pub vhosts: Vec<VhostUsage>,
    /// The largest queues, the largest first.
    pub queues: Vec<QueueUsage>,
}

/// The share of one virtual host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VhostUsage {
    /// Its name.
    pub name: String,
    /// The bytes of its queues together.
    pub bytes: u64,
}

/// The share of one queue.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct QueueUsage {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// `classic`, `quorum` or `stream`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A stream's segments, a replicated queue's log, or the bodies of a classic queue's messages.
    pub bytes: u64,
}

/// The latest measurement, among the broker's services.
type Cache = Mutex<Option<(Instant, Usage)>>;

/// The disk of a running node.
#[warren_env::boxed]
pub async fn of_node(broker: &Arc<Broker>, node: &str) -> Result<Usage> {
    let id = broker.replicas().running_node(node)?.id;
    let silent = || Error::new(Code::Timeout, format!("node {node} did not report its disk usage"));
    of_nodes(broker, &[id]).await.remove(&id).ok_or_else(silent)
}

/// The disks of those nodes that reply.
#[warren_env::boxed]
pub(crate) async fn of_nodes(broker: &Arc<Broker>, nodes: &[NodeId]) -> BTreeMap<NodeId, Usage> {
    let query = Query::all(Kind::Disk);
    let own = async { if nodes.contains(&broker.me()) { local(broker).await } else { None } };
    let (own, replies) = tokio::join!(own, peers::ask(broker, nodes, LOCAL_STATS, &query));

    let mut found: BTreeMap<NodeId, Usage> = own.map(|usage| (broker.me(), usage)).into_iter().collect();
    for (node, mut rows) in replies {
        let usage = rows.pop().and_then(|row| serde_json::from_value::<Usage>(Value::Object(row.fields)).ok());
        found.extend(usage.map(|usage| (node, usage)));
    }
    found
}

/// This node's disk; `None` if its stores do not respond.
#[warren_env::boxed]
pub(crate) async fn local(broker: &Arc<Broker>) -> Option<Usage> {
    let broker = Arc::clone(broker);
    let read = async move {
        let mut cache = broker.service::<Cache>().lock_owned().await;
        if let Some((_, usage)) = cache.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Some(usage.clone());
        }

        // Move the lock into a task, so that a stalled store blocks only one measurement, however many callers time
        // out.
        let measuring = tokio::spawn(async move {
            let usage = measure(&broker).await;
            *cache = Some((Instant::now(), usage.clone()));
            usage
        });
        measuring.await.ok()
    };
    tokio::time::timeout(TIMEOUT, read).await.ok().flatten()
}

#[warren_env::boxed]
async fn measure(broker: &Broker) -> Usage {
    let logs = broker.queues().inspect(&broker.queues().groups(), |machine| machine.log_usage()).await;
    let stored = broker.log_stored_bytes(logs.iter().map(|(group, _)| *group).collect()).await;
    let store_bytes = broker.stored_queue_bytes().await;

    warren_env::blocking::in_place(|| {
        let mut sizes: BTreeMap<GroupId, u64> = BTreeMap::new();
        for ((group, (live, dead)), stored) in logs.into_iter().zip(stored) {
            // Take the larger figure, because the store's estimate leaves out data that is being flushed.
            let in_log = stored.max(live + dead);
            // For a stream, count the segments. Its Raft log holds messages only until they are in a segment.
            let segments = broker.router().streams().local_status(group).and_then(|replica| replica.extent);
            sizes.insert(group, segments.map_or(in_log, |extent| extent.bytes));
        }
        for (group, stats) in broker.classic().stats(None) {
            let bodies = stats.ready_bytes + stats.unacknowledged_bytes + stats.dead_bytes;
            // The messages of a transient queue are written only once they no longer fit into memory.
            *sizes.entry(group).or_default() += bodies.saturating_sub(stats.transient_bytes.min(stats.memory_bytes));
        }
        summarise(broker, sizes, store_bytes)
    })
}

/// The bytes of some queues and streams together.
#[derive(Default)]
struct Sum {
    queues: u64,
    streams: u64,
}

impl Sum {
    fn add(&mut self, kind: QueueKind, bytes: u64) {
        *if kind == QueueKind::Stream { &mut self.streams } else { &mut self.queues } += bytes;
    }

    /// Streams have files of their own, so the size of the queues' stores does not bound them.
    fn capped(&self, store_bytes: u64) -> u64 {
        self.queues.min(store_bytes) + self.streams
    }
}

fn summarise(broker: &Broker, sizes: BTreeMap<GroupId, u64>, store_bytes: u64) -> Usage {
    let view = broker.metadata().projections().load();
    let sizes = sizes.into_iter().filter(|(_, bytes)| *bytes > 0);
    let mut queues: Vec<_> = sizes.filter_map(|(group, bytes)| Some((view.queue_of_group(group)?, bytes))).collect();
    queues.sort_by_key(|(_, bytes)| Reverse(*bytes));

    let mut total = Sum::default();
    let mut sums: BTreeMap<&str, Sum> = BTreeMap::new();
    for (queue, bytes) in &queues {
        total.add(queue.kind, *bytes);
        sums.entry(&*queue.vhost).or_default().add(queue.kind, *bytes);
    }
    let vhosts =
        sums.into_iter().map(|(name, sum)| VhostUsage { name: name.to_owned(), bytes: sum.capped(store_bytes) });
    let mut vhosts: Vec<VhostUsage> = vhosts.collect();
    vhosts.sort_by_key(|vhost| Reverse(vhost.bytes));
    let bytes = total.capped(store_bytes);
    vhosts.truncate(MAX_LISTED);

    let listed = queues.into_iter().take(MAX_LISTED).map(|(queue, bytes)| QueueUsage {
        vhost: queue.vhost.to_string(),
        name: queue.name.to_string(),
        kind: queue.kind.name().to_owned(),
        bytes,
    });
    let limits = broker.alarms().stats();
    Usage { disk_free: limits.disk_free, disk_free_limit: limits.disk_limit, bytes, vhosts, queues: listed.collect() }
}

/// A size for people, in the decimal units that `disk_free_limit` is written in.
pub(crate) fn readable(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(size, _)| bytes as f64 >= *size) {
        Some((size, unit)) => format!("{:.1} {unit}", bytes as f64 / size),
        None => format!("{bytes} bytes"),
    }
}
