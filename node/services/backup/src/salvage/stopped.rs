//! Which queues a stopped node knows, and how far its logs reach.

use std::path::{Path, PathBuf};

use serde::Serialize;
use warren_broker::legacy_store;
use warren_broker::membership::identity_file::database_paths;
use warren_metastore::records::Queue;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::log_store::StoreError;
use warren_raft::storage::salvage::Salvage as Logs;

use super::replay;

/// The end of one log. Of two replicas, the one with the higher term is newer, and then the one with the higher index.
#[derive(Debug, Clone, Serialize)]
pub struct StoredReplica {
    /// Empty for the metadata.
    vhost: String,
    name: String,
    #[serde(rename = "type")]
    kind: &'static str,
    /// `None` if the log is missing or damaged, and for the legacy store.
    term: Option<u64>,
    index: Option<u64>,
}

/// The metadata of a node that is not running.
pub struct StoppedNode {
    /// The queues of its cluster, as it knew them last.
    pub queues: Vec<Queue>,
    metadata: StoredReplica,
    queue_database: PathBuf,
}

impl StoppedNode {
    /// Reads the metadata in a node's directory, whose lock the caller holds. Blocks.
    pub fn read(data: &Path, queues_data: &Path) -> Result<Self, StoreError> {
        let [database, queue_database] = database_paths(data, queues_data);
        let (tree, (term, index)) = if legacy_store::exists(data) {
            let (tables, batches) = legacy_store::read_tables(data)?;
            (Some(tables.tree().clone()), (None, Some(batches)))
        } else {
            let logs = Logs::of_database(&database)?;
            (replay::metadata(&logs), end_of(&logs, GroupId::METADATA))
        };

        let unreadable = || StoreError::Corrupt(format!("the metadata in {} cannot be read", data.display()));
        let queues = tree.as_ref().and_then(replay::queues_of).ok_or_else(unreadable)?;
        let metadata =
            StoredReplica { vhost: String::new(), name: "metadata".to_owned(), kind: "metadata", term, index };
        Ok(StoppedNode { queues, metadata, queue_database })
    }

    /// The metadata's replica, and those of the queues that have a member on `node`. Blocks.
    pub fn replicas(&self, node: NodeId) -> Result<Vec<StoredReplica>, StoreError> {
        let logs = Logs::of_database(&self.queue_database)?;
        let held = self.queues.iter().filter(|queue| queue.members.iter().any(|member| member.node == node));
        let queues = held.map(|queue| {
            let (term, index) = end_of(&logs, queue.group);
            StoredReplica {
                vhost: queue.vhost.to_string(),
                name: queue.name.to_string(),
                kind: queue.kind.name(),
                term,
                index,
            }
        });
        Ok([self.metadata.clone()].into_iter().chain(queues).collect())
    }
}

/// The term and the index of a log's last entry.
fn end_of(logs: &Logs, group: GroupId) -> (Option<u64>, Option<u64>) {
    logs.start(group).map(|start| (start.last_term, start.last_index)).unzip()
}
