//! Connects the legacy store to the broker: boot, the feature flag, and what operators ask of it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use warren_env::random;
use warren_proto::ids::NodeId;
use warren_raft::log_store::StoreError;
use warren_raft::transport::Transport;

use super::disk::Disk;
use super::lock::WriteLock;
use super::runtime::{METHOD, NodeEnvironment};
use super::{LegacyStore, MigrationStatus, PartitionHandling, State};
use crate::alarms::Alarms;
use crate::feature_flags::catalogue::KHEPRI_DB;
use crate::feature_flags::member::Member;
use crate::feature_flags::registry::{Callback, Run, Running};
use crate::metadata::Metadata;
use crate::peer_calls::{PeerCalls, Refusal};
use crate::tasks::Tasks;

/// What the store needs from its node.
pub struct LegacyContext {
    /// This node's name.
    pub name: String,
    /// The cluster's identifier.
    pub cluster: u64,
    /// The node's data directory.
    pub data: PathBuf,
    /// What a node does when it is cut off.
    pub partition_handling: PartitionHandling,
    /// The way to the other nodes.
    pub transport: Transport,
    /// The handle whose writes this store takes until the migration.
    pub metadata: Metadata,
    /// The cluster's alarms.
    pub alarms: Arc<Alarms>,
    /// Closes all client connections.
    pub close_connections: Box<dyn Fn() + Send + Sync>,
}

/// The legacy store of a running node.
pub struct LegacyService {
    store: Arc<LegacyStore>,
    env: Arc<NodeEnvironment>,
}

impl LegacyService {
    /// Reads the stored tables, and routes metadata writes to the legacy store until the switch.
    #[warren_env::boxed]
    pub async fn start(
        context: LegacyContext,
        flags: &Arc<Member>,
        calls: &PeerCalls,
        tasks: &Tasks,
    ) -> Result<Arc<Self>, StoreError> {
        let service = Arc::new(LegacyService::open(context, flags).await?);
        METHOD.serve(calls, &service, |service, request| async move {
            service.env.heard_from(NodeId::of_name(&request.from));
            service.store.handle(request).await.ok_or_else(|| Refusal::new("refused", "refused by the legacy store"))
        });

        flags.set_coordinator_callback(KHEPRI_DB, service.clone());

        let writes = Arc::new(tokio::sync::Mutex::new(service.env.metadata.attach_legacy()));
        tasks.spawn("legacy store", (Arc::clone(&service.store), writes), |(store, writes)| async move {
            store.run_writer(&mut *writes.lock().await).await;
        });

        let state = (Arc::clone(&service), Arc::clone(flags));
        tasks.spawn("metadata migration", state, |(service, flags)| async move {
            service.store.watch_migration().await;
            // The switch is the commit point, so enable `khepri_db` here even if the node that was enabling it has
            // died.
            service.store.offload(move || flags.mark_enabled(KHEPRI_DB)).await;
            match service.retire().await {
                Ok(()) => tracing::info!("metadata switched to the Raft store"),
                Err(error) => tracing::warn!(%error, "failed to move the migrated legacy store aside"),
            }
        });
        Ok(service)
    }

    async fn open(context: LegacyContext, flags: &Member) -> Result<Self, StoreError> {
        let LegacyContext { name, cluster, data, partition_handling, transport, metadata, alarms, close_connections } =
            context;
        let env = Arc::new(NodeEnvironment {
            transport,
            metadata,
            alarms,
            flags: Arc::clone(flags.states()),
            close_connections,
            runtime: Handle::current(),
            disk: Mutex::new(Disk::new(&data)),
            data,
            down_since: Mutex::default(),
            paused: false.into(),
        });

        let store = Arc::new(LegacyStore {
            name,
            cluster,
            partition_handling,
            env: env.clone(),
            attempt: env.metadata.migration(),
            state: Mutex::default(),
            lock: WriteLock::new(random::id()),
            health: Mutex::default(),
            progress: Default::default(),
        });

        let service = LegacyService { store, env: Arc::clone(&env) };
        service.store.with_state(move |_, state| env.disk.lock().load().map(|read| *state = read)).await?;
        Ok(service)
    }

    /// Reachable nodes whose tables have diverged from this node's.
    pub fn partitions(&self) -> Vec<String> {
        self.store.health.lock().partitions.clone()
    }

    /// Nodes that took no part in the last commit, or that this node waits for.
    pub fn missing_nodes(&self) -> Vec<String> {
        self.store.health.lock().missing.clone()
    }

    /// Whether `pause_minority` has paused this node.
    pub fn is_paused(&self) -> bool {
        self.env.paused.load(Ordering::Acquire)
    }

    /// How far the migration is.
    #[warren_env::boxed]
    pub async fn status(&self) -> MigrationStatus {
        self.store.status().await
    }

    /// Frees the tables' memory and moves their files aside.
    #[warren_env::boxed]
    pub async fn retire(&self) -> std::io::Result<()> {
        let env = Arc::clone(&self.env);
        let tables: State = self.store.with_state(|_, state| std::mem::take(state)).await;
        self.store
            .offload(move || {
                drop(tables);
                env.disk.lock().retire()
            })
            .await
    }
}

impl fmt::Debug for LegacyService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LegacyService").finish_non_exhaustive()
    }
}

impl Callback for LegacyService {
    fn enable<'a>(&'a self, _: &'a Run) -> Running<'a> {
        Box::pin(async { Ok(self.store.migrate().await?) })
    }

    fn post_enable<'a>(&'a self, _: &'a Run, _: bool) -> Running<'a> {
        Box::pin(async { Ok(()) })
    }
}
