//! Keeps the nodes that a forced recovery left behind away from the recovered cluster.
//!
//! Each forced recovery appends a random id to its cluster's *lineage*, and nodes that join inherit that. Two nodes of
//! one cluster pass the handshake only if their lineages are equal. A node whose lineage is a prefix of its peer's was
//! left behind. It records that in `$DATA/fenced.json` and exits. The file keeps it from serving again, even if it
//! later reaches only its old peers.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use warren_files as fs;
use warren_raft::transport::{Incompatibility, Introduction};

use super::identity_file::{Cluster, IdentityError, NodeIdentity};
use super::reset_or_join::{read, write};
use crate::abandon::{EXIT_NEEDS_OPERATOR, abandon};

const FENCED_FILE: &str = "fenced.json";
/// The field of the introduction with the node's [`Lineage`]. It is `null` for a blank node.
const LINEAGE: &str = "lineage";
/// The code with which a handshake is refused.
const REFUSAL: &str = "incompatible_recovery";

/// The cluster that a node's data belongs to, and the ids of the forced recoveries that the data has been through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lineage {
    pub cluster: u64,
    pub recoveries: Vec<u64>,
}

impl Lineage {
    pub(super) fn of(cluster: &Cluster) -> Self {
        Lineage { cluster: cluster.id, recoveries: cluster.recoveries.clone() }
    }

    /// Compares this lineage with that in a peer's introduction.
    fn compare(&self, introduction: &[u8]) -> Result<(), Mismatch> {
        let fields: Value = serde_json::from_slice(introduction).unwrap_or_default();
        let Some(Ok(other)) = fields.get(LINEAGE).map(Option::<Lineage>::deserialize) else {
            return if self.recoveries.is_empty() { Ok(()) } else { Err(Mismatch::PeerTooOld) };
        };

        // A blank node, or one of another cluster, may be about to join.
        match other.filter(|other| other.cluster == self.cluster && other != self) {
            None => Ok(()),
            Some(other) if other.recoveries.starts_with(&self.recoveries) => Err(Mismatch::LeftBehind),
            Some(other) if self.recoveries.starts_with(&other.recoveries) => Err(Mismatch::PeerLeftBehind),
            Some(_) => Err(Mismatch::Diverged),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Mismatch {
    #[error("has been recovered without this one")]
    LeftBehind,
    #[error("has data from before this cluster's force_standalone_boot, and can only join again without it")]
    PeerLeftBehind,
    #[error(
        "runs a release before 0.6, and cannot show that its data is newer than this cluster's force_standalone_boot"
    )]
    PeerTooOld,
    /// The two nodes come from different forced recoveries. Neither stops, since only the operator knows which cluster
    /// to keep.
    #[error("comes from another force_standalone_boot of this cluster: stop one of the two clusters")]
    Diverged,
}

/// The contents of [`FENCED_FILE`].
#[derive(Serialize, Deserialize)]
struct Fenced {
    /// The node of the recovered cluster that this one has met.
    by: String,
}

/// Fails if the node has ever met a cluster that was recovered without it.
pub fn check(data: &Path) -> Result<(), IdentityError> {
    read::<Fenced>(data, FENCED_FILE)?.map_or(Ok(()), |Fenced { by }| Err(left_behind(data, by)))
}

/// Deletes the fence file, so that the node can start again. By now the node must have been recovered by force itself,
/// or have no data.
pub(super) fn lift(data: &Path) -> Result<(), IdentityError> {
    let path = data.join(FENCED_FILE);
    match fs::remove_file(&path).and_then(|()| fs::sync_dir(data)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(IdentityError::Io { path: path.display().to_string(), error })
        }
        _ => Ok(()),
    }
}

fn left_behind(data: &Path, by: String) -> IdentityError {
    IdentityError::LeftBehind { by, data: data.display().to_string() }
}

/// Adds this node's lineage to its introduction, and checks those of its peers.
#[derive(Debug)]
pub struct Fence {
    inner: Arc<dyn Introduction>,
    data: PathBuf,
    /// `None` while the node is blank.
    lineage: Mutex<Option<Lineage>>,
}

impl Fence {
    /// Wraps the introduction of the node whose directory is `data`.
    pub fn new(inner: Arc<dyn Introduction>, identity: &NodeIdentity, data: &Path) -> Self {
        Fence { inner, data: data.to_owned(), lineage: Mutex::new(identity.cluster.as_ref().map(Lineage::of)) }
    }

