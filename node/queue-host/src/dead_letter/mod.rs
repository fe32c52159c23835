//! Dead letters: messages that leave their queue unconsumed, and are published to its dead-letter exchange.
//!
//! This module has the record of a message's deaths, the counters, and the state that all queues of a node share. The
//! [`outbox`](crate::outbox) moves the messages to their target queues.

pub(crate) mod deaths;
mod drops;
mod queue_drops;
mod unroutable;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_queues::outbox::{Outbox, SourceName};
use warren_queues::quorum::DeadReason;

use crate::outbox::{Deletions, Registry, Stalled};
use crate::queue::hosts::QueueHosts;
use crate::queue_rpc::router::QueueRouter;

pub(crate) use drops::WARNING_INTERVAL;
pub use drops::{DropCause, Drops};
pub use queue_drops::{DeletedQueueNames, DropCount, DroppingQueue, NewDrops, QueueDrops};
pub use unroutable::disk_share;
pub(crate) use unroutable::{Share, UnroutableLetters, Usage};

/// How long shutdown waits for the targets of outboxes to reply.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_POLL: Duration = Duration::from_millis(50);
/// The most queues that read dead letters from disk at once. Each read occupies a thread, and loads whole log entries
/// even for small messages.
const READERS: usize = 4;
/// An outbox in which this many letters wait for the worker is crowded: expiry, and other work that can wait, is
/// postponed.
pub(crate) const CROWDED: u64 = 64 * 1024;
/// Replaces [`CROWDED`] while all outboxes together take more than the node's memory for dead letters.
const CROWDED_ON_FULL_NODE: u64 = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Booting,
    Running,
    Stopping { since: Instant },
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
#[derive(warren_env::SendSync)]
pub struct DeadLetters {
    pub(crate) runtime: tokio::runtime::Handle,
    router: OnceLock<Weak<QueueRouter>>,
    hosts: OnceLock<Weak<QueueHosts>>,
    classic_counts: Counts,
    quorum_counts: Counts,
    pub(crate) confirmed: AtomicU64,
    drops: Drops,
    phase: watch::Sender<Phase>,
    pub(crate) readers: Semaphore,
    pub(crate) workers: Registry,
    pub(crate) deletions: Deletions,
    pub(crate) unroutable: UnroutableLetters,
}

impl DeadLetters {
    /// Creates the shared state. Call [`connect`](Self::connect) once the router exists. Tasks run on `runtime`.
    pub fn new(runtime: tokio::runtime::Handle) -> Self {
        DeadLetters {
            runtime,
            router: OnceLock::new(),
            hosts: OnceLock::new(),
            classic_counts: Counts::default(),
            quorum_counts: Counts::default(),
            confirmed: AtomicU64::new(0),
            drops: Drops::default(),
            phase: watch::Sender::new(Phase::Booting),
            readers: Semaphore::new(READERS),
            workers: Registry::default(),
            deletions: Deletions::default(),
            unroutable: UnroutableLetters::default(),
        }
    }

    /// Sets the router and the queue hosts. Later calls have no effect.
    pub fn connect(&self, router: Weak<QueueRouter>, hosts: Weak<QueueHosts>) {
        let _ = self.hosts.set(hosts);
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
        self.stopping_for().is_some()
    }

    /// For how long the node has been shutting down; `None` if it is not.
    pub(crate) fn stopping_for(&self) -> Option<Duration> {
        match *self.phase.borrow() {
            Phase::Stopping { since } => Some(since.elapsed()),
            Phase::Booting | Phase::Running => None,
        }
    }

    /// Stops the timers that create dead letters, and waits a bounded time for those in flight to be confirmed.
    #[warren_env::boxed]
    pub async fn drain(&self) {
        let since = Instant::now();
        self.phase.send_replace(Phase::Stopping { since });
        loop {
            // The sleep comes before the check, so that an expiry that is already in a log gets applied.
            tokio::time::sleep(DRAIN_POLL).await;
            let queues = self.workers.busy();
            if queues == 0 {
                return;
            }
            if since.elapsed() >= DRAIN_TIMEOUT {
                tracing::warn!(queues, "stopping with unconfirmed dead letters");
                return;
            }
        }
    }

