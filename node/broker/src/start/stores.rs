//! Opens and maintains the Raft log databases and the store of classic queues.

use std::sync::Arc;
use std::time::Duration;

use warren_classic_store as classic_store;
use warren_cluster::abandon::{EXIT_LOG_WRITE_FAILED, EXIT_NEEDS_OPERATOR, abandon};
use warren_cluster::alarms::disk;
use warren_cluster::feature_flags::catalogue::{WARREN_0_2, WARREN_0_3};
use warren_cluster::feature_flags::{FeatureFlags, Release};
use warren_cluster::membership::identity_file::{IdentityError, NodeIdentity, database_paths};
use warren_cluster::metadata::Metadata;
use warren_memory::budget::{Budget, Part};
use warren_memory::intake::SpoolDirectory;
use warren_proto::ids::NodeId;
use warren_queue_host::queue::classic;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_raft::defect::Defect;
use warren_raft::log_store::{DiskDemand, LogStore, StoreError};
use warren_raft::storage::{self, Database, StoreConfig};
use warren_replication::repair::Repairs;

use super::membership::is_alone;
use crate::config::NodeConfig;
use crate::node::Broker;

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

/// Fails if a database that the node once had is missing. If that is only the metadata and peers can supply it, the
/// node rejoins the metadata group as a new member and keeps its queue data.
pub(super) fn check_databases(identity: &mut NodeIdentity, config: &NodeConfig) -> Result<(), IdentityError> {
    let [metadata, queues] = database_paths(&config.data, &config.queues_data);
    identity.check_databases(&[queues])?;
    let alone = is_alone(identity, config);
    if alone {
        return identity.check_databases(&[metadata]);
    }

    if identity.check_databases(std::slice::from_ref(&metadata)).is_err() {
        // Store a new member id before the new database is created. Otherwise a crash in between would let the old
        // member vote with an empty log.
        identity.renew_member();
        identity.store(&config.data)?;
        tracing::warn!(
            database = %metadata.display(),
            "metadata database missing, rejoining the metadata group as a new member; queue data is kept"
        );
    }
    Ok(())
}

/// Opens the databases of the metadata and of the queues.
pub(super) async fn open(
    config: &NodeConfig,
    budget: &Budget,
) -> Result<(Arc<dyn Database>, Arc<dyn Database>), StoreError> {
    let [metadata, queues] = database_paths(&config.data, &config.queues_data);
    let sync = !Defect::NoFsync.is_injected();
    let (metadata_sizes, queue_sizes) = sizes(budget);
    let queues_data = config.queues_data.clone();
    let opened = warren_env::blocking::spawn(move || {
        let metadata = storage::open(&metadata, StoreConfig { sync, ..metadata_sizes })?;
        // Delete leftover transaction spools between opening the two databases. The metadata database's lock proves
        // that no other process uses those files, and the queues' database may need their disk space.
        SpoolDirectory::clear(&queues_data);
        let queues = storage::open(&queues, StoreConfig { sync, ..queue_sizes })?;
        Ok::<_, StoreError>((metadata, queues))
    });
    opened.await.map_err(|e| StoreError::Read(e.to_string()))?
}

/// The sizes of the metadata's database and of the queues'.
fn sizes(budget: &Budget) -> (StoreConfig, StoreConfig) {
    let mut metadata = StoreConfig::metadata();
    let mut queues = StoreConfig::queues();
    // The share is split into 19 parts: six for each of three memtables, and one for the block cache.
    queues.block_cache = budget.share(Part::LogStore) / 19;
    queues.segment_bytes = queues.segment_bytes.min(6 * queues.block_cache);
    queues.short_segment_bytes = (queues.segment_bytes / 4).max(24 << 20);
    metadata.block_cache = metadata.block_cache.min(queues.block_cache);
    metadata.segment_bytes = metadata.segment_bytes.min(4 * queues.block_cache);
    (metadata, queues)
}

/// Whether the files are gone that an earlier run with these feature flags must have left in the store of classic
/// queues.
pub(super) fn classic_store_vanished(identity: &NodeIdentity, config: &NodeConfig, flags: &FeatureFlags) -> bool {
    let path = config.data.join("classic");
    let emptied = flags.is_enabled(WARREN_0_3) && !classic_store::Store::has_manifest(&path);
    let vanished = identity.has_databases && (emptied || flags.is_enabled(WARREN_0_2) && !warren_files::exists(&path));
    if vanished {
        tracing::error!(path = %path.display(), "the classic queue store or its manifest is missing");
    }
    vanished
}

