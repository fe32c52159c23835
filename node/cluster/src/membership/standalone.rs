//! Recovery from the loss of a cluster's majority: a stopped node is made the only member of all of its groups.

use std::path::Path;
use std::sync::Arc;

use warren_proto::ids::NodeId;
use warren_raft::driver::make_alone;
use warren_raft::log_store::{LogStore, StoreError, Write};
use warren_raft::storage::{self, StoreConfig};

use super::fence;
use super::identity_file::{IdentityError, InitialMember, NodeIdentity, database_paths};
use crate::legacy_store;

/// Groups written at once.
const BATCH: usize = 256;

/// What was done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standalone {
    /// Quorum queues with a member here.
    pub queues: usize,
    /// How many of these queues had other members.
    pub reduced: usize,
}

/// Why a node was not made the only one of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum StandaloneError {
    /// The data directory's identity cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A database cannot be opened, read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It never belonged to a cluster, so there is nothing to recover.
    #[error("the node belongs to no cluster yet")]
    NoCluster,
}

/// Makes a node that is not running, and whose directory the caller has locked, the only member of the metadata group
/// and of every queue that has a member here, and [fences](fence) all other nodes.
/// Doing it again changes nothing.
pub fn make_standalone(name: &str, data: &Path, queues_data: &Path) -> Result<Standalone, StandaloneError> {
    let mut identity = NodeIdentity::load(data, name)?;
    let databases = database_paths(data, queues_data);
    identity.check_databases(&databases)?;
    let incarnation = identity.incarnation;
    let cluster = identity.cluster.as_mut().ok_or(StandaloneError::NoCluster)?;

    // Forgets the lost nodes, so that this one neither waits for them nor names them to nodes that join.
    let address =
        cluster.initial_members.iter().find(|f| f.name == name).map(|f| f.address.clone()).unwrap_or_default();
    cluster.initial_members = vec![InitialMember { name: name.to_owned(), incarnation, uid: cluster.uid, address }];

    let [metadata, queues] = databases;
    let node = NodeId::of_name(name);
    let queues = Reduction::plan(&queues, StoreConfig::queues(), node)?;
    let metadata = Reduction::plan(&metadata, StoreConfig::metadata(), node)?;

    // Store the new lineage before shrinking the groups. Otherwise an interruption could leave a group that runs alone
    // on a node that still accepts its old peers.
    let has_peers = !metadata.writes.is_empty() || !queues.writes.is_empty();
    if has_peers || cluster.recoveries.is_empty() || fence::check(data).is_err() {
        cluster.recoveries.push(warren_env::random::id());
    }
    identity.store(data)?;

    queues.apply()?;
    metadata.apply()?;
    if legacy_store::exists(data) {
        legacy_store::force_boot(data).map_err(|error| StoreError::Write(error.to_string()))?;
    }

    fence::lift(data)?;
    Ok(Standalone { queues: queues.groups, reduced: queues.writes.len() })
}

/// The writes that make a node the only member of the groups in one database.
struct Reduction {
    store: Arc<dyn LogStore>,
    groups: usize,
    /// The writes for each group that has other members.
    writes: Vec<Vec<Write>>,
}

impl Reduction {
    fn plan(path: &Path, config: StoreConfig, node: NodeId) -> Result<Self, StoreError> {
        let store: Arc<dyn LogStore> = storage::open(path, config)?;
        let groups = store.groups()?;
        let writes = groups.iter().map(|record| make_alone(record, node)).filter(|writes| !writes.is_empty()).collect();
        Ok(Reduction { store, groups: groups.len(), writes })
    }

    fn apply(&self) -> Result<(), StoreError> {
        for batch in self.writes.chunks(BATCH) {
            self.store.write(&batch.concat())?;
        }
        Ok(())
    }
}