    /// The queues whose outboxes this node drains, with the messages that wait in each.
    pub fn backlogs(&self) -> Vec<(GroupId, u64)> {
        self.workers.backlogs()
    }

    /// The outboxes that this node drains, and in which some messages have not moved for at least `min`.
    pub fn stalled(&self, min: Duration) -> Vec<Stalled> {
        self.workers.stalled(min)
    }

    /// Whether an outbox with this many letters is so full that its queue should postpone expiry and other work that
    /// adds letters.
    pub(crate) fn is_crowded(&self, letters: u64) -> bool {
        let node_is_full = || {
            let bytes = self.workers.messages() * Outbox::LETTER_BYTES;
            self.router().is_some_and(|router| bytes >= router.sessions().budget().dead_letters.limit() as u64)
        };
        letters >= CROWDED || (letters >= CROWDED_ON_FULL_NODE && node_is_full())
    }

    /// Dead letters that reached no queue.
    pub fn drops(&self) -> &Drops {
        &self.drops
    }

    fn count_for_queue(&self, group: GroupId, name: Option<&SourceName>, reason: &'static str, count: u64) {
        if count > 0
            && let Some(router) = self.router()
        {
            router.sessions().queue_drops().add_named(group, name, reason, count);
        }
    }

    /// Counts messages that died in a queue without a dead-letter exchange.
    pub(crate) fn discarded(&self, group: GroupId, kind: QueueKind, reason: DeadReason, count: u64) {
        self.count(kind, reason, Treatment::Disabled, count);
        self.count_for_queue(group, None, reason.name(), count);
    }

    /// Counts and logs dropped dead letters of the group's queue. Only the caller knows the `name` of a deleted one.
    pub(crate) fn dropped(&self, group: GroupId, name: Option<&SourceName>, cause: DropCause, count: u64) {
        self.count_for_queue(group, name, cause.name(), count);
        if count > 0
            && let Some(cause) = self.drops.add(cause, count)
        {
            let record = self.router().and_then(|router| router.metadata().queue_of_group(group));
            let recorded = record.as_ref().map(|record| (&*record.name, &*record.vhost));
            let (queue, vhost) = name.map(|name| (&*name.queue, &*name.vhost)).or(recorded).unzip();
            tracing::warn!(queue, vhost, %group, cause, "dropping dead letters");
        }
    }

    /// Counts dropped results of the atomic commits on the group's queue.
    pub(crate) fn dropped_results(&self, group: GroupId, name: &SourceName, cause: DropCause, count: u64) {
        let reason = match cause {
            DropCause::Unroutable => "result_unroutable",
            DropCause::Unreadable => "result_unreadable",
            _ => "result_abandoned",
        };
        self.count_for_queue(group, Some(name), reason, count);

        // Unroutable results are logged with the other unroutable messages of their exchange.
        if count > 0 && cause != DropCause::Unroutable {
            tracing::warn!(queue = %name.queue, vhost = %name.vhost, reason, count, "dropping committed results");
        }
    }

    /// The router, once the node has booted.
    pub(crate) async fn booted(&self) -> Option<Arc<QueueRouter>> {
        self.phase.subscribe().wait_for(|phase| *phase != Phase::Booting).await.ok()?;
        self.router()
    }

    fn router(&self) -> Option<Arc<QueueRouter>> {
        self.router.get()?.upgrade()
    }

    pub(crate) fn hosts(&self) -> Option<Arc<QueueHosts>> {
        self.hosts.get()?.upgrade()
    }

    /// How many workers of the group's queue run here: one on its leader's node for each outbox with messages, and none
    /// elsewhere.
    pub fn workers_of(&self, group: GroupId) -> u32 {
        self.workers.workers_of(group) as u32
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

    /// The number of dead letters of quorum queues that their targets have confirmed, except `at-most-once` ones.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }
}
