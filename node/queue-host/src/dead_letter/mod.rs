//! Dead letters: what left its queue unconsumed is published where the queue's configuration says.
//!
//! The queue's leader asks for it; bodies are read, and messages rewritten and routed, by a task of the queue's own, so that
//! no target that is slow or gone holds up the queue or another one's dead letters. [`once`] does not repeat what a target refuses;
//! [`worker`] publishes with confirms, and the queue keeps a message until all of its targets have confirmed it.
//! The holding queue of an exchange keeps its due messages in the same way, for a worker with a [`releaser`].

mod deaths;
mod drops;
mod forwarder;
mod once;
mod parked;
mod pins;
mod queue_drops;
mod quota;
mod released;
mod releaser;
mod source;
mod worker;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_queues::quorum::DeadReason;

use crate::queue_rpc::router::QueueRouter;

pub use drops::{DropCause, Drops};
pub(crate) use once::{Holder, Outlet};
pub(crate) use parked::Kept;
pub(crate) use pins::{PinnedRanges, Pins};
pub use queue_drops::{DropCount, QueueDrops};
pub(crate) use worker::{Handout, Worker};

/// How long shutdown waits for at-most-once dead letters to reach their targets.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_POLL: Duration = Duration::from_millis(50);
/// Queues that read dead letters at a time. A read takes a thread, and whole log entries however small the messages are.
const READERS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Booting,
    Running,
    Stopping,
}

/// How a dead message is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// It goes nowhere: nothing is configured, or the exchange does not exist.
    Disabled,
    /// It is published once.
    AtMostOnce,
    /// It is kept until its targets have confirmed it.
    AtLeastOnce,
}

impl Treatment {
    /// All, in the order of the counters.
    pub const ALL: [Treatment; 3] = [Treatment::Disabled, Treatment::AtMostOnce, Treatment::AtLeastOnce];

    /// As metrics name it.
    pub fn name(self) -> &'static str {
        match self {
            Treatment::Disabled => "disabled",
            Treatment::AtMostOnce => "at_most_once",
            Treatment::AtLeastOnce => "at_least_once",
        }
    }
}

/// The reasons for which messages die, in the order of the counters.
pub const REASONS: [DeadReason; 4] =
    [DeadReason::Rejected, DeadReason::DeliveryLimit, DeadReason::Expired, DeadReason::MaxLen];

/// Dead letters by reason and treatment.
type Counts = [[AtomicU64; 3]; 4];

/// What the queues of this node share for their dead letters.
pub struct DeadLetters {
    runtime: tokio::runtime::Handle,
    router: OnceLock<Weak<QueueRouter>>,
    classic_counts: Counts,
    quorum_counts: Counts,
    confirmed: AtomicU64,
    drops: Drops,
    queue_drops: QueueDrops,
    phase: watch::Sender<Phase>,
    /// At-most-once dead letters that have left their queues and are not confirmed.
    in_flight: Arc<AtomicUsize>,
    readers: Arc<Semaphore>,
    /// How many workers each queue's group has here.
    workers: Mutex<BTreeMap<GroupId, u32>>,
}

