//! What takes RocksDB's place on a simulated host: logs in memory, which are never corrupt.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_files as fs;
use warren_proto::ids::{GroupId, MemberUid};

use super::quarantine::EXTENSION;
use super::{Database, OnCorruption, Quarantined};
use crate::driver::mem_store::MemStore;
use crate::live_commands::LiveCommands;
use crate::log_store::{Entry, GroupRecord, LogStore, SnapshotMeta, StoreError, Write};

/// The file by which a node tells that a database is there.
const MARKER: &str = "CURRENT";

/// The databases of a simulated machine. Like its disk, they outlive its processes.
#[derive(Default)]
pub struct Databases(Mutex<BTreeMap<PathBuf, Arc<MemStore>>>);

impl Databases {
    /// A database whose directory was deleted begins empty.
    pub(super) fn open(&self, path: &Path) -> Result<Simulated, StoreError> {
        let mut all = self.0.lock();
        if !fs::exists(path.join(MARKER)) {
            all.remove(path);
            create_durably(path, MARKER, &[]).map_err(|error| StoreError::Write(error.to_string()))?;
        }
        let log = Arc::clone(all.entry(path.to_owned()).or_default());
        // Recovery discards the entries of snapshots that were half received.
        log.crash(0);
        Ok(Simulated { path: path.to_owned(), log })
    }
}

fn create_durably(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::replace(&directory.join(name), content)?;
    directory.parent().map_or(Ok(()), fs::sync_dir)
}

pub(super) struct Simulated {
    path: PathBuf,
    log: Arc<MemStore>,
}

impl Database for Simulated {
    fn path(&self) -> &Path {
        &self.path
    }

    fn has_lost_writes(&self) -> bool {
        false
    }

    fn split_entries_if(&self, _: Box<dyn Fn() -> bool + Send + Sync>) {}

    fn page_entries_if(&self, _: Box<dyn Fn() -> bool + Send + Sync>) {}

    fn on_corruption(&self, _: OnCorruption) {}

    fn member(&self, group: GroupId) -> Option<MemberUid> {
        self.log.durable_record(group).map(|record| record.me)
    }

    fn set_aside(&self, group: GroupId, directory: &Path, _: &dyn Fn() -> bool) -> Result<Quarantined, StoreError> {
        let entries = self.log.durable_entries(group);
        let name = format!("group-{:016x}-{}.{EXTENSION}", group.0, warren_env::time::wall_ms());
        let content: Vec<u8> = entries.iter().flat_map(|entry| entry.data.iter().copied()).collect();
        create_durably(directory, &name, &content).map_err(|error| StoreError::Write(error.to_string()))?;
        Ok(Quarantined { file: directory.join(name), rows: entries.len() as u64, unreadable: 0 })
    }
}

impl LogStore for Simulated {
    fn groups(&self) -> Result<Vec<GroupRecord>, StoreError> {
        self.log.groups()
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.log.write(writes)
    }

    fn entries(&self, group: GroupId, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        self.log.entries(group, from, to, max_bytes)
    }

    fn term(&self, group: GroupId, index: u64) -> Result<Option<u64>, StoreError> {
        self.log.term(group, index)
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Entry>>, StoreError> {
        self.log.read(group, indexes)
    }

    fn retain(&self, group: GroupId, live: LiveCommands) {
        self.log.retain(group, live);
    }

    fn snapshot(&self, group: GroupId) -> Result<Option<(SnapshotMeta, Bytes)>, StoreError> {
        self.log.snapshot(group)
    }

    fn stage(&self, group: GroupId, snapshot_index: u64, entries: &[Entry]) -> Result<(), StoreError> {
        self.log.stage(group, snapshot_index, entries)
    }
}
