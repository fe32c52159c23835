//! Saves the sessions and exclusive queues that evicted nodes have lost in `$DATA/evictions.json`. This node may
//! restart before those nodes return and can be told.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use warren_metastore::records::SessionOwner;
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_queue_host::evictions::Losses;

const FILE: &str = "evictions.json";

/// The stored form of one node's [`Losses`].
#[derive(Serialize, Deserialize)]
struct Record {
    node: u64,
    /// The start of the session's process, and its id.
    sessions: Vec<(u64, u64)>,
    /// The queue's group, the start of its owner's process, and the connection's id.
    exclusive: Vec<(u64, u64, u64)>,
}

impl Record {
    fn new(node: NodeId, losses: &Losses) -> Self {
        Record {
            node: node.0,
            sessions: losses.sessions.iter().map(|session| (session.incarnation, session.id)).collect(),
            exclusive: losses
                .exclusive
                .iter()
                .map(|(group, owner)| (group.0, owner.incarnation, owner.connection))
                .collect(),
        }
    }

    fn into_losses(self) -> (NodeId, Losses) {
        let node = NodeId(self.node);
        let sessions = self.sessions.into_iter().map(|(incarnation, id)| SessionRef { node, incarnation, id });
        let exclusive = self
            .exclusive
            .into_iter()
            .map(|(group, incarnation, connection)| (GroupId(group), SessionOwner { node, incarnation, connection }));
        (node, Losses { sessions: sessions.collect(), exclusive: exclusive.collect() })
    }
}

/// Blocks. Without a file there is nothing to tell.
pub(super) fn load(data: &Path) -> io::Result<BTreeMap<NodeId, Losses>> {
    let path = data.join(FILE);
    if !warren_files::exists(&path) {
        return Ok(BTreeMap::new());
    }
    let records: Vec<Record> = serde_json::from_slice(&warren_files::read(&path)?)?;
    Ok(records.into_iter().map(Record::into_losses).collect())
}

/// Blocks until the file is replaced and synced.
pub(super) fn save(data: &Path, untold: &BTreeMap<NodeId, Losses>) -> io::Result<()> {
    let records: Vec<Record> = untold.iter().map(|(node, losses)| Record::new(*node, losses)).collect();
    warren_files::replace(&data.join(FILE), &serde_json::to_vec(&records)?)
}
