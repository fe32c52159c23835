//! Feeds the statistics that no session counts: queue depths and churn, socket traffic, memory and disk.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustc_hash::FxHashMap;
use warren_cluster::metadata::Observer;
use warren_files::stats::{Operations, READS, REOPENS, SEEKS, SYNCS, WRITES};
use warren_metastore::records::{Delta, Queue};
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue_rpc::protocol::QueueStats;
use warren_queue_host::stats::{Metric, Stats, Subject};

use crate::node::Broker;

/// A connection gets a meter once it has moved this many bytes, so that idle ones cost nothing.
const METERED_BYTES: u64 = 4096;
/// A connection also gets a meter after this many reads and writes, which is more than a handshake needs, if they come
/// faster than heartbeats.
const METERED_OPERATIONS: u64 = 12;
const SECONDS_PER_OPERATION: u64 = 5;

/// Counts created and deleted queues, each on one node.
pub(crate) struct QueueChurn(pub NodeId, pub Arc<Stats>);

impl Observer for QueueChurn {
    fn queue_changed(&self, delta: &Delta<Queue>) {
        let QueueChurn(me, stats) = self;
        stats.node().add(Metric::QueueCreated, delta.created().is_some_and(|queue| queue.home == *me).into());
        stats.node().add(Metric::QueueDeleted, delta.removed().is_some_and(|queue| queue.home == *me).into());
    }
}

pub(crate) async fn run(broker: Weak<Broker>) {
    let Some(interval_s) = broker.upgrade().map(|broker| broker.config().statistics.interval_s) else { return };
    loop {
        // Samples fall on multiples of the interval, so that those of different nodes line up.
        let now = warren_env::time::since_epoch();
        let next_s = (now.as_secs() / interval_s + 1) * interval_s;
        tokio::time::sleep(Duration::from_secs(next_s) - now).await;

        let Some(broker) = broker.upgrade() else { return };
        // Drops are counted even while statistics are off.
        broker.sessions().queue_drops().retain(|group| broker.metadata().queue_of_group(group).is_some());
        if !broker.stats().is_enabled() {
            // Declarations are counted too, so queues have meters.
            let _ = warren_env::blocking::spawn(move || broker.stats().prune(|subject| exists(&broker, subject))).await;
            continue;
        }

        let queues = broker.local_queue_stats(None).await;
        let _ = warren_env::blocking::spawn(move || sample(&broker, &queues, next_s)).await;
    }
}

fn sample(broker: &Broker, queues: &[(GroupId, QueueStats)], now_s: u64) {
    set_depths(broker, queues);
    broker.stats().note_served(now_s, queues.iter().map(|(group, _)| *group));
    add_traffic(broker, now_s);
    broker.measure_node();
    broker.stats().sample(now_s, |subject| exists(broker, subject));
}

/// Whether the subject's meter is to be kept.
fn exists(broker: &Broker, subject: &Subject) -> bool {
    let view = broker.metadata().projections().peek();
    match subject {
        Subject::Node => true,
        Subject::Peer(node) => broker.metadata().has_node(*node),
        Subject::Vhost(name) => view.vhost(name).is_some(),
        Subject::Queue(group) => view.queue_of_group(*group).is_some(),
        Subject::Exchange(vhost, name) => {
            view.vhost(vhost).is_some_and(|vhost| name.is_empty() || vhost.exchange(name).is_some())
        }
        // A session's meter is kept alive by the session's recorder instead.
        Subject::Session(_) => false,
        Subject::Connection(id) => broker.connections().contains(*id),
    }
}

