//! Starts a host: recovers its groups, and connects the shards, the writer and the bulk worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use bytes::Bytes;
use parking_lot::Mutex;
use warren_proto::ids::GroupId;

use super::backlog::WriteBacklog;
use super::bulk::BulkWorker;
use super::mailbox::{self, Inbox, Mailbox, SharedCore, Waker};
use super::outgoing::Batcher;
use super::registry::Registry;
use super::shard::{Core, PeerStatuses, Replies, Schedule, Sibling};
use super::sharing::Sharing;
use super::workers::Workers;
use super::writer::{self, ShardNotifier, Writer, WriterStats};
use super::{Fatal, Host, HostConfig, HostHooks, Inner, PeerSink, StartError, Unopened, clock};
use crate::driver::{CatchUpLimits, Driver, EntryCache, Output, shard_of};
use crate::log_store::{GroupRecord, LogStore};
use crate::machine::StateMachine;

/// Pieces of snapshot transfers that may wait.
const BULK_QUEUE: usize = 1024;

impl<M: StateMachine> Host<M> {
    /// Opens every group in `store` and starts the threads. `factory` makes the machine of a recovered group from what
    /// its creator gave as `init`.
    pub fn start(
        config: HostConfig,
        store: Arc<dyn LogStore>,
        peers: Arc<dyn PeerSink>,
        hooks: HostHooks,
        factory: impl Fn(GroupId, &Bytes) -> M + Send + Sync,
    ) -> Result<Self, StartError> {
        let shards = config.shards.max(1);
        let cache = Arc::new(EntryCache::new(store.clone(), config.cache_bytes, shards));
        let mut records: Vec<Vec<GroupRecord>> = (0..shards).map(|_| Vec::new()).collect();
        for record in store.groups()? {
            records[shard_of(record.group, shards)].push(record);
        }

        let backlog = WriteBacklog::new(config.backlog_bytes);
        let hooks = Arc::new(hooks);
        let registry = Arc::new(Registry::new());
        let stats = Arc::new(WriterStats::default());
        let writing_shards = Arc::new(AtomicUsize::new(0));
        let sharing = Arc::new(Sharing::default());
        let (write_to, to_write) = writer::channel();
        let (bulk_to, to_bulk) = crossbeam_channel::bounded(BULK_QUEUE);

        let recovered = recover(&config, &store, &cache, records, &factory);
        let mut start = Starting::default();
        let mut unopened = Vec::new();
        for (number, (mut driver, failed)) in recovered.into_iter().enumerate() {
            driver.set_backlog(backlog.meter.clone());
            unopened.extend(failed);
            for group in driver.groups() {
                if let Some(status) = driver.status(group) {
                    registry.insert(&status, number);
                }
            }

            let persisted = Arc::new(AtomicU64::new(0));
            let peer_statuses = Arc::new(PeerStatuses::default());
            let awaits_proposal = Arc::new(AtomicBool::new(false));
            let core = Core {
                number,
                driver,
                peer_statuses: peer_statuses.clone(),
                persisted: persisted.clone(),
                writer: write_to.clone(),
                writer_stats: stats.clone(),
                syncs: 0,
                backlog: backlog.meter.clone(),
                message_charges: Vec::new(),
                last_write: 0,
                is_writing: false,
                writing_shards: writing_shards.clone(),
                sharing: sharing.clone(),
                siblings: Arc::default(),
                awaits_proposal: awaits_proposal.clone(),
                bulk: bulk_to.clone(),
                peers: peers.clone(),
                registry: registry.clone(),
                hooks: hooks.clone(),
                replies: Replies::default(),
                schedule: Schedule::new(config.tick),
                out: Output::default(),
                batcher: Batcher::default(),
            };

            let core = Arc::new(Mutex::new(Some(core)));
            let (inbox, mailbox) = mailbox::mailbox(&core, config.in_place);
            let waker: Arc<dyn Waker> = Arc::new(mailbox.clone());
            start.peer_statuses.push((peer_statuses, waker.clone()));
            start.notified.push(ShardNotifier { persisted, waker });
            start.siblings.push(Sibling { awaits_proposal, mailbox: mailbox.clone() });
            start.mailboxes.push(mailbox);
            start.shards.push((inbox, core));
        }

        let siblings: Arc<[Sibling<M>]> = start.siblings.into();
        for (_, core) in &start.shards {
            core.lock().iter_mut().for_each(|core| core.siblings = siblings.clone());
        }

        // The writer and the bulk worker end when their last sender is gone, so only the shards may keep one.
        drop((write_to, bulk_to));

        let mailboxes = start.mailboxes.iter().map(|mailbox| Box::new(mailbox.clone()) as _).collect();
        let peer_statuses = std::mem::take(&mut start.peer_statuses);
        let fatal: Fatal = Arc::new(move |error| (hooks.on_fatal)(error));
        let workers = Workers {
            shards: start.shards,
            writer: Writer::new(
                store.clone(),
                start.notified,
                stats.clone(),
                sharing.clone(),
                config.disk.clone(),
                fatal.clone(),
            ),
            to_write,
            bulk: BulkWorker::new(store, to_bulk, start.mailboxes, fatal),
        };
        let running = workers.start(&config)?;

        let node = config.driver.node;
        let inner = Inner {
            node,
            mailboxes,
            peer_statuses,
            registry,
            cache,
            backlog,
            sharing,
            unopened,
            stats,
            disk: config.disk,
            running,
        };
        Ok(Host { inner: Arc::new(inner) })
    }
}

