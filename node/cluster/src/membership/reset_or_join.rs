//! A reset or join that takes effect at the node's next start.
//!
//! The running process writes it to `$DATA/next-life.json`. The next one, before it opens a database, deletes the old
//! data and stores the new identity. The file is removed last, so a crash halfway repeats all steps.

use std::io;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use warren_files as fs;

use super::contacts::store_contacts;
use super::formation::Peer;
use super::identity_file::{Cluster, IdentityError, NodeIdentity, database_paths};
use crate::feature_flags::file::FlagFile;
use crate::legacy_store;

/// Where a node saves the messages of `x-recent-history` exchanges, within its data directory.
pub const RECENT_HISTORY_DIRECTORY: &str = "recent-history";
const PENDING_FILE: &str = "next-life.json";
const ENDED_FILE: &str = "ended-cluster.json";

/// Identifies the node that formed a cluster, by its name and the incarnation of its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// `name@host`.
    pub name: String,
    /// The random id of the directory.
    pub incarnation: u64,
}

impl Founder {
    /// The node that formed `cluster`.
    pub fn of(cluster: &Cluster) -> Self {
        let first = &cluster.initial_members[0];
        Founder { name: first.name.clone(), incarnation: first.incarnation }
    }
}

/// The founders of a cluster that ended when this node, its last member, was reset. A discovery registry may still name
/// one of them as the founder, and this list shows that such an entry is stale. A missing or unreadable file counts as
/// empty.
pub fn ended_founders(data: &Path) -> Vec<Founder> {
    serde_json::from_slice(&fs::read(data.join(ENDED_FILE)).unwrap_or_default()).unwrap_or_default()
}

/// The identity and contacts that the node will start with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingResetOrJoin {
    identity: NodeIdentity,
    contacts: Vec<Peer>,
    /// See [`ended_founders`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ended: Vec<Founder>,
}

impl PendingResetOrJoin {
    /// A node that belongs to no cluster.
    pub fn blank(name: &str) -> Self {
        let identity = NodeIdentity {
            name: name.to_owned(),
            incarnation: warren_env::random::id(),
            cluster: None,
            has_databases: false,
        };
        PendingResetOrJoin { identity, contacts: Vec::new(), ended: Vec::new() }
    }

    /// Like [`blank`](Self::blank), for a node without peers. Its cluster, if it has one, ends with the reset, so the
    /// cluster's founders are recorded.
    pub fn blank_after_last(old: &NodeIdentity) -> Self {
        // List this node as a founder too. Before Warren 0.5, a member that restored a registry's lost founder key
        // wrote its own name into it.
        let own = || Founder { name: old.name.clone(), incarnation: old.incarnation };
        let mut ended: Vec<Founder> = old.cluster.iter().flat_map(|cluster| [Founder::of(cluster), own()]).collect();
        ended.dedup();
        PendingResetOrJoin { ended, ..Self::blank(&old.name) }
    }

    /// A node that `cluster` has admitted under this incarnation.
    pub fn member(name: &str, incarnation: u64, cluster: Cluster, contacts: Vec<Peer>) -> Self {
        let identity =
            NodeIdentity { name: name.to_owned(), incarnation, cluster: Some(cluster), has_databases: false };
        PendingResetOrJoin { identity, contacts, ended: Vec::new() }
    }

    /// The incarnation that the node will have.
    pub fn incarnation(&self) -> u64 {
        self.identity.incarnation
    }

    /// The commit point: once this returns, the next start carries it out.
    pub fn store(&self, data: &Path) -> Result<(), IdentityError> {
        write(data, PENDING_FILE, self)
    }
}

/// Carries out a pending reset or join, if there is one. It is idempotent, so data that is already gone is no error.
pub fn begin(data: &Path, queues_data: &Path, streams_data: &Path) -> Result<(), IdentityError> {
    let path = data.join(PENDING_FILE);
    let failed = |path: &Path, error| IdentityError::Io { path: path.display().to_string(), error };
    let Some(next) = read::<PendingResetOrJoin>(data, PENDING_FILE)? else { return Ok(()) };
    let corrupt = |error| IdentityError::Corrupt { path: path.display().to_string(), error };
    // Validated like `node.json` before anything is deleted.
    let identity = NodeIdentity::from_json(&next.identity.to_json().map_err(corrupt)?).map_err(corrupt)?;

    let [metadata, queues] = database_paths(data, queues_data);
    for old in [metadata, queues, data.join("classic"), streams_data.join("streams"), queues_data.join("quarantine")]
        .into_iter()
        .chain([data.join(RECENT_HISTORY_DIRECTORY)])
        .chain(legacy_store::directories(data))
    {
        match fs::remove_dir_all(&old) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(&old, error)),
        }
    }

    // Feature flags and cluster time belong to the old cluster.
    FlagFile::in_directory(data).remove().map_err(|error| IdentityError::Io {
        path: data.display().to_string(),
        error: io::Error::other(error.to_string()),
    })?;
    crate::clock::forget(data).map_err(|error| failed(data, error))?;

    // Do not overwrite the file when a blank node is reset again, since the registry may still name the old founder.
    if !next.ended.is_empty() {
        write(data, ENDED_FILE, &next.ended)?;
    }
    store_contacts(data, &next.contacts)?;
    identity.store(data)?;
    super::fence::lift(data)?;

    fs::remove_file(&path).and_then(|()| fs::sync_dir(data)).map_err(|error| failed(&path, error))?;
    tracing::info!(
        cluster = identity.cluster.as_ref().map(|cluster| format!("{:016x}", cluster.id)),
        "node reset: data deleted"
    );
    Ok(())
}

