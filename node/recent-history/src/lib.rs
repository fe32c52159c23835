//! The latest messages of `x-recent-history` exchanges.
//!
//! Every node has all histories in memory. The node that routes a message records it. In the background it copies the
//! message to the other nodes, and each node saves it to a file. Copies merge in any order, since a history is the
//! newest entries of their union. So a publish waits for nobody, and the history lasts as long as any node's disk.

mod journal;
mod persistence;
mod replication;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use warren_cluster::clock;
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::membership::reset_or_join::RECENT_HISTORY_DIRECTORY;
use warren_cluster::metadata::Metadata;
use warren_metastore::projections::{HeaderLookup, HistoryExchanges, Routed, View};
use warren_metastore::records::{Exchange, Stored};
use warren_proto::ids::{NodeId, Reference};
use warren_proto::message::Message;
use warren_proto::table::{TableRef, ValueRef};
use warren_raft::transport::Transport;

pub use store::Usage;
use store::{Entry, EntryId, Key, Store};

/// The exchange argument that says how many messages are kept.
pub const LENGTH_ARGUMENT: &str = "x-recent-history-length";
const DEFAULT_LENGTH: u64 = 20;
const NO_STORE_HEADER: &str = "x-recent-history-no-store";
/// How soon the history of a deleted exchange is freed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The history exchanges on a message's route.
#[derive(Debug, Clone, Default)]
pub struct Passed {
    /// Empty for most routes.
    pub exchanges: HistoryExchanges,
    /// The metadata revision of the route. Bindings that existed at that revision got the message when it was routed,
    /// and need no replay.
    pub routed_at: Reference,
}

/// Routes a message that the broker publishes itself, from `exchange` on.
pub fn route(
    view: &View,
    node: NodeId,
    (vhost, exchange): (&str, &str),
    keys: &[&[u8]],
    message: &dyn HeaderLookup,
) -> (Routed, Passed) {
    let mut queues = Routed::new();
    let mut exchanges = Vec::new();
    if let Some(vhost) = view.vhost(vhost) {
        vhost.route_with_history(node, exchange, keys, Some(message), &mut queues, &mut exchanges);
    }
    (queues, Passed { exchanges, routed_at: view.applied() })
}

/// This node's copy of all histories.
pub struct RecentHistory {
    me: NodeId,
    metadata: Metadata,
    transport: Transport,
    store: Mutex<Store>,
    changed: watch::Sender<()>,
    replication: replication::State,
    persistence: persistence::State,
}

impl RecentHistory {
    /// Has room for `limit` bytes, and is empty until it is [loaded](Self::load) from the node's directory `data`.
    pub fn new(
        me: NodeId,
        metadata: Metadata,
        transport: Transport,
        flags: Arc<FeatureFlags>,
        data: &Path,
        limit: usize,
    ) -> Self {
        RecentHistory {
            me,
            metadata,
            transport,
            store: Mutex::new(Store::new(limit)),
            changed: watch::Sender::new(()),
            replication: Default::default(),
            persistence: persistence::State::new(data.join(RECENT_HISTORY_DIRECTORY), flags),
        }
    }

    /// Adds a message to the histories that it passed, unless it asks not to be stored.
    #[inline]
    pub fn record(&self, passed: &Passed, head: &Bytes, body: &Bytes) {
        if !passed.exchanges.is_empty() {
            self.append(passed, head, body);
        }
    }

    fn append(&self, passed: &Passed, head: &Bytes, body: &Bytes) {
        if Message::parse(head.clone()).is_ok_and(|head| head.header(NO_STORE_HEADER) == Some(ValueRef::Bool(true))) {
            return;
        }
        // Copy the message. Slices would keep whole socket buffers alive, which the history's limit does not count.
        let container = Bytes::from([&head[..], body].concat());
        for key in passed.exchanges.iter().map(|exchange| key_of(exchange)) {
            let mut store = self.store.lock();
            let id = EntryId { time_us: store.next_time(now_us()), node: self.me.0 };
            store.insert(&key, Entry { id, routed_at: passed.routed_at.0, container: container.clone() });
        }
        self.changed.send_replace(());
    }

    /// The messages that were routed before a binding was made at revision `bound_at`, oldest first. The iterator reads
    /// them in batches.
    pub async fn missed(&self, exchange: &Stored<Exchange>, bound_at: Reference) -> Missed<'_> {
        let key = key_of(exchange);
        self.fetch(&key).await;
        Missed { store: &self.store, key, bound_at, next: EntryId::default(), batch: Vec::new().into_iter() }
    }

    /// The memory use and evictions of all histories, for metrics.
    pub fn usage(&self) -> Usage {
        self.store.lock().usage()
    }

    /// Replicates and saves histories, and frees those of deleted exchanges. Never returns, and sets no timer while
    /// there is no history.
    #[warren_env::boxed]
    pub async fn maintain(self: Arc<Self>) {
        tokio::join!(self.replicate(), self.keep_saved(), self.keep_swept());
    }

    /// Saves the latest messages and gives them to the peers before this node stops. Waits for a bounded time.
    #[warren_env::boxed]
    pub async fn stop(self: Arc<Self>) {
        tokio::join!(self.hand_over(), self.save_before_stop());
    }

    async fn keep_swept(&self) {
        let mut changed = self.changed.subscribe();
        while self.usage().bytes > 0 || changed.changed().await.is_ok() {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.sweep();
        }
    }

    fn sweep(&self) {
        let view = self.metadata.projections().load();
        let mut store = self.store.lock();
        let before = store.usage().bytes;
        store.retain(|key| has_exchange(&view, key));
        if store.usage().bytes < before {
            self.changed.send_replace(());
        }
    }
}

/// Also true for an exchange that is newer than this node's metadata, since a peer may have sent its history early.
fn has_exchange(view: &View, key: &Key) -> bool {
    view.applied().0 < key.created
        || view.exchange(&key.vhost, &key.name).is_some_and(|now| now.record().create_revision.0 == key.created)
}

/// The stored messages that a new binding is to get.
pub struct Missed<'a> {
    store: &'a Mutex<Store>,
    key: Key,
    bound_at: Reference,
    next: EntryId,
    batch: std::vec::IntoIter<Entry>,
}

impl Iterator for Missed<'_> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.batch.as_slice().is_empty() {
            let is_missed = |entry: &Entry| entry.routed_at < self.bound_at.0;
            self.batch = self.store.lock().batch(&self.key, &mut self.next, is_missed).into_iter();
        }
        self.batch.next().map(|entry| entry.container)
    }
}

fn key_of(exchange: &Stored<Exchange>) -> Key {
    let length = TableRef::new(&exchange.arguments).get(LENGTH_ARGUMENT).and_then(ValueRef::as_int);
    Key {
        created: exchange.create_revision.0,
        vhost: exchange.vhost.to_string(),
        name: exchange.name.to_string(),
        length: length.map_or(DEFAULT_LENGTH, i64::unsigned_abs),
    }
}

/// Cluster time in microseconds, with the fraction of a millisecond taken from the wall clock. Milliseconds alone could
/// not order successive publishes through two nodes.
fn now_us() -> u64 {
    let wall_us = warren_env::time::since_epoch().as_micros() as u64;
    clock::from_own_wall(wall_us / 1000).saturating_mul(1000).saturating_add(wall_us % 1000)
}
