//! What `--follow` remembers of the target's objects, and its `--state` file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::definitions::{Definitions, Key, diff};
use crate::error::{Error, Result};
use crate::file;

const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// Whether the follower created the object, rather than found it.
    created: bool,
    /// The digest of the target's object when it last matched the source's. A digest keeps credentials out of the file.
    digest: u64,
}

/// The clusters that a ledger is about.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Clusters {
    /// The source's cluster id, or its URL if it exports none.
    pub source: String,
    pub target: String,
}

#[derive(Serialize, Deserialize)]
struct Stored<O> {
    version: u32,
    clusters: Option<Clusters>,
    objects: Vec<O>,
}

#[derive(Default)]
pub struct Ledger {
    clusters: Option<Clusters>,
    entries: BTreeMap<Key, Entry>,
    saved: bool,
}

impl Ledger {
    pub fn load(path: &Path) -> Result<Self> {
        if !path.exists() {
            return Ok(Ledger::default());
        }
        match serde_json::from_slice::<Stored<(Key, Entry)>>(&file::read(path, file::LARGE)?) {
            Ok(Stored { version: VERSION, clusters, objects }) => {
                Ok(Ledger { clusters, entries: objects.into_iter().collect(), saved: false })
            }
            _ => Err(Error::Read { path: path.into(), source: io::Error::other("not a state file of this version") }),
        }
    }

    pub fn save(&mut self, path: &Path) -> Result<()> {
        if !self.saved {
            let objects = self.entries.iter().collect();
            let stored = Stored { version: VERSION, clusters: self.clusters.clone(), objects };
            file::write(path, |out| Ok(serde_json::to_writer(out, &stored)?))?;
            self.saved = true;
        }
        Ok(())
    }

    /// Fails if the source or the target is not the one that the ledger was made for. A source that was reset would
    /// look as if everything had been deleted.
    pub fn check(&mut self, clusters: Clusters) -> Result<()> {
        match self.clusters.get_or_insert_with(|| clusters.clone()) {
            known if known.source != clusters.source => Err(Error::OtherCluster("source cluster")),
            known if known.target != clusters.target => Err(Error::OtherCluster("target node")),
            _ => Ok(()),
        }
    }

    /// Whether nobody has changed the target's object since it last matched the source's.
    pub fn is_synced(&self, key: &Key, body: &Value) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.digest == digest(body))
    }

    pub fn created(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().filter(|(_, entry)| entry.created).map(|(key, _)| key)
    }

    /// Forgets the objects that the target no longer has. If one reappears, the follower has not created it, and must
    /// not delete it.
    pub fn retain_present(&mut self, target: &Definitions) {
        let count = self.entries.len();
        self.entries.retain(|key, _| target.contains_key(key));
        self.saved &= self.entries.len() == count;
    }

    /// Records an import from the target's definitions before and after it.
    pub fn record(&mut self, source: &Definitions, before: &Definitions, after: &Definitions) {
        for (key, wanted) in source {
            let Some(found) = after.get(key).filter(|found| diff::matches(key, wanted, found)) else { continue };
            let old = self.entries.get(key);
            let created = !before.contains_key(key) || old.is_some_and(|old| old.created);
            let entry = Entry { created, digest: digest(found) };
            if old != Some(&entry) {
                self.entries.insert(key.clone(), entry);
                self.saved = false;
            }
        }
    }
}

pub fn digest(body: &Value) -> u64 {
    Sha256::digest(body.to_string())[..8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}