/// Opens the store of classic queues and recovers them.
pub(super) async fn open_classic(
    config: &NodeConfig,
    budget: &Budget,
) -> Result<(classic_store::Store, classic::Machines), StoreError> {
    let path = config.data.join("classic");
    let fsync = config.queues.classic_fsync && !Defect::NoFsync.is_injected();
    let settings =
        classic_store::StoreConfig { fsync, cache_bytes: budget.share(Part::ClassicCache), ..Default::default() };
    #[cfg(feature = "simulation")]
    let settings = super::simulation::tune(settings);
    let opened = warren_env::blocking::spawn(move || {
        classic::recover(&path, settings, |error| log_write_failed("classic", StoreError::Write(error.to_string())))
    });
    opened.await.map_err(|e| StoreError::Read(e.to_string()))?.map_err(|error| match error {
        classic_store::StoreError::Io { .. } => StoreError::Read(error.to_string()),
        classic_store::StoreError::Corrupt { .. } => StoreError::Corrupt(error.to_string()),
        classic_store::StoreError::UnknownFormat { .. } => StoreError::Newer(error.to_string()),
    })
}

/// What all stores ask of the disk.
pub(super) fn disk_demand(stores: &[Arc<dyn LogStore>; 2], hosts: &Arc<QueueHosts>) -> disk::Demand {
    // Weak references: the alarms may outlive a shutdown, and must not keep the databases open.
    let stores = stores.each_ref().map(Arc::downgrade);
    let hosts = Arc::downgrade(hosts);
    let classic_segment = u64::from(classic_store::StoreConfig::default().segment_bytes);

    Box::new(move || {
        let Some(hosts) = hosts.upgrade() else { return DiskDemand::default() };
        // Compaction copies from one segment at a time, which is less than half live.
        let classic = hosts.classic.store_stats();
        let dead = classic.disk_bytes.saturating_sub(classic.live_bytes);
        let compaction = classic.live_bytes.min(dead).min(classic_segment / 2);

        let mut total = DiskDemand { unwritten: compaction, stored: classic.disk_bytes };
        for demand in stores.iter().filter_map(|store| Some(store.upgrade()?.disk_demand())) {
            total.unwritten += demand.unwritten;
            total.stored += demand.stored;
        }
        total
    })
}

/// Lets the queues' database use the formats of this release, from the moment at which its feature flag is enabled.
pub(super) fn follow_release(queues: &dyn Database, flags: &Arc<FeatureFlags>) {
    let flags = Arc::downgrade(flags);
    queues.allow_new_formats(Box::new(move || flags.upgrade().is_some_and(|flags| flags.has(Release::V0_11))));
}

/// Keeps catching up and repairing above the limit of the disk alarm, which an operator can change at any time.
pub(super) fn follow_disk_limit(broker: &Broker, quarantine: &Quarantine) {
    let alarms = Arc::downgrade(&broker.alarms);
    let limit = move || alarms.upgrade().map_or(0, |alarms| alarms.stats().disk_limit);
    quarantine.store.follow_disk_limit(Box::new(limit.clone()));
    broker.hosts.streams.follow_disk_limit(Box::new(limit));
}

/// Names the queues and streams that have a replica in a database that lost writes. The metadata has to be current.
pub(super) fn report_lost_writes(metadata: &Metadata, me: NodeId) {
    for record in metadata.queues().iter().filter(|record| record.members.iter().any(|member| member.node == me)) {
        let queue = &*record.name;
        let vhost = &*record.vhost;
        let replicas = record.members.len();
        tracing::error!(queue, vhost, replicas, "replica may have lost messages; only another replica can supply them");
    }
}

/// Has the damage of queues repaired. Corrupt metadata exits the process.
pub(super) fn watch_corruption(metadata: &dyn Database, queues: &dyn Database, repairs: &Arc<Repairs>) {
    let repairs = Arc::downgrade(repairs);
    queues.on_corruption(Box::new(move |group, damage, error| {
        if let Some(repairs) = repairs.upgrade() {
            repairs.report(group, damage, error);
        }
    }));
    metadata.on_corruption(Box::new(|_, _, error| {
        let error = error.clone();
        abandon(EXIT_NEEDS_OPERATOR, move || tracing::error!(%error, "corrupt metadata, exiting"));
    }));
}

/// Exits: after a failed write nothing may be acknowledged.
pub(super) fn log_write_failed(database: &'static str, error: StoreError) -> ! {
    abandon(EXIT_LOG_WRITE_FAILED, move || {
        tracing::error!(
            database, %error,
            "log write failed, exiting so that nothing is acknowledged that is not on disk"
        );
    })
}

/// Runs periodic maintenance on both databases.
pub(super) async fn maintain(stores: [Arc<dyn LogStore>; 2]) {
    let mut tick = tokio::time::interval(MAINTENANCE_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        tick.tick().await;
        let stores = stores.clone();
        let done = warren_env::blocking::spawn(move || {
            for (database, store) in ["metadata", "queues"].into_iter().zip(&stores) {
                match store.maintain() {
                    Ok(()) => {}
                    Err(error @ StoreError::Write(_)) => log_write_failed(database, error),
                    Err(error) => tracing::error!(database, %error, "log maintenance failed"),
                }
            }
        });
        if let Err(error) = done.await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }
}
