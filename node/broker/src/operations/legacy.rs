//! The broker's side of the legacy store and its migration.

use std::sync::{Arc, OnceLock};

use warren_cluster::alarms::Alarms;
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::feature_flags::catalogue::KHEPRI_DB;
use warren_cluster::legacy_store::{self, LegacyContext, LegacyService, MigrationStatus};
use warren_cluster::membership::LocalMember;
use warren_cluster::metadata::Metadata;
use warren_cluster::peer_calls::PeerCalls;
use warren_cluster::tasks::Tasks;
use warren_error::{BrokerError, Failure, Precondition, Unavailable};
use warren_queue_host::session::registry::Sessions;
use warren_raft::log_store::StoreError;
use warren_raft::transport::Transport;

use crate::CloseReason;
use crate::config::NodeConfig;

/// Runs the legacy metadata store, until the cluster has migrated.
pub struct Legacy {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: Metadata,
    pub(crate) flags: Arc<FeatureFlags>,
    pub(crate) transport: Transport,
    pub(crate) member: Arc<LocalMember>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) sessions: Arc<Sessions>,
    /// Set during boot if the cluster is on the legacy store.
    pub(crate) service: OnceLock<Arc<LegacyService>>,
}

impl Legacy {
    /// Starts the legacy store, unless the cluster never had one or this node has left it.
    pub(crate) async fn start_legacy_store(&self, calls: &PeerCalls) -> Result<(), StoreError> {
        let has_left = self.flags.enabled().contains(KHEPRI_DB) && !legacy_store::exists(&self.config.data);
        if !self.member.cluster.formed_on_legacy_store || has_left {
            return Ok(());
        }

        let sessions = Arc::clone(&self.sessions);
        let context = LegacyContext {
            name: self.config.name.clone(),
            cluster: self.member.cluster.id,
            data: self.config.data.clone(),
            partition_handling: self.config.metadata.legacy.partition_handling,
            transport: self.transport.clone(),
            metadata: self.metadata.clone(),
            alarms: Arc::clone(&self.alarms),
            close_connections: Box::new(move || {
                sessions.close_all(&CloseReason::Operator(Unavailable::Paused.to_string()));
            }),
        };
        let _ = self.service.set(LegacyService::start(context, self.flags.member(), calls, &self.tasks).await?);
        Ok(())
    }

    fn active_legacy(&self) -> Option<&LegacyService> {
        self.service.get().map(Arc::as_ref).filter(|_| self.metadata.is_legacy())
    }

    /// Reachable nodes whose legacy tables have diverged from this node's. Always empty on the Raft store.
    pub fn partitions(&self) -> Vec<String> {
        self.active_legacy().map(LegacyService::partitions).unwrap_or_default()
    }

    /// Nodes that may have legacy tables other than this node's. Always empty on the Raft store.
    pub(crate) fn nodes_out_of_sync(&self) -> Vec<String> {
        self.active_legacy().map(LegacyService::missing_nodes).unwrap_or_default()
    }

    /// Fails while `pause_minority` has paused this node.
    pub(crate) fn check_not_paused(&self) -> Result<(), BrokerError> {
        if self.active_legacy().is_some_and(LegacyService::is_paused) {
            return Err(Unavailable::Paused.into());
        }
        Ok(())
    }

    /// The state of the migration from the legacy store.
    #[warren_env::boxed]
    pub async fn migration_status(&self) -> MigrationStatus {
        if let Some(service) = self.service.get() {
            return service.status().await;
        }
        let phase = if self.member.cluster.formed_on_legacy_store { "finished" } else { "not_needed" };
        MigrationStatus { store: "raft", phase, ..MigrationStatus::default() }
    }

    /// Deletes this node's migrated legacy tables, and returns whether it had any. Fails before the migration.
    #[warren_env::boxed]
    pub async fn purge_legacy_store(&self) -> Result<bool, BrokerError> {
        if self.metadata.is_legacy() {
            return Err(Precondition::LegacyStoreInUse { flag: KHEPRI_DB }.into());
        }

        let purged = async {
            if let Some(service) = self.service.get() {
                service.retire().await?;
            }
            let data = self.config.data.clone();
            warren_env::blocking::spawn(move || legacy_store::purge(&data)).await?
        };
        purged.await.map_err(|error| BrokerError::from(Failure::LegacyStorePurge { cause: error.to_string() }))
    }
}