    /// A blank node has formed or joined `cluster`.
    pub fn joined(&self, cluster: &Cluster) {
        *self.lineage.lock() = Some(Lineage::of(cluster));
    }

    /// Ends the process if `peer`, which has proved the secret, shows that this node was left behind.
    fn meet(&self, peer: &str, introduction: &[u8]) -> Result<(), Mismatch> {
        let compared = self.lineage.lock().as_ref().map_or(Ok(()), |own| own.compare(introduction));
        if compared != Err(Mismatch::LeftBehind) {
            return compared;
        }

        // Exit at once: during an orderly stop, or a wait for a slow disk, this node would keep confirming publishes.
        let data = self.data.clone();
        let by = peer.to_owned();
        abandon(EXIT_NEEDS_OPERATOR, move || {
            tracing::error!("{}", left_behind(&data, by.clone()));
            if let Err(error) = write(&data, FENCED_FILE, &Fenced { by }) {
                tracing::error!(%error, "failed to mark this node as fenced");
            }
        })
    }
}

impl Introduction for Fence {
    fn version(&self) -> String {
        self.inner.version()
    }

    fn handshake_payload(&self) -> Bytes {
        with_field(self.inner.handshake_payload(), LINEAGE, serde_json::json!(*self.lineage.lock()))
    }

    fn verify_handshake(&self, name: &str, version: &str, payload: &[u8]) -> Result<(), Incompatibility> {
        // Check the lineage first, so that this node learns nothing from a peer that was left behind, not even its
        // address.
        self.meet(name, payload)
            .map_err(|why| Incompatibility { code: REFUSAL, reason: format!("node {name} {why}") })?;
        self.inner.verify_handshake(name, version, payload)
    }

    fn requires_encryption(&self) -> bool {
        self.inner.requires_encryption()
    }

    fn refused(&self, reason: &str) {
        // Do not pass on a refusal over lineages. A refusal ends this node's boot, which a peer that was left behind
        // must not be able to cause.
        if !reason.starts_with(REFUSAL) {
            self.inner.refused(reason);
        }
    }

    fn refused_by(&self, name: &str, payload: &[u8]) {
        // Call `meet` only to exit if this node was left behind. Any other mismatch is logged by the failed dial.
        let _ = self.meet(name, payload);
    }
}

/// Adds a field to an introduction, which is a JSON object. Peers ignore the fields that they do not know.
pub(super) fn with_field(introduction: Bytes, name: &str, value: Value) -> Bytes {
    let Ok(mut fields) = serde_json::from_slice::<Map<String, Value>>(&introduction) else { return introduction };
    fields.insert(name.to_owned(), value);
    serde_json::to_vec(&fields).map_or(introduction, Bytes::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn compare(own: &[u64], introduction: Value) -> Result<(), Mismatch> {
        Lineage { cluster: 1, recoveries: own.to_vec() }.compare(introduction.to_string().as_bytes())
    }

    fn peer(cluster: u64, recoveries: &[u64]) -> Value {
        json!({LINEAGE: {"cluster": cluster, "recoveries": recoveries}})
    }

    #[test]
    fn only_a_node_whose_lineage_another_continues_is_left_behind() {
        assert_eq!(compare(&[7], peer(1, &[7])), Ok(()));
        assert_eq!(compare(&[], peer(1, &[7, 8])), Err(Mismatch::LeftBehind));
        assert_eq!(compare(&[7, 8], peer(1, &[7])), Err(Mismatch::PeerLeftBehind));
        assert_eq!(compare(&[7], peer(1, &[8, 9])), Err(Mismatch::Diverged));
    }

    #[test]
    fn blank_nodes_and_those_of_other_clusters_may_ask_to_join() {
        assert_eq!(compare(&[7], json!({LINEAGE: null})), Ok(()));
        assert_eq!(compare(&[], peer(2, &[7])), Ok(()));
    }

    #[test]
    fn an_older_release_is_refused_only_after_a_recovery() {
        assert_eq!(compare(&[], json!({})), Ok(()));
        assert_eq!(compare(&[7], json!({})), Err(Mismatch::PeerTooOld));
    }
}
