//! Who this node is, for as long as its data directory lives: `$DATA/node.json`.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use warren_files as fs;
use warren_proto::ids::Incarnation;

use warren_env::random;

use super::fence::Lineage;
use super::reset_or_join::{read, write};

/// Holds [`Cluster::recoveries`], since releases before 0.6 refuse a `node.json` with a field that they do not know.
const LINEAGE_FILE: &str = "lineage.json";

/// A member of the metadata group as the cluster was formed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialMember {
    /// `name@host`.
    pub name: String,
    /// The id of the data directory with which it formed the cluster.
    #[serde(deserialize_with = "not_zero")]
    pub incarnation: u64,
    /// The id of its Raft member in the metadata group.
    #[serde(deserialize_with = "not_zero")]
    pub uid: u64,
    /// `host:port` of its peer port.
    pub address: String,
}

/// The cluster that this node belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Random, chosen when the cluster was formed.
    #[serde(deserialize_with = "not_zero")]
    pub id: u64,
    /// Its first members: at least one, and no node or member twice.
    #[serde(rename = "founders", deserialize_with = "initial_members")]
    pub initial_members: Vec<InitialMember>,
    /// The id of this node's Raft member in the metadata group.
    #[serde(deserialize_with = "not_zero")]
    pub uid: u64,
    /// Whether the cluster was formed with the feature flag `khepri_db` disabled, and so began on the legacy metadata
    /// store. Stays set after the migration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub formed_on_legacy_store: bool,
    /// A random id for each forced recovery that it has been through, oldest first. See [`fence`](super::fence).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<u64>,
}

/// Contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// `name@host`; part of the identity, so it cannot change.
    pub name: String,
    /// A random id of this data directory, by which peers tell a wiped node from its former self.
    #[serde(deserialize_with = "not_zero")]
    pub incarnation: u64,
    /// `null` until the node has formed or joined a cluster.
    pub cluster: Option<Cluster>,
    /// Set once the node's databases exist. From then on the node refuses to start without them, since it would vote
    /// under its old member ids with empty logs.
    pub has_databases: bool,
}

/// The identity cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: String,
        /// What failed.
        error: std::io::Error,
    },
    /// The file's content is invalid.
    #[error(
        "{path} cannot be read ({error}); restore it, or wipe the node's data directory and let the node join again"
    )]
    Corrupt {
        /// The file.
        path: String,
        /// What failed.
        error: serde_json::Error,
    },
    /// A database that the node had is not there.
    #[error(
        "{0} is missing although this node has had data in it; restore it, or wipe the node's data directory and let the \
         node join again as a new member"
    )]
    DatabaseLost(String),
    /// The cluster has been recovered by force without this node.
    #[error(
        "node {by} belongs to a cluster that force_standalone_boot has recovered without this node, so this one serves no \
         more. Its data is kept: `warren messages salvage {data} FILE` rescues its messages. To have it join again as a new \
         node, move that directory away and start it"
    )]
    LeftBehind {
        /// The node of that cluster which this one has met.
        by: String,
        /// This node's directory.
        data: String,
    },
    /// The directory is another node's.
    #[error("the data directory belongs to node {found}, not {wanted}: a node's name cannot change")]
    Renamed {
        /// The name in the file.
        found: String,
        /// The name that was configured.
        wanted: String,
    },
}

impl NodeIdentity {
    /// Reads the identity of a data directory, or makes one for a blank directory.
    pub fn load_or_create(directory: &Path, name: &str) -> Result<Self, IdentityError> {
        match NodeIdentity::load(directory, name) {
            Err(IdentityError::Io { error, .. }) if error.kind() == std::io::ErrorKind::NotFound => {
                let identity = NodeIdentity {
                    name: name.to_owned(),
                    incarnation: random::id(),
                    cluster: None,
                    has_databases: false,
                };
                identity.store(directory)?;
                Ok(identity)
            }
            known => known,
        }
    }

