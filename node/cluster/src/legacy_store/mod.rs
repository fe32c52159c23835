//! The legacy metadata store, and the online migration from it to the Raft group.
//!
//! Every node has all tables. A node commits its clients' writes in a `round` of two phases: it locks all running
//! nodes in name order, then has each apply and sync the batch. A round needs a majority of the cluster's nodes, unless
//! an operator has forced a boot. Clients see a batch once that majority has it (`publication`).
//!
//! `precedence` says which of two nodes has the newer tables, and `recovery` gets them for a node that starts or was cut
//! off. `migration` ends the store's life.
//!
//! The protocol does all I/O through an `Environment`, which both `runtime` and the simulation implement.

mod database;
mod disk;
mod lock;
mod messages;
mod migration;
mod participant;
mod precedence;
mod progress;
mod publication;
mod recovery;
mod round;
mod runtime;
mod service;
#[cfg(test)]
mod simulation;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use warren_env::time::Instant;
use warren_metastore::legacy::{Committed, Replica, Row, Tables};
use warren_metastore::migration::{Attempt, Command};
use warren_metastore::records::Node;

pub use disk::{create, directories, purge};
pub use disk::{exists, force_boot, read_tables};
pub use progress::MigrationStatus;
pub use service::{LegacyContext, LegacyService};

use messages::{Call, Header, Request, Response};
use publication::Unpublished;
use round::RoundResult;

/// What a node does when it cannot reach a majority (`cluster_partition_handling`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PartitionHandling {
    /// Refuses changes, and keeps its clients.
    #[default]
    Ignore,
    /// Closes client connections, and reloads its tables once it reaches a majority again.
    PauseMinority,
}

impl PartitionHandling {
    /// Every other strategy, such as `autoheal`, is a way to end a divergence, and so has nothing left to do.
    pub fn from_name(name: &str) -> Self {
        if name == "pause_minority" { PartitionHandling::PauseMinority } else { PartitionHandling::Ignore }
    }
}

/// Settings of the legacy store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LegacySettings {
    /// `cluster_partition_handling`.
    pub partition_handling: PartitionHandling,
    /// `mnesia_table_loading_retry_timeout`. A boot waits this long for its tables, `load_attempts` times.
    pub load_timeout: Duration,
    /// `mnesia_table_loading_retry_limit`.
    pub load_attempts: u32,
}

impl Default for LegacySettings {
    fn default() -> Self {
        LegacySettings {
            partition_handling: PartitionHandling::Ignore,
            load_timeout: Duration::from_secs(30),
            load_attempts: 10,
        }
    }
}

/// The network, disk and broker around one node's store.
trait Environment: Send + Sync {
    /// The other nodes that are believed to be running.
    fn running(&self) -> Vec<String>;
    /// Calls another node, possibly more than once. `None` if it is down or has no legacy store.
    fn call<'a>(&'a self, node: &'a str, request: Request) -> BoxFuture<'a, Option<Response>>;
    /// Runs blocking work to its end.
    fn offload(&self, work: Box<dyn FnOnce() + Send>);
    /// Stores rows and header atomically and durably, or exits the process.
    fn store(&self, rows: &[Row], header: &Header);
    /// Bytes that may be written before the disk alarm is raised.
    fn spare_disk(&self) -> u64;
    /// Shows a batch to the broker.
    fn publish(&self, committed: Committed, digest: u64);
    /// Tells the broker the result of a round that this node has coordinated and committed.
    fn note_round(&self, began: Instant, result: &RoundResult);
    /// Tells the broker that this node's latest round has found no majority.
    fn note_minority(&self);
    /// Shows freshly loaded tables to the broker, and admits clients.
    fn resume(&self, replica: &Replica);
    /// Whether `warren_0.10.0` is enabled. Until then, an absent node may have written without a majority.
    fn is_upgraded(&self) -> bool;
    /// Disconnects and refuses clients.
    fn pause(&self);
    /// Proposes a command to the Raft group. It may get lost.
    fn propose(&self, command: &Command);
}

/// One node's part of the store.
#[derive(warren_env::SendSync)]
struct LegacyStore {
    name: String,
    cluster: u64,
    partition_handling: PartitionHandling,
    env: Arc<dyn Environment>,
    /// The migration, as far as this node has applied the Raft log.
    attempt: watch::Receiver<Attempt>,
    /// Locked during disk writes, so async code goes through [`with_state`](Self::with_state).
    state: Mutex<State>,
    lock: lock::WriteLock,
    health: Mutex<Health>,
    progress: progress::Tracker,
}

#[derive(Default)]
struct State {
    replica: Replica,
    header: Header,
    /// Whether the tables take part in commits.
    loaded: bool,
    /// Whether an operator has forced this boot.
    is_forced: bool,
    unpublished: Unpublished,
}

/// What the latest two-phase commit found out about the other nodes.
#[derive(Clone, Default)]
struct Health {
    /// Reachable nodes whose tables have diverged from this node's.
    partitions: Vec<String>,
    /// Nodes that took no part, or that this node waits for while loading.
    missing: Vec<String>,
}

impl LegacyStore {
    fn has_switched(&self) -> bool {
        self.attempt.borrow().switch.is_some()
    }

    /// Calls a node, which may be this one.
    fn call<'a>(self: &'a Arc<Self>, node: &'a str, call: Call) -> BoxFuture<'a, Option<Response>> {
        let request = Request { cluster: self.cluster, from: self.name.clone(), call: Some(call) };
        if node == self.name { Box::pin(self.handle(request)) } else { self.env.call(node, request) }
    }

    /// Runs blocking work. It completes even if the caller is cancelled.
    async fn offload<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.env.offload(Box::new(move || drop(sender.send(work()))));
        match result.await {
            Ok(result) => result,
            // The process is exiting.
            Err(_) => std::future::pending().await,
        }
    }

    async fn with_state<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut State) -> T + Send + 'static,
    ) -> T {
        let store = Arc::clone(self);
        self.offload(move || work(&store, &mut store.state.lock())).await
    }

    /// A quick read, which changes threads only if a write is in progress.
    async fn read<T: Send + 'static>(self: &Arc<Self>, read: impl FnOnce(&State) -> T + Send + 'static) -> T {
        if let Some(state) = self.state.try_lock() {
            return read(&state);
        }
        self.with_state(|_, state| read(state)).await
    }

    async fn tables(self: &Arc<Self>) -> Tables {
        self.read(|state| state.replica.tables().clone()).await
    }

    /// The cluster's nodes according to the local tables.
    async fn members(self: &Arc<Self>) -> Vec<String> {
        let nodes = Node::list(self.tables().await.tree()).unwrap_or_default();
        nodes.iter().map(|node| node.name.to_string()).collect()
    }

    /// The nodes of which a write needs a majority. Those are the initial members until the first node has written its
    /// record, and none on a node without tables.
    async fn voters(self: &Arc<Self>) -> Vec<String> {
        let members = self.members().await;
        if members.is_empty() { self.read(|state| state.header.view.nodes.clone()).await } else { members }
    }
}

/// Whether more than half of `voters` count.  
fn is_majority(voters: &[String], counts: impl Fn(&str) -> bool) -> bool {
    2 * voters.iter().filter(|node| counts(node)).count() > voters.len()
}