type Recovered<M> = (Driver<M>, Vec<Unopened>);

/// Opens the groups of all shards, each shard's on a thread of its own.
fn recover<M: StateMachine>(
    config: &HostConfig,
    store: &Arc<dyn LogStore>,
    cache: &Arc<EntryCache>,
    records: Vec<Vec<GroupRecord>>,
    factory: &(impl Fn(GroupId, &Bytes) -> M + Send + Sync),
) -> Vec<Recovered<M>> {
    let limits = Arc::new(CatchUpLimits::new(&config.driver));
    let open = |records: Vec<GroupRecord>| {
        let mut driver = Driver::new(config.driver.clone(), store.clone(), cache.clone());
        driver.join_host(limits.clone(), config.disk.clone());
        driver.set_clock(clock::local_ms());
        driver.set_time_unconfirmed(clock::is_unconfirmed());
        driver.set_cluster_offset(clock::cluster_offset_ms());

        let began = warren_env::time::Instant::now();
        let groups = records.len();
        let mut failed = Vec::new();
        let mut replayed = 0;
        for record in records {
            let group = record.group;
            let machine = factory(record.group, &record.init);
            if let Err(error) = driver.recover(record.clone(), machine) {
                tracing::error!(group = record.group.0, %error, "group cannot be opened; its data is kept");
                failed.push(Unopened { record, error });
            }
            replayed += driver.status(group).map_or(0, |status| status.applied.saturating_sub(status.snapshot_index));
        }

        if replayed > 0 {
            tracing::info!(groups, entries = replayed, took = ?began.elapsed(), "log replay finished");
        }
        (driver, failed)
    };
    warren_env::blocking::map_in_parallel(records, open)
}

/// Everything made before the first thread runs.
struct Starting<M: StateMachine> {
    shards: Vec<(Inbox<M>, SharedCore<M>)>,
    mailboxes: Vec<Mailbox<M>>,
    siblings: Vec<Sibling<M>>,
    notified: Vec<ShardNotifier>,
    peer_statuses: Vec<(Arc<PeerStatuses>, Arc<dyn Waker>)>,
}

impl<M: StateMachine> Default for Starting<M> {
    fn default() -> Self {
        Starting {
            shards: Vec::new(),
            mailboxes: Vec::new(),
            siblings: Vec::new(),
            notified: Vec::new(),
            peer_statuses: Vec::new(),
        }
    }
}