    /// Reads the identity of a data directory that has one.
    pub fn load(directory: &Path, name: &str) -> Result<Self, IdentityError> {
        let path = directory.join("node.json");
        let file = path.display().to_string();
        let bytes = fs::read(&path).map_err(|error| IdentityError::Io { path: file.clone(), error })?;
        let mut identity =
            NodeIdentity::from_json(&bytes).map_err(|error| IdentityError::Corrupt { path: file, error })?;
        if identity.name != name {
            return Err(IdentityError::Renamed { found: identity.name, wanted: name.to_owned() });
        }

        // Ignore a lineage file of another cluster, which may be left from before a reset.
        if let Some(cluster) = &mut identity.cluster
            && let Some(lineage) = read::<Lineage>(directory, LINEAGE_FILE)?.filter(|known| known.cluster == cluster.id)
        {
            cluster.recoveries = lineage.recoveries;
        }
        Ok(identity)
    }

    /// The file's contents.
    pub fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec_pretty(self)
    }

    /// Parses and validates the file. With a damaged identity, this node could be taken for a blank node or for another
    /// member.
    pub fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
        let identity: NodeIdentity = serde_json::from_slice(bytes)?;
        // The round trip catches a corrupted field name, which would otherwise pass for an absent optional field.
        if serde_json::from_slice::<serde_json::Value>(bytes)? != serde_json::to_value(&identity)? {
            return Err(serde_json::Error::custom("unknown or missing fields"));
        }
        match &identity.cluster {
            None if identity.has_databases => Err(serde_json::Error::custom("databases without a cluster")),
            Some(cluster)
                if cluster.initial_members.iter().any(|member| member.uid == cluster.uid && !identity.is(member)) =>
            {
                Err(serde_json::Error::custom("the node's member id belongs to another initial member"))
            }
            _ => Ok(identity),
        }
    }

    fn is(&self, initial_member: &InitialMember) -> bool {
        initial_member.name == self.name && initial_member.incarnation == self.incarnation
    }

    /// Writes the identity so that a crash leaves the old or the new one.
    pub fn store(&self, directory: &Path) -> Result<(), IdentityError> {
        // Store the lineage (the list of forced recoveries) first. A member of a recovered cluster that started without
        // it would be shut out as a node that the recovery left behind.
        let mut identity = self.clone();
        if let Some(cluster) = &mut identity.cluster
            && (!cluster.recoveries.is_empty() || fs::exists(directory.join(LINEAGE_FILE)))
        {
            write(directory, LINEAGE_FILE, &Lineage::of(cluster))?;
            cluster.recoveries.clear();
        }
        write(directory, "node.json", &identity)
    }

    /// Draws a new metadata member id after the old member lost its data. The node has to be admitted with it.
    pub fn renew_member(&mut self) {
        if let Some(cluster) = &mut self.cluster {
            cluster.uid = random::id();
        }
    }

    /// Refuses to go on without a database that the node had.
    pub fn check_databases(&self, paths: &[PathBuf]) -> Result<(), IdentityError> {
        // Every RocksDB database has a file named `CURRENT`.
        match paths.iter().find(|path| self.has_databases && !fs::exists(path.join("CURRENT"))) {
            Some(lost) => Err(IdentityError::DatabaseLost(lost.display().to_string())),
            None => Ok(()),
        }
    }

    /// The incarnation as a typed id.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation)
    }
}

/// Deserialises an id from [`random::id`], which is never zero.
pub(super) fn not_zero<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    NonZeroU64::deserialize(deserializer).map(NonZeroU64::get)
}

