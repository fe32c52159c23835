//! What earlier boots have applied and skipped.
//!
//! The cluster and each node keep the fingerprints of the objects that their latest import has applied. An object
//! counts as changed only if both lack it. The cluster's record keeps a new node from applying the whole file again, and
//! the node's keeps one that still has an older file from undoing the newer one. An entry that a later one overrides does
//! [not count as applied](super::entry::Entry::recorded).

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::json;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_metastore::records::{Cluster, GlobalParameter};
use warren_metastore::tree::Tree;

/// The global parameter that holds the cluster's record.
pub const APPLIED: &str = "internal_applied_definitions";
/// The global parameter that lists what the latest boot has skipped.
pub const SKIPPED: &str = "internal_skipped_definitions";
/// The node's record, in its directory.
const FILE: &str = "applied_definitions.json";
/// The most skipped objects that are stored. The log names all.
pub(super) const MAX_STORED_SKIPS: usize = 100;

pub(super) type Fingerprints = BTreeSet<u64>;

/// An object of a file that a boot has not applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    pub(super) fingerprint: String,
    /// Names the file and the object, and says why.
    pub reason: String,
}

impl Skipped {
    /// What the latest boot has skipped, and no import has applied since.
    pub fn list(tree: &Tree) -> Vec<Skipped> {
        let stored = GlobalParameter::get(tree, SKIPPED).ok().flatten();
        stored.and_then(|stored| serde_json::from_value(stored.record.value).ok()).unwrap_or_default()
    }

    pub(super) async fn store(metadata: &Metadata, all: &[Skipped]) -> Result<(), WriteError> {
        let all = &all[..all.len().min(MAX_STORED_SKIPS)];
        if Skipped::list(&metadata.tree()) == all {
            return Ok(());
        }
        let write =
            if all.is_empty() { GlobalParameter::clear(SKIPPED) } else { GlobalParameter::set(SKIPPED, json!(all)) };
        metadata.write(write).await.map(drop)
    }
}

#[derive(Serialize, Deserialize)]
struct NodeRecord {
    /// The file outlasts a reset, and means nothing in another cluster.
    cluster: Option<String>,
    fingerprints: String,
}

pub(super) fn of_cluster(tree: &Tree) -> Option<Fingerprints> {
    decode(GlobalParameter::get(tree, APPLIED).ok().flatten()?.value.as_str()?)
}

pub(super) async fn store_in_cluster(metadata: &Metadata, all: &Fingerprints) -> Result<(), WriteError> {
    metadata.write(GlobalParameter::set(APPLIED, encode(all).into())).await.map(drop)
}

/// Blocks. An unreadable record counts as none, which leaves the cluster's.
pub(super) fn of_node(data: &Path, tree: &Tree) -> Option<Fingerprints> {
    let record: NodeRecord = serde_json::from_slice(&warren_files::read(data.join(FILE)).ok()?).ok()?;
    decode(&record.fingerprints).filter(|_| record.cluster == cluster_id(tree))
}

/// Blocks.
pub(super) fn store_in_node(data: &Path, tree: &Tree, all: &Fingerprints) -> io::Result<()> {
    let record = NodeRecord { cluster: cluster_id(tree), fingerprints: encode(all) };
    warren_files::replace(&data.join(FILE), &serde_json::to_vec(&record)?)
}

fn cluster_id(tree: &Tree) -> Option<String> {
    Cluster::internal_id(tree).ok().flatten()
}

fn encode(all: &Fingerprints) -> String {
    STANDARD.encode(all.iter().flat_map(|one| one.to_be_bytes()).collect::<Vec<u8>>())
}

fn decode(text: &str) -> Option<Fingerprints> {
    Some(STANDARD.decode(text).ok()?.as_chunks::<8>().0.iter().map(|bytes| u64::from_be_bytes(*bytes)).collect())
}