/// A worker that runs.
struct Working<'a> {
    shared: &'a DeadLetters,
    group: GroupId,
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        let mut workers = self.shared.workers.lock();
        if let Entry::Occupied(mut count) = workers.entry(self.group) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl DeadLetters {
    /// For a node whose router is [named](Self::connect) later. Tasks run on `runtime`.
    pub fn new(runtime: tokio::runtime::Handle) -> Self {
        DeadLetters {
            runtime,
            router: OnceLock::new(),
            classic_counts: Counts::default(),
            quorum_counts: Counts::default(),
            confirmed: AtomicU64::new(0),
            drops: Drops::default(),
            queue_drops: QueueDrops::default(),
            phase: watch::Sender::new(Phase::Booting),
            in_flight: Arc::default(),
            readers: Arc::new(Semaphore::new(READERS)),
            workers: Mutex::default(),
        }
    }

    /// Names the router. The first call counts.
    pub fn connect(&self, router: Weak<QueueRouter>) {
        let _ = self.router.set(router);
    }

    /// Starts publishing: the metadata is current and this node's queues run.
    pub fn start(&self) {
        self.phase.send_replace(Phase::Running);
    }

    /// Whether dead letters can be published. Otherwise queues hold back the timers that make them.
    pub fn is_running(&self) -> bool {
        *self.phase.borrow() == Phase::Running
    }

    /// Whether the node is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.phase.borrow() == Phase::Stopping
    }

    /// Stops those timers, and waits a bounded time for what has already left its queue.
    #[warren_env::boxed]
    pub async fn drain(&self) {
        self.phase.send_replace(Phase::Stopping);
        let deadline = tokio::time::Instant::now() + DRAIN_TIMEOUT;
        loop {
            // First, so that an expiry that is already in a log gets applied.
            tokio::time::sleep(DRAIN_POLL).await;
            let count = self.in_flight.load(Ordering::Relaxed);
            if count == 0 {
                return;
            }
            if tokio::time::Instant::now() >= deadline {
                tracing::warn!(count, "stopping with unconfirmed dead letters");
                return;
            }
        }
    }

    /// Dead letters that reached no queue.
    pub fn drops(&self) -> &Drops {
        &self.drops
    }

    /// What each queue dropped.
    pub fn queue_drops(&self) -> &QueueDrops {
        &self.queue_drops
    }

    /// Counts messages that died in a queue without a dead-letter exchange.
    pub(crate) fn discarded(&self, group: GroupId, kind: QueueKind, reason: DeadReason, count: u64) {
        self.count(kind, reason, Treatment::Disabled, count);
        self.queue_drops.add(group, reason.name(), count);
    }

    /// Counts and logs dropped dead letters of the group's queue.
    pub(crate) fn dropped(&self, group: GroupId, cause: DropCause, count: usize) {
        self.queue_drops.add(group, cause.name(), count as u64);
        if count > 0
            && let Some(cause) = self.drops.add(cause, count as u64)
        {
            let record = self.router().and_then(|router| router.metadata().queue_of_group(group));
            let (queue, vhost) = record.as_ref().map(|record| (&*record.name, &*record.vhost)).unzip();
            tracing::warn!(queue, vhost, %group, cause, "dropping dead letters");
        }
    }

    /// The router, once the node has booted.
    async fn booted(&self) -> Option<Arc<QueueRouter>> {
        self.phase.subscribe().wait_for(|phase| *phase != Phase::Booting).await.ok()?;
        self.router()
    }

    fn router(&self) -> Option<Arc<QueueRouter>> {
        self.router.get()?.upgrade()
    }

    /// A worker of the group's queue runs for as long as the returned value lives.
    fn working(&self, group: GroupId) -> Working<'_> {
        *self.workers.lock().entry(group).or_default() += 1;
        Working { shared: self, group }
    }

    /// How many workers of the group's queue run here: one on its leader's node, if the queue keeps dead messages until they have
    /// arrived, and none elsewhere.
    pub fn workers_of(&self, group: GroupId) -> u32 {
        self.workers.lock().get(&group).copied().unwrap_or(0)
    }

    fn counts_of(&self, kind: QueueKind) -> &Counts {
        match kind {
            QueueKind::Classic | QueueKind::MqttQos0 => &self.classic_counts,
            QueueKind::Quorum | QueueKind::Stream => &self.quorum_counts,
        }
    }

    /// Counts messages that died.
    pub fn count(&self, kind: QueueKind, reason: DeadReason, treatment: Treatment, count: u64) {
        self.counts_of(kind)[reason as usize][treatment as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// Messages that died in queues led by this node since it started, by reason and treatment.
    pub fn counts(&self, kind: QueueKind) -> impl Iterator<Item = (DeadReason, Treatment, u64)> + '_ {
        REASONS.into_iter().flat_map(move |reason| {
            Treatment::ALL.into_iter().map(move |treatment| {
                (reason, treatment, self.counts_of(kind)[reason as usize][treatment as usize].load(Ordering::Relaxed))
            })
        })
    }

    /// Messages that are kept until their targets confirm them, and were confirmed.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }
}
