//! Measures this node's share of each quota, exchanges the reports, and blocks and unblocks publishers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};

use super::ledger::Shares;
use super::{Quotas, setting, streams};
use crate::node::Broker;

/// The peer call that carries a [`Report`].
const REPORT: Method<Report, ()> = Method::new("broker/quota", Codec::JSON, Codec::NULL);
/// Bounds the calls that wait for a node that does not reply.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between measurements grows with the queues, so that measuring takes a small share of one core.
const INTERVAL_PER_QUEUE: Duration = Duration::from_micros(100);
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(5);
/// A virtual host whose consumers are slow reaches its quota several times a second, so the log has at most one line
/// for it in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Report {
    node: u64,
    shares: Shares,
}

/// Starts to enforce the quotas. The metadata must have caught up.
pub(crate) fn start(broker: &Arc<Broker>) {
    broker.metadata.observe(broker.quotas.clone());
    let view = broker.metadata.projections().load();
    broker.quotas.changed.lock().extend(view.vhosts().map(|vhost| Arc::clone(&vhost.name)));
    broker.tasks.spawn("quotas", Arc::downgrade(broker), run);
}

async fn run(broker: Weak<Broker>) {
    let mut calls = JoinSet::new();
    while let Some(broker) = broker.upgrade() {
        let quotas = Arc::clone(&broker.quotas);
        read_limits(&broker);
        let limited = quotas.all();
        if limited.is_empty() {
            drop(broker);
            quotas.wake.notified().await;
            continue;
        }

        let view = broker.metadata.projections().load();
        let vhosts = limited.iter().filter_map(|(name, _)| view.vhost(name));
        let groups: Vec<GroupId> = vhosts.flat_map(|vhost| vhost.queues()).map(|queue| queue.group).collect();
        drop(view);
        let report = Report { node: broker.me.0, shares: measure(&broker, &groups).await };

        // Reap finished calls without waiting for the rest, so that a silent node delays no report to the others.
        while calls.try_join_next().is_some() {}
        send(&broker, report.clone(), &mut calls);
        quotas.ledger.lock().expire(Instant::now(), |node| node == broker.me || broker.transport.is_up(node));
        quotas.apply(report);

        drop(broker);
        let interval = INTERVAL_PER_QUEUE * u32::try_from(groups.len()).unwrap_or(u32::MAX);
        tokio::time::sleep(interval.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
    }
}

/// Reads the limits that have changed, and unblocks the virtual hosts that no longer have a quota.
fn read_limits(broker: &Broker) {
    let quotas = &broker.quotas;
    // Take the set of changes before reading the tree, so that a change after the read is kept for the next round.
    let changed = std::mem::take(&mut *quotas.changed.lock());
    let view = broker.metadata.projections().load();

    for vhost in changed {
        let limit = setting(view.tree(), &vhost);
        let mut ledger = quotas.ledger.lock();
        ledger.set_limit(&vhost, limit);
        if ledger.usage(&vhost).is_some() {
            continue;
        }

        let mut flags = quotas.flags.lock();
        let Some(flag) = flags.get(&vhost) else { continue };
        flag.set(false);
        // Look the virtual host up again under the lock. If it has been recreated meanwhile, its connections may
        // already use this flag, which must then stay in the map.
        if broker.metadata.vhost(&vhost).is_none() {
            flags.remove(&vhost);
        }
    }
}

/// The bytes in those of `groups` that this node leads.
async fn measure(broker: &Broker, groups: &[GroupId]) -> Shares {
    let led = broker.local_queue_stats(Some(groups)).await;
    let view = broker.metadata.projections().load();

    let mut shares = Shares::new();
    for (group, stats) in led {
        let bytes = stats.ready_bytes
            + stats.unacknowledged_bytes
            + stats.delayed_bytes
            + stats.dead_bytes
            + stats.result_bytes;
        if let Some(queue) = view.queue_of_group(group).filter(|_| bytes > 0) {
            let cap = if queue.kind == QueueKind::Stream { streams::max_charge(broker, group) } else { None };
            *shares.entry(queue.vhost.to_string()).or_default() += bytes.min(cap.unwrap_or(u64::MAX));
        }
    }
    shares
}

fn send(broker: &Broker, report: Report, calls: &mut JoinSet<()>) {
    let transport = broker.transport.clone();
    let mut peers: Vec<NodeId> = broker.metadata.nodes().iter().map(|node| node.id).collect();
    peers.retain(|node| *node != broker.me && transport.is_up(*node));
    calls.spawn(async move {
        REPORT.ask_all(&transport, &peers, &report, REPORT_TIMEOUT).await;
    });
}

impl Quotas {
    /// Registers the call by which other nodes report.
    pub(crate) fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        REPORT.serve(calls, self, |quotas, report| async move {
            quotas.apply(report);
            Ok(())
        });
    }

    /// Records a report, and blocks or unblocks each virtual host by the new sum.
    fn apply(&self, report: Report) {
        let now = Instant::now();
        let mut ledger = self.ledger.lock();
        ledger.record(NodeId(report.node), report.shares, now);

        for (vhost, usage) in ledger.all() {
            let flag = self.flag(&vhost);
            if !flag.set(usage.is_reached()) || !usage.is_reached() {
                continue;
            }

            let mut logged = flag.logged.lock();
            if logged.is_none_or(|at| now >= at + LOG_INTERVAL) {
                *logged = Some(now);
                tracing::warn!(
                    vhost = &*vhost,
                    used = usage.used,
                    limit = usage.limit,
                    "quota reached: the virtual host's publishers are blocked"
                );
            }
        }

        debug_assert!(
            self.flags.lock().iter().all(|(vhost, flag)| !flag.is_set() || ledger.usage(vhost).is_some()),
            "a virtual host is blocked without a quota"
        );
    }
}
