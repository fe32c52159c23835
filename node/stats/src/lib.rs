//! This node's counters and their recent history.
//!
//! Traffic is counted on the client's node, by a [`Recorder`] that adds to shared [`Meter`]s once per batch. Queue
//! depths are sampled on the leader's node. So every cluster-wide value is the sum of the nodes' stats. An object
//! without traffic has no meter.

mod flows;
mod history;
mod login_sources;
mod meter;
mod pending;
mod protocol;
mod recorder;
mod settings;
mod topology_requests;
mod totals;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_proto::ids::{GroupId, NodeId};

pub use flows::{Flow, Flows};
pub use history::{INTERVAL_S, Retention};
use login_sources::LoginSources;
pub use login_sources::{LoginCounts, LoginSource};
pub use meter::{Meter, Metric};
pub use pending::ExchangeSlot;
pub use protocol::{MetricFamily, Protocol, ProtocolStats, SIZE_BUCKETS};
pub use recorder::Recorder;
pub use settings::{RatesMode, StatsSettings};
pub use topology_requests::{RequestKind, TopologyRequests};

/// What a meter measures.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// Churn and resources of this node.
    Node,
    /// The link to another node.
    Peer(NodeId),
    /// A virtual host.
    Vhost(Arc<str>),
    /// A queue.
    Queue(GroupId),
    /// An exchange, by virtual host and name.
    Exchange(Arc<str>, Arc<str>),
    /// A session, by its id on this node.
    Session(u64),
    /// A connection, by its id on this node.
    Connection(u64),
}

impl Subject {
    fn retention(&self) -> Retention {
        match self {
            Subject::Node | Subject::Peer(_) | Subject::Vhost(_) => Retention::DAY,
            Subject::Queue(_) | Subject::Exchange(..) => Retention::HOUR,
            Subject::Session(_) | Subject::Connection(_) => Retention::TEN_MINUTES,
        }
    }
}

/// All meters of a node.
#[derive(Debug)]
pub struct Stats {
    settings: StatsSettings,
    flows: Flows,
    node: Arc<Meter>,
    meters: Mutex<FxHashMap<Subject, Arc<Meter>>>,
    protocols: [ProtocolStats; Protocol::ALL.len()],
    totals: totals::Totals,
    topology_requests: TopologyRequests,
    sampled_at: AtomicU64,
    first_sampled_at: AtomicU64,
    is_first_run: AtomicBool,
    /// For each queue that this node serves, the time of the first sample that found it here.
    served_since: Mutex<FxHashMap<GroupId, u64>>,
    login_sources: Option<Mutex<LoginSources>>,
    stream_errors: Mutex<FxHashMap<u16, u64>>,
}

impl Default for Stats {
    fn default() -> Self {
        Stats::new(StatsSettings::default())
    }
}

impl Stats {
    /// All counters at zero.
    pub fn new(settings: StatsSettings) -> Self {
        let node = Arc::new(Meter::of_node());
        let meters = Mutex::new(FxHashMap::from_iter([(Subject::Node, Arc::clone(&node))]));
        Stats {
            settings,
            flows: Flows::default(),
            node,
            meters,
            protocols: Default::default(),
            totals: Default::default(),
            topology_requests: TopologyRequests::default(),
            sampled_at: AtomicU64::new(0),
            first_sampled_at: AtomicU64::new(u64::MAX),
            is_first_run: AtomicBool::new(false),
            served_since: Mutex::default(),
            login_sources: None,
            stream_errors: Mutex::default(),
        }
    }

    /// Sets whether logins are also counted by their source.
    pub fn with_login_sources(self, tracked: bool) -> Self {
        Stats { login_sources: tracked.then(Mutex::default), ..self }
    }

    /// Whether messages are counted and history is kept.
    pub fn is_enabled(&self) -> bool {
        self.settings.enabled
    }

    /// Which message statistics the API shows.
    pub fn rates_mode(&self) -> RatesMode {
        if self.is_enabled() { self.settings.rates_mode } else { RatesMode::None }
    }

    /// The seconds that a rate covers.
    pub fn rate_window_s(&self) -> u64 {
        self.settings.interval_s.max(INTERVAL_S)
    }

    /// The traffic between objects.
    pub fn flows(&self) -> &Flows {
        &self.flows
    }

    /// The meter of [`Subject::Node`].
    pub fn node(&self) -> &Meter {
        &self.node
    }

    /// The totals of one protocol since the node started.
    pub fn protocol(&self, protocol: Protocol) -> &ProtocolStats {
        &self.protocols[protocol as usize]
    }

    /// The requests to the topology API.
    pub fn topology_requests(&self) -> &TopologyRequests {
        &self.topology_requests
    }