/// Reads a file that [`write`] has written. `None` if there is none.
pub(super) fn read<T: DeserializeOwned>(data: &Path, name: &str) -> Result<Option<T>, IdentityError> {
    let file = data.join(name);
    let path = file.display().to_string();
    match fs::read(&file) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| IdentityError::Corrupt { path, error }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(IdentityError::Io { path, error }),
    }
}

/// Writes a file so that a crash leaves the old one or the new one.
pub(super) fn write(data: &Path, name: &str, content: &impl Serialize) -> Result<(), IdentityError> {
    let path = data.join(name);
    let written = || fs::replace(&path, &serde_json::to_vec_pretty(content)?);
    written().map_err(|error| IdentityError::Io { path: path.display().to_string(), error })
}

#[cfg(test)]
mod tests {
    use super::super::contacts::contacts;
    use super::super::identity_file::InitialMember;
    use super::*;

    fn cluster() -> Cluster {
        let initial_member = InitialMember { name: "a@h".into(), incarnation: 1, uid: 2, address: "h:25672".into() };
        Cluster {
            id: 3,
            initial_members: vec![initial_member],
            uid: 9,
            formed_on_legacy_store: false,
            recoveries: Vec::new(),
        }
    }

    fn with_data() -> (tempfile::TempDir, NodeIdentity) {
        let dir = tempfile::tempdir().unwrap();
        for directory in ["metadata", "queues", "quarantine", "log"] {
            fs::create_dir_all(dir.path().join(directory)).unwrap();
            fs::write(dir.path().join(directory).join("file"), "content").unwrap();
        }
        let identity = NodeIdentity::load_or_create(dir.path(), "b@h").unwrap();
        (dir, identity)
    }

    #[test]
    fn without_a_pending_reset_or_join_a_node_keeps_what_it_has() {
        let (dir, identity) = with_data();
        begin(dir.path(), dir.path(), &dir.path().join("streams")).unwrap();
        assert!(dir.path().join("metadata/file").exists());
        assert_eq!(NodeIdentity::load(dir.path(), "b@h").unwrap(), identity);
    }

    #[test]
    fn a_node_that_is_reset_loses_its_data_and_is_another_one() {
        let (dir, before) = with_data();
        store_contacts(dir.path(), &[Peer { name: "a@h".into(), address: "h:1".into() }]).unwrap();
        let next = PendingResetOrJoin::blank("b@h");
        next.store(dir.path()).unwrap();
        assert!(dir.path().join("metadata").exists(), "the process that runs deletes nothing");
        begin(dir.path(), dir.path(), &dir.path().join("streams")).unwrap();
        for gone in ["metadata", "queues", "quarantine", PENDING_FILE] {
            assert!(!dir.path().join(gone).exists(), "{gone}");
        }
        assert!(dir.path().join("log/file").exists());
        let after = NodeIdentity::load(dir.path(), "b@h").unwrap();
        assert_eq!((after.incarnation, &after.cluster), (next.incarnation(), &None));
        assert_ne!(after.incarnation, before.incarnation);
        assert!(contacts(dir.path()).is_empty());
        // Only once.
        fs::create_dir_all(dir.path().join("metadata")).unwrap();
        begin(dir.path(), dir.path(), &dir.path().join("streams")).unwrap();
        assert!(dir.path().join("metadata").exists());
    }

    #[test]
    fn the_end_of_a_cluster_is_remembered_through_further_resets() {
        let (dir, identity) = with_data();
        let reset = |old: &NodeIdentity| {
            PendingResetOrJoin::blank_after_last(old).store(dir.path()).unwrap();
            begin(dir.path(), dir.path(), dir.path()).unwrap();
            ended_founders(dir.path()).into_iter().map(|founder| founder.name).collect::<Vec<_>>()
        };
        assert!(reset(&identity).is_empty());
        assert_eq!(reset(&NodeIdentity { cluster: Some(cluster()), ..identity.clone() }), ["a@h", "b@h"]);
        assert_eq!(reset(&identity), ["a@h", "b@h"]);
    }

    #[test]
    fn a_node_that_joins_is_the_member_that_the_cluster_took_in() {
        let (dir, _) = with_data();
        let seed = Peer { name: "a@h".into(), address: "h:25672".into() };
        PendingResetOrJoin::member("b@h", 77, cluster(), vec![seed.clone()]).store(dir.path()).unwrap();
        // As if it had died half way.
        fs::remove_dir_all(dir.path().join("metadata")).unwrap();
        begin(dir.path(), dir.path(), &dir.path().join("streams")).unwrap();
        let identity = NodeIdentity::load(dir.path(), "b@h").unwrap();
        assert_eq!((identity.incarnation, identity.cluster), (77, Some(cluster())));
        assert_eq!(contacts(dir.path()), [seed]);
    }

    #[test]
    fn a_word_that_cannot_be_read_deletes_nothing() {
        let (dir, identity) = with_data();
        fs::write(dir.path().join(PENDING_FILE), "{\"identity\": {}").unwrap();
        assert!(matches!(
            begin(dir.path(), dir.path(), &dir.path().join("streams")),
            Err(IdentityError::Corrupt { .. })
        ));
        assert!(dir.path().join("queues/file").exists());
        assert_eq!(NodeIdentity::load(dir.path(), "b@h").unwrap(), identity);
    }
}
