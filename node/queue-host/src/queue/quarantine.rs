//! Tracks queue data that is corrupt or belongs to no queue. Such data is moved to files of its own rather than
//! deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_raft::storage::Database;

/// How long a Raft group must have had no queue in the metadata before its data is quarantined. The wait lets the
/// normal cleanup remove the groups of recently deleted queues.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);

/// The groups whose data is to be set aside, and the directory that takes it.
pub struct Quarantine {
    /// The log that groups are taken from.
    pub store: Arc<dyn Database>,
    /// Where their data goes.
    pub directory: PathBuf,
    /// Groups whose data here cannot be read, until their members are replaced.
    pub corrupted: Mutex<BTreeSet<GroupId>>,
    /// Groups without a queue, each with the time at which this was noticed.
    pub unknown: Mutex<BTreeMap<GroupId, Instant>>,
    /// Groups that are to be moved to the quarantine.
    pub due: Mutex<Vec<GroupId>>,
    /// Groups whose data here belongs to a member that was replaced while this node was away.
    pub foreign: Mutex<BTreeSet<GroupId>>,
    /// When there was last too little disk space to set something aside.
    pub full: Mutex<Option<Instant>>,
}

impl Quarantine {
    /// Sets data of `store` aside in `directory`.
    pub fn new(store: Arc<dyn Database>, directory: PathBuf) -> Self {
        Quarantine {
            store,
            directory,
            corrupted: Mutex::default(),
            unknown: Mutex::default(),
            due: Mutex::default(),
            foreign: Mutex::default(),
            full: Mutex::default(),
        }
    }

    /// Records that a group's data here cannot be read. Returns false if that was already known.
    pub fn note_corruption(&self, group: GroupId) -> bool {
        self.corrupted.lock().insert(group)
    }

    /// Whether a group's data here cannot be read.
    pub fn is_corrupted(&self, group: GroupId) -> bool {
        self.corrupted.lock().contains(&group)
    }

    /// Records that a group's data here belongs to a member that was replaced.
    pub fn note_foreign(&self, group: GroupId) {
        self.foreign.lock().insert(group);
    }

    /// Whether any group's data here belongs to a replaced member.
    pub fn has_foreign(&self) -> bool {
        !self.foreign.lock().is_empty()
    }

    /// Deletes what has been in quarantine for seven days.
    pub fn expire(&self) -> std::io::Result<()> {
        for file in warren_files::quarantine::expired(&self.directory)? {
            let file = file?;
            warren_files::remove_file(&file)?;
            tracing::warn!(file = %file.display(), "quarantined data deleted after seven days");
        }
        Ok(())
    }

    /// The groups whose data was found corrupt.
    pub fn corrupted(&self) -> Vec<GroupId> {
        self.corrupted.lock().iter().copied().collect()
    }

    /// Takes all groups that have no queue now, and returns those that have had none for `UNKNOWN_FOR`.
    pub fn unknown_for_long(&self, groups: &[GroupId]) -> Vec<GroupId> {
        let mut unknown = self.unknown.lock();
        unknown.retain(|group, _| groups.contains(group));
        let long = |group: &&GroupId| unknown.entry(**group).or_insert_with(Instant::now).elapsed() >= UNKNOWN_FOR;
        groups.iter().filter(long).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use warren_files::quarantine::files_in;
    use warren_files::{DirEntry, File};
    use warren_raft::storage::{RocksStore, StoreConfig};

    use super::*;

    #[test]
    fn what_was_set_aside_is_deleted_after_seven_days() {
        let directory = tempfile::tempdir().unwrap();
        let store = Arc::new(RocksStore::open(directory.path().join("queues"), StoreConfig::queues()).unwrap());
        let quarantine = Quarantine::new(store, directory.path().join("quarantine"));
        quarantine.expire().unwrap();
        warren_files::create_dir_all(&quarantine.directory).unwrap();
        for (name, days) in [("old", 8), ("new", 6)] {
            let file = File::create(quarantine.directory.join(name)).unwrap();
            file.set_modified(warren_env::time::wall() - Duration::from_secs(days * 24 * 3600)).unwrap();
        }
        quarantine.expire().unwrap();
        let left: Vec<_> = files_in(&quarantine.directory).unwrap().iter().map(DirEntry::file_name).collect();
        assert_eq!(left, ["new"]);
    }
}