    /// This node's counters of a type that one frontend defines.
    pub fn totals<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.totals.get()
    }

    /// Counts an authentication attempt. `user` is who logged in, or else the name that the client claimed.
    pub fn login(&self, protocol: Protocol, address: IpAddr, user: &str, succeeded: bool) {
        let stats = self.protocol(protocol);
        let counter = if succeeded { &stats.logins_succeeded } else { &stats.logins_failed };
        counter.fetch_add(1, Relaxed);
        if let Some(sources) = &self.login_sources {
            sources.lock().count(protocol, address, user, succeeded);
        }
    }

    /// Authentication attempts by source, sorted. Empty unless they are tracked.
    pub fn login_sources(&self) -> Vec<(LoginSource, LoginCounts)> {
        self.login_sources.as_ref().map(|sources| sources.lock().list()).unwrap_or_default()
    }

    /// Forgets the attempts by source.
    pub fn reset_login_sources(&self) {
        if let Some(sources) = &self.login_sources {
            *sources.lock() = LoginSources::default();
        }
    }

    /// Counts a frame of the stream protocol that reports an error.
    pub fn count_stream_error(&self, code: u16) {
        *self.stream_errors.lock().entry(code).or_default() += 1;
    }

    /// The frames sent with this response code.
    pub fn stream_errors(&self, code: u16) -> u64 {
        self.stream_errors.lock().get(&code).copied().unwrap_or_default()
    }

    /// A subject's meter, if anything was counted for it.
    pub fn find(&self, subject: &Subject) -> Option<Arc<Meter>> {
        self.meters.lock().get(subject).cloned()
    }

    /// All meters, including those of objects that were deleted since the last sample.
    pub fn meters(&self) -> Vec<(Subject, Arc<Meter>)> {
        self.meters.lock().iter().map(|(subject, meter)| (subject.clone(), Arc::clone(meter))).collect()
    }

    /// The time of the last sample, in seconds since the Unix epoch.
    pub fn sampled_at(&self) -> u64 {
        self.sampled_at.load(Relaxed)
    }

    /// The time of this process's earliest sample, or `u64::MAX` until there is one.
    pub fn first_sampled_at(&self) -> u64 {
        self.first_sampled_at.load(Relaxed)
    }

    /// Notes that the node has never run before, and so has lost no samples.
    pub fn set_first_run(&self) {
        self.is_first_run.store(true, Relaxed);
    }

    /// The time from which this node knows its share of the cluster's samples. It is 0 if the node has lost none.
    pub fn complete_since(&self) -> u64 {
        if self.is_first_run.load(Relaxed) { 0 } else { self.first_sampled_at() }
    }

    /// Notes which queues this node serves at the time of a sample. A queue that had no traffic has no meter to tell
    /// for how long it has been idle.
    pub fn note_served(&self, now_s: u64, queues: impl Iterator<Item = GroupId>) {
        let mut served = self.served_since.lock();
        *served = queues.map(|group| (group, served.get(&group).copied().unwrap_or(now_s))).collect();
    }

    /// The time of the first sample at which this node served a queue.
    pub fn served_since(&self, group: GroupId) -> Option<u64> {
        self.served_since.lock().get(&group).copied()
    }

    /// Forgets all history. Counters keep their values.
    pub fn reset_history(&self) {
        self.meters().iter().for_each(|(_, meter)| meter.reset_history());
    }

    /// The counters of one subject.
    pub fn meter(&self, subject: Subject) -> Arc<Meter> {
        Arc::clone(self.meters.lock().entry(subject).or_default())
    }

    /// Records every meter's values, and drops the meters that no recorder holds and whose object is gone.
    pub fn sample(&self, now_s: u64, exists: impl Fn(&Subject) -> bool) {
        let previous = Some(self.sampled_at()).filter(|at| (1..now_s).contains(at));
        let previous = previous.unwrap_or(now_s.saturating_sub(self.settings.interval_s));
        for (subject, meter) in self.meters() {
            meter.sample(previous, now_s, subject.retention());
        }
        if self.settings.rates_mode == RatesMode::Detailed {
            for (_, meter) in self.flows.list() {
                meter.sample(previous, now_s, Retention::RATE);
            }
        }

        self.prune(exists);
        self.sampled_at.store(now_s, Relaxed);
        self.first_sampled_at.fetch_min(now_s, Relaxed);
    }

    /// Drops the meters that no recorder holds and whose object is gone.
    pub fn prune(&self, exists: impl Fn(&Subject) -> bool) {
        for (subject, meter) in self.meters() {
            let is_unused = || Arc::strong_count(&meter) == 2;
            if is_unused() && !exists(&subject) {
                let mut meters = self.meters.lock();
                if is_unused() {
                    meters.remove(&subject);
                }
            }
        }

        for (flow, meter) in self.flows.list() {
            drop(meter);
            let exchange = flow.exchange.clone().map(|name| Subject::Exchange(Arc::clone(&flow.vhost), name));
            if !exchange.iter().chain(&flow.queue.map(Subject::Queue)).all(&exists) {
                self.flows.remove(&flow);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_meter_goes_once_its_object_is_gone_and_nobody_holds_it() {
        let stats = Stats::default();
        let queue = Subject::Queue(GroupId(7));
        let held = stats.meter(queue.clone());
        stats.sample(5, |_| false);
        drop(held);
        stats.sample(10, |_| true);
        assert!(stats.find(&queue).is_some());
        stats.sample(15, |_| false);
        assert!(stats.find(&queue).is_none());
    }

    #[test]
    fn meters_are_pruned_without_a_sample() {
        let stats = Stats::new(StatsSettings { enabled: false, ..StatsSettings::default() });
        stats.meter(Subject::Queue(GroupId(7))).add(Metric::Declarations, 1);
        stats.prune(|subject| *subject == Subject::Node);
        assert_eq!((stats.meters().len(), stats.sampled_at()), (1, 0));
    }
}
