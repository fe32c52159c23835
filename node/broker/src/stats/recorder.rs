//! Counts one client's traffic in plain integers, and adds it to the shared meters once per batch.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rustc_hash::FxHashMap;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

use super::meter::Counts;
use super::{Meter, Metric, Protocol, SIZE_BUCKETS, Stats, Subject};

/// Queue meters that a recorder keeps between batches.
const CACHED_QUEUES: usize = 1024;
/// Exchange meters that it keeps. They are searched linearly.
const CACHED_EXCHANGES: usize = 12;

#[derive(Debug)]
struct Pending {
    meter: Arc<Meter>,
    counts: Counts,
}

impl Pending {
    fn new(stats: &Stats, subject: Subject) -> Self {
        Pending { meter: stats.meter(subject), counts: Counts::default() }
    }

    fn flush(&mut self) -> Counts {
        self.meter.add_all(&self.counts);
        take(&mut self.counts)
    }
}

/// The counts of one session or client since the last [`flush`](Self::flush). Dropping it flushes.
#[derive(Debug)]
pub struct Recorder {
    stats: Arc<Stats>,
    protocol: Protocol,
    vhost: Arc<str>,
    session: Option<u64>,
    /// The meters of the virtual host and the session, from the first batch on.
    totals: Vec<Arc<Meter>>,
    counts: Counts,
    sizes: [u32; SIZE_BUCKETS.len() + 1],
    size_sum: u64,
    queues: FxHashMap<GroupId, Pending>,
    dirty: Vec<(GroupId, QueueKind)>,
    exchanges: Vec<(Arc<str>, Pending)>,
    /// `None` until the client publishes or reports a number.
    publishers: Option<u64>,
    consumers: u64,
}

impl Recorder {
    /// A recorder for a client in `vhost`. With a `session` id, the channel listing shows its counts too.
    pub fn new(stats: &Arc<Stats>, protocol: Protocol, vhost: &Arc<str>, session: Option<u64>) -> Self {
        Recorder {
            stats: Arc::clone(stats),
            protocol,
            vhost: Arc::clone(vhost),
            session,
            totals: Vec::new(),
            counts: Counts::default(),
            sizes: Default::default(),
            size_sum: 0,
            queues: FxHashMap::default(),
            dirty: Vec::new(),
            exchanges: Vec::new(),
            publishers: None,
            consumers: 0,
        }
    }

    /// Counts publishes or their outcomes.
    #[inline]
    pub fn add(&mut self, metric: Metric, count: u64) {
        self.counts[metric as usize] += count as u32;
    }

    /// Counts traffic of a queue. [`Metric::Publish`] counts for the queue alone, since one publish may reach many.
    #[inline]
    pub fn add_at(&mut self, queue: &QueueTarget, metric: Metric, count: u64) {
        let pending =
            self.queues.entry(queue.group).or_insert_with(|| Pending::new(&self.stats, Subject::Queue(queue.group)));
        if pending.counts[metric as usize] == 0 {
            self.dirty.push((queue.group, queue.kind));
        }
        pending.counts[metric as usize] += count as u32;
    }

    /// Counts a message of `size` body bytes, and `count` times its `outcome`: routed, returned or dropped.
    #[inline]
    pub(crate) fn published(&mut self, exchange: Option<&Arc<str>>, size: u64, outcome: Metric, count: u32) {
        self.sizes[SIZE_BUCKETS.iter().take_while(|bound| size > **bound).count()] += 1;
        self.size_sum += size;
        let add = |counts: &mut Counts| {
            counts[Metric::Publish as usize] += 1;
            counts[outcome as usize] += count;
        };
        add(&mut self.counts);
        if let Some(name) = exchange {
            add(self.exchange(name));
        }
    }

    fn exchange(&mut self, name: &Arc<str>) -> &mut Counts {
        let cached = self.exchanges.iter().position(|(known, _)| Arc::ptr_eq(known, name) || known == name);
        let at = cached.unwrap_or_else(|| {
            if self.exchanges.len() == CACHED_EXCHANGES {
                self.exchanges.remove(0).1.flush();
            }
            let subject = Subject::Exchange(Arc::clone(&self.vhost), Arc::clone(name));
            self.exchanges.push((Arc::clone(name), Pending::new(&self.stats, subject)));
            self.exchanges.len() - 1
        });
        &mut self.exchanges[at].1.counts
    }

    /// Reports the client's current number of consumers.
    pub fn set_consumers(&mut self, consumers: usize) {
        let change = (consumers as u64).wrapping_sub(self.consumers);
        if change != 0 && self.stats.is_enabled() {
            self.stats.protocol(self.protocol).consumers.fetch_add(change, Relaxed);
            self.consumers = consumers as u64;
        }
    }

    /// Reports the client's current number of publishers. One that never does counts as one from its first message on.
    pub fn set_publishers(&mut self, publishers: usize) {
        let change = (publishers as u64).wrapping_sub(self.publishers.replace(publishers as u64).unwrap_or(0));
        if change != 0 && self.stats.is_enabled() {
            self.stats.protocol(self.protocol).publishers.fetch_add(change, Relaxed);
        }
    }

    /// Adds the counts to the shared meters.
    pub fn flush(&mut self) {
        if self.dirty.is_empty() && self.counts == Counts::default() {
            return;
        }
        if !self.stats.is_enabled() {
            self.counts = Counts::default();
            self.dirty.clear();
            self.queues.clear();
            return;
        }
        if self.counts[Metric::Publish as usize] > 0 {
            self.flush_publishes();
        }
        let (protocol, mut total) = (self.stats.protocol(self.protocol), take(&mut self.counts));
        protocol.publishes.add_all(&total);
        for (group, kind) in self.dirty.drain(..) {
            let Some(mut counts) = self.queues.get_mut(&group).map(Pending::flush) else { continue };
            counts[Metric::Publish as usize] = 0;
            protocol.deliveries(kind).add_all(&counts);
            total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
        }
        if self.totals.is_empty() {
            let subjects = self.session.map(Subject::Session).into_iter().chain([Subject::Vhost(self.vhost.clone())]);
            self.totals = subjects.map(|subject| self.stats.meter(subject)).collect();
        }
        self.totals.iter().for_each(|meter| meter.add_all(&total));
        if self.queues.len() > CACHED_QUEUES {
            self.queues.clear();
        }
    }

    fn flush_publishes(&mut self) {
        if self.publishers.is_none() {
            self.set_publishers(1);
        }
        let protocol = self.stats.protocol(self.protocol);
        for (bucket, count) in protocol.sizes.iter().zip(take(&mut self.sizes)).filter(|(_, count)| *count > 0) {
            bucket.fetch_add(count.into(), Relaxed);
        }
        protocol.size_sum.fetch_add(take(&mut self.size_sum), Relaxed);
        for (_, exchange) in &mut self.exchanges {
            exchange.flush();
        }
    }

    /// Lets go of a deleted queue's meter.
    pub(crate) fn forget(&mut self, queue: GroupId) {
        self.flush();
        self.queues.remove(&queue);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.flush();
        self.set_consumers(0);
        self.set_publishers(0);
    }
}
