//! Mends the damaged log entries of this node's replicas from the other replicas, piece by piece.
//!
//! A read that fails makes its entries `suspects`. One task verifies them and has them replaced (`mend`) by copies
//! from `peers`, while the replica keeps running and voting. Streams repair their segment files by themselves.
//! `scrub` finds damage in data that is otherwise not read.
//!
//! A damaged [shared body](warren_proto::batch::shared_bodies) makes suspects in many replicas. The first copy that
//! arrives heals it for all, so the other replicas pass their verification, and fetch and report nothing.
//!
//! A replica is stopped and rebuilt whole only if no other can help: its snapshot is damaged, it is the only one and
//! shares the damage with no replicated queue, or the other nodes may run a release that supplies no entries.

mod mend;
mod peers;
mod scrub;
mod suspects;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use warren_proto::ids::GroupId;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_raft::log_store::StoreError;
use warren_raft::storage::{Damage, Database};
use warren_raft::transport::Transport;

use crate::queue_supervisor::QueueChange;
pub use scrub::{ScrubError, Scrubbed};
use suspects::Suspects;

/// Replicas that are mended at once. Each holds one reply of a peer in memory.
const AT_ONCE: usize = 4;
/// The pause after a round that left damage. It doubles up to the maximum, and newly reported damage ends it.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The components that mending and scrubbing use. They start later than [`Repairs`] does.
#[derive(Clone)]
pub struct Context {
    hosts: Arc<QueueHosts>,
    transport: Transport,
}

impl Context {
    /// Repairs reach the local replicas through `hosts`, and ask peers for copies through `transport`.
    pub fn new(hosts: &Arc<QueueHosts>, transport: &Transport) -> Self {
        Context { hosts: Arc::clone(hosts), transport: transport.clone() }
    }
}

/// What has happened since the node started.
#[derive(Debug, Clone, Copy, Default)]
pub struct RepairStats {
    /// Log entries that were found damaged.
    pub damaged_entries: u64,
    /// Log entries that were replaced by a peer's copy. Others ceased to be needed.
    pub repaired_entries: u64,
    /// Bytes that were scrubbed, in the background or on demand.
    pub scrubbed_bytes: u64,
    /// Log entries and stream segments that scrubbing found damaged.
    pub scrub_finds: u64,
    /// Background passes over all replicas that have ended.
    pub scrub_passes: u64,
}

/// The damage in this node's log of queues.
pub struct Repairs {
    quarantine: Arc<Quarantine>,
    supervisor: mpsc::UnboundedSender<QueueChange>,
    suspects: Suspects,
    reported: Notify,
    stats: Mutex<RepairStats>,
}

impl Repairs {
    /// Starts without known damage. `supervisor` is told of the replicas that cannot be mended.
    pub fn new(quarantine: Arc<Quarantine>, supervisor: mpsc::UnboundedSender<QueueChange>) -> Self {
        Repairs {
            quarantine,
            supervisor,
            suspects: Suspects::default(),
            reported: Notify::new(),
            stats: Mutex::default(),
        }
    }

    /// The groups whose replica here has damaged entries, in ascending order.
    pub fn damaged_groups(&self) -> Vec<GroupId> {
        self.suspects.groups()
    }

    /// The counters for the metrics.
    pub fn stats(&self) -> RepairStats {
        *self.stats.lock()
    }

    /// Takes note of a failed read. Does not block.
    pub fn report(&self, group: GroupId, damage: Damage, error: &StoreError) {
        match damage {
            Damage::Entries { near, cause } => self.suspect(group, near, cause),
            Damage::Snapshot => self.rebuild(group, &error.to_string()),
        }
    }

    fn suspect(&self, group: GroupId, near: Vec<u64>, cause: String) {
        if self.suspects.add(group, near, cause) {
            self.reported.notify_one();
        }
    }

    /// Has a replica stopped, set aside and replaced by a new one.
    fn rebuild(&self, group: GroupId, error: &str) {
        // Every reader hits the same corruption; report it once.
        if self.quarantine.note_corruption(group) {
            tracing::error!(%group, %error, "corrupt replica data, stopping and replacing the replica");
            let _ = self.supervisor.send(QueueChange::Corrupted(group));
        }
    }

    /// Runs a call of the store on a thread that may block.
    async fn in_store<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Database) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = Arc::clone(&self.quarantine.store);
        let called = warren_env::blocking::spawn(move || call(&*store)).await;
        called.map_err(|error| StoreError::Read(error.to_string()))?
    }

    /// Mends what is reported, for ever.
    #[warren_env::boxed]
    pub async fn run(self: Arc<Self>, cx: Context) {
        let mut backoff = MIN_BACKOFF;
        loop {
            let groups = stream::iter(self.suspects.groups());
            groups.for_each_concurrent(AT_ONCE, |group| mend::replica(&self, &cx, group)).await;

            if self.suspects.groups().is_empty() {
                backoff = MIN_BACKOFF;
                self.reported.notified().await;
            } else {
                tokio::time::sleep(MIN_BACKOFF).await;
                let _ = tokio::time::timeout(backoff - MIN_BACKOFF, self.reported.notified()).await;
                backoff = (backoff * 2).min(MAX_BACKOFF);
            }
        }
    }
}