fn initial_members<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<InitialMember>, D::Error> {
    let initial_members = Vec::<InitialMember>::deserialize(deserializer)?;
    if initial_members.is_empty() {
        return Err(D::Error::invalid_length(0, &"at least one initial member"));
    }
    let names: BTreeSet<&str> = initial_members.iter().map(|member| member.name.as_str()).collect();
    let uids: BTreeSet<u64> = initial_members.iter().map(|member| member.uid).collect();
    if names.len() < initial_members.len() || uids.len() < initial_members.len() {
        return Err(D::Error::custom("duplicate initial member"));
    }
    Ok(initial_members)
}

/// The databases of the metadata and of the queues.
pub fn database_paths(data: &Path, queues_data: &Path) -> [PathBuf; 2] {
    [data.join("metadata"), queues_data.join("queues")]
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};
    use serde_json::Value;

    use super::*;

    /// An initial member of a cluster of three, with databases.
    fn identity() -> NodeIdentity {
        let initial_member = |name: &str, uid| InitialMember {
            name: name.to_owned(),
            incarnation: uid << 40,
            uid,
            address: "localhost:25672".to_owned(),
        };
        let initial_members = vec![initial_member("a@h", 11), initial_member("b@h", 12), initial_member("c@h", 13)];
        let cluster =
            Cluster { id: u64::MAX, initial_members, uid: 12, formed_on_legacy_store: false, recoveries: Vec::new() };
        NodeIdentity { name: "b@h".to_owned(), incarnation: 12 << 40, cluster: Some(cluster), has_databases: true }
    }

    /// Bytes are refused, or written again as they were read.
    fn decode(bytes: &[u8]) {
        if let Ok(identity) = NodeIdentity::from_json(bytes) {
            assert_eq!(NodeIdentity::from_json(&identity.to_json().unwrap()).unwrap(), identity);
        }
    }

    fn read(value: &Value) -> Result<NodeIdentity, String> {
        NodeIdentity::from_json(&serde_json::to_vec(value).unwrap()).map_err(|error| error.to_string())
    }

    /// The identity's JSON with another value in one place.
    fn with(pointer: &str, value: impl Into<Value>) -> Value {
        let mut json = serde_json::to_value(identity()).unwrap();
        *json.pointer_mut(pointer).unwrap() = value.into();
        json
    }

    #[test]
    fn an_identity_outlives_a_restart_and_refuses_another_name() {
        let dir = tempfile::tempdir().unwrap();
        let first = NodeIdentity::load_or_create(dir.path(), "a@h").unwrap();
        assert_eq!(NodeIdentity::load_or_create(dir.path(), "a@h").unwrap(), first);
        assert!(matches!(NodeIdentity::load_or_create(dir.path(), "b@h"), Err(IdentityError::Renamed { .. })));
        fs::remove_file(dir.path().join("node.json")).unwrap();
        assert_ne!(NodeIdentity::load_or_create(dir.path(), "a@h").unwrap().incarnation, first.incarnation);
    }

    #[test]
    fn recoveries_are_stored_where_older_releases_do_not_look() {
        let dir = tempfile::tempdir().unwrap();
        let mut recovered = identity();
        recovered.cluster.as_mut().unwrap().recoveries = vec![7, 8];

        for stored in [recovered, identity()] {
            stored.store(dir.path()).unwrap();
            assert_eq!(NodeIdentity::load(dir.path(), "b@h").unwrap(), stored);
            assert_eq!(fs::read(dir.path().join("node.json")).unwrap(), identity().to_json().unwrap());
        }
    }

    #[test]
    fn a_node_that_lost_a_database_refuses_to_go_on() {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = NodeIdentity::load_or_create(dir.path(), "a@h").unwrap();
        let database = dir.path().join("metadata");
        identity.check_databases(std::slice::from_ref(&database)).unwrap();
        identity.has_databases = true;
        let lost = identity.check_databases(std::slice::from_ref(&database));
        assert!(matches!(lost, Err(IdentityError::DatabaseLost(path)) if path == database.display().to_string()));
        fs::create_dir_all(&database).unwrap();
        fs::write(database.join("CURRENT"), "MANIFEST-000001").unwrap();
        identity.check_databases(&[database]).unwrap();
    }

    #[test]
    fn an_identity_comes_back_however_it_is_laid_out() {
        let joined = with("/cluster/uid", 99);
        for json in [serde_json::to_value(identity()).unwrap(), joined] {
            let identity = read(&json).unwrap();
            assert_eq!(serde_json::to_value(&identity).unwrap(), json);
            assert_eq!(NodeIdentity::from_json(&identity.to_json().unwrap()).unwrap(), identity);
        }
    }

    #[test]
    fn a_field_that_is_missing_or_not_known_is_refused() {
        let whole = serde_json::to_value(identity()).unwrap();
        for object in ["", "/cluster", "/cluster/founders/1"] {
            let fields: Vec<String> = whole.pointer(object).unwrap().as_object().unwrap().keys().cloned().collect();
            for field in fields {
                let mut json = whole.clone();
                let fields = json.pointer_mut(object).unwrap().as_object_mut().unwrap();
                let value = fields.remove(&field).unwrap();
                assert!(read(&json).is_err(), "{object}/{field} is missing");
                let fields = json.pointer_mut(object).unwrap().as_object_mut().unwrap();
                fields.insert(format!("{field}_"), value.clone());
                assert!(read(&json).is_err(), "{object}/{field} has another name");
                let fields = json.pointer_mut(object).unwrap().as_object_mut().unwrap();
                fields.insert(field.clone(), value);
                assert!(read(&json).is_err(), "{object}/{field}_ is not known");
            }
        }
    }

    #[test]
    fn what_no_node_was_given_is_refused() {
        let refused = |json: Value, why: &str| {
            let error = read(&json).unwrap_err();
            assert!(error.contains(why), "{error}");
        };
        refused(with("/cluster/founders", Vec::<Value>::new()), "at least one initial member");
        refused(with("/cluster/founders/0/name", "c@h"), "duplicate initial member");
        refused(with("/cluster/founders/0/uid", 13), "duplicate initial member");
        refused(with("/cluster/uid", 11), "another initial member");
        refused(with("/name", "d@h"), "another initial member");
        refused(with("/incarnation", 5), "another initial member");
        refused(with("/cluster", Value::Null), "databases without a cluster");
        for zero in [
            "/incarnation",
            "/cluster/id",
            "/cluster/uid",
            "/cluster/founders/2/uid",
            "/cluster/founders/2/incarnation",
        ] {
            refused(with(zero, 0), "nonzero");
        }
    }

    #[test]
    fn a_corrupted_file_is_refused_with_its_name_and_the_repair() {
        let dir = tempfile::tempdir().unwrap();
        identity().store(dir.path()).unwrap();
        assert_eq!(NodeIdentity::load_or_create(dir.path(), "b@h").unwrap(), identity());
        let path = dir.path().join("node.json");
        for corrupted in [vec![], vec![0; 100], identity().to_json().unwrap()[1..].to_vec()] {
            fs::write(&path, corrupted).unwrap();
            let error = NodeIdentity::load_or_create(dir.path(), "b@h").unwrap_err().to_string();
            assert!(error.contains(path.to_str().unwrap()) && error.contains("wipe"), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn arbitrary_bytes_are_read_or_refused(bytes in vec(any::<u8>(), 0..120)) {
            decode(&bytes);
        }

        #[test]
        fn what_was_written_and_corrupted_is_read_or_refused(
            corruption in vec((any::<Index>(), prop_oneof![any::<u8>(), select(&b"\"{}[]:,01eE-.\\"[..])]), 0..4),
            cut in prop::option::of(any::<Index>()),
        ) {
            let mut bytes = identity().to_json().unwrap();
            for (at, byte) in corruption {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            bytes.truncate(cut.map_or(bytes.len(), |cut| cut.index(bytes.len() + 1)));
            decode(&bytes);
        }
    }
}