impl Broker {
    /// Brings the meters of the node and its peer links up to date.
    pub fn measure_node(&self) {
        let runtime = tokio::runtime::Handle::current().metrics();
        let parks: u64 = (0..runtime.num_workers()).map(|worker| runtime.worker_park_count(worker)).sum();
        let micros = |operations: &Operations| operations.elapsed().as_micros() as u64;
        for (metric, value) in [
            (Metric::MemoryUsed, (self.config().alarms.memory_used)().unwrap_or_default()),
            (Metric::DiskFree, self.alarms().stats().disk_free.unwrap_or_default()),
            (Metric::Descriptors, open_descriptors()),
            (Metric::Tasks, runtime.num_alive_tasks() as u64),
            (Metric::ContextSwitches, parks),
            (Metric::IoReads, READS.count()),
            (Metric::IoReadBytes, READS.bytes()),
            (Metric::IoReadTime, micros(&READS)),
            (Metric::IoWrites, WRITES.count()),
            (Metric::IoWriteBytes, WRITES.bytes()),
            (Metric::IoWriteTime, micros(&WRITES)),
            (Metric::IoSyncs, SYNCS.count()),
            (Metric::IoSyncTime, micros(&SYNCS)),
            (Metric::IoSeeks, SEEKS.count()),
            (Metric::IoSeekTime, micros(&SEEKS)),
            (Metric::IoReopens, REOPENS.count()),
        ] {
            self.stats().node().set(metric, value);
        }

        for peer in self.transport().traffic() {
            let meter = self.stats().meter(Subject::Peer(peer.node));
            meter.set(Metric::SentBytes, peer.sent);
            meter.set(Metric::ReceivedBytes, peer.received);
        }
    }
}

/// Counts the open file descriptors. Since Linux 6.2 the directory's size is the count, which saves listing it.
#[allow(clippy::disallowed_methods, reason = "the descriptors are those of the real process")]
pub fn open_descriptors() -> u64 {
    const DIRECTORY: &str = "/proc/self/fd";
    match std::fs::metadata(DIRECTORY).map(|directory| directory.len()) {
        Ok(count @ 1..) => count,
        _ => std::fs::read_dir(DIRECTORY).map_or(0, |entries| entries.count() as u64),
    }
}

/// Updates the message counts of queues and virtual hosts. A queue that another node leads now counts as empty.
fn set_depths(broker: &Broker, queues: &[(GroupId, QueueStats)]) {
    let view = broker.metadata().projections().load();
    let metered = broker.stats().meters().into_iter().filter(|(_, meter)| meter.get(Metric::Messages) > 0);
    let mut depths: FxHashMap<Subject, [u64; 3]> = metered.map(|(subject, _)| (subject, [0; 3])).collect();
    for (group, stats) in queues.iter().filter(|(_, stats)| stats.messages() > 0) {
        let Some(queue) = view.queue_of_group(*group) else { continue };
        for subject in [Subject::Queue(*group), Subject::Vhost(queue.vhost.clone())] {
            let sums = depths.entry(subject).or_default();
            sums.iter_mut().zip([stats.messages(), stats.ready, stats.unacknowledged]).for_each(|(sum, n)| *sum += n);
        }
    }

    for (subject, values) in depths {
        let meter = broker.stats().meter(subject);
        for (metric, value) in [Metric::Messages, Metric::Ready, Metric::Unacknowledged].into_iter().zip(values) {
            meter.set(metric, value);
        }
    }
}

fn add_traffic(broker: &Broker, now_s: u64) {
    for connection in broker.connections().list() {
        let traffic = &connection.info.traffic;
        let received = traffic.received.load(Relaxed);
        let sent = traffic.sent.load(Relaxed);
        let subject = Subject::Connection(connection.id);
        let operations = traffic.reads.load(Relaxed) + traffic.writes.load(Relaxed);
        let is_busy = operations * SECONDS_PER_OPERATION > now_s.saturating_sub(connection.connected_at / 1000);
        let is_metered = received + sent >= METERED_BYTES
            || (operations >= METERED_OPERATIONS && (is_busy || broker.stats().find(&subject).is_some()));
        if !is_metered {
            continue;
        }

        let meter = broker.stats().meter(subject);
        for (metric, total) in [(Metric::ReceivedBytes, received), (Metric::SentBytes, sent)] {
            if let new @ 1.. = total.saturating_sub(meter.set(metric, total)) {
                broker.stats().meter(Subject::Vhost(connection.info.vhost.as_str().into())).add(metric, new);
            }
        }
    }
}
