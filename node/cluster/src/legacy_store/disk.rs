//! The legacy store's RocksDB database: a header and one key per row.

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use rocksdb::{DB, DBRecoveryMode, Direction, ErrorKind, IteratorMode, LogLevel, Options, WriteBatch, WriteOptions};
use warren_files::stats::{SYNCS, WRITES};
use warren_files::{self as fs, File};
use warren_metastore::legacy::{Replica, Row, Tables};
use warren_raft::log_store::StoreError;

use super::State;
use super::messages::{Header, View};

const ACTIVE: &str = "legacy";
const MIGRATED: &str = "legacy-migrated";
/// A file in the database's directory that lets the next boot skip waiting for other nodes.
const FORCE_LOAD: &str = "force_load";

const HEADER_KEY: &[u8] = b"h";
const ROW_PREFIX: &[u8] = b"r";
const FORMAT: &[u8] = &[1];
const WRITE_BUFFER: usize = 8 << 20;

/// The store's directory before and after the migration.
pub fn directories(data: &Path) -> [PathBuf; 2] {
    [data.join(ACTIVE), data.join(MIGRATED)]
}

/// Creates the empty tables of a new cluster's initial member.
pub fn create(data: &Path, mut nodes: Vec<String>) -> Result<(), StoreError> {
    nodes.sort();
    Disk::new(data).store(&[], &Header { view: View { number: 0, nodes }, ..Header::default() })
}

/// Whether the node in `data` has legacy tables that are not migrated.
pub fn exists(data: &Path) -> bool {
    fs::is_dir(data.join(ACTIVE))
}

/// Lets the next boot of the node in `data` use its own tables even if another node may have newer ones.
pub fn force_boot(data: &Path) -> io::Result<()> {
    File::create(data.join(ACTIVE).join(FORCE_LOAD)).map(drop)
}

/// Deletes the tables that a migration left. Returns whether there were any.
pub fn purge(data: &Path) -> io::Result<bool> {
    existed(fs::remove_dir_all(data.join(MIGRATED)))
}

fn existed(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        other => other.map(|()| true),
    }
}

/// The database is created by the first write: a node that joins after the migration never has one.
pub(super) struct Disk {
    data: PathBuf,
    db: Option<DB>,
    retired: bool,
}

impl Disk {
    pub fn new(data: &Path) -> Self {
        Disk { data: data.to_owned(), db: None, retired: false }
    }

    fn db(&mut self) -> Result<&DB, rocksdb::Error> {
        let db = match self.db.take() {
            Some(db) => db,
            None => {
                let mut options = Options::default().get_options_from_string("allow_fallocate=false")?;
                options.create_if_missing(true);
                // The default would silently drop everything after a corrupt record.
                options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
                options.set_write_buffer_size(WRITE_BUFFER);
                options.set_log_level(LogLevel::Warn);
                options.set_keep_log_file_num(2);
                DB::open(&options, self.data.join(ACTIVE))?
            }
        };
        Ok(self.db.insert(db))
    }

    /// Reads and verifies the tables of `node`.
    pub fn load(&mut self, node: &str) -> Result<State, StoreError> {
        let path = self.data.join(ACTIVE);
        if !fs::exists(&path) {
            return Ok(State::default());
        }
        let corrupt = |why: &dyn std::fmt::Display| {
            let advice = "move it away, and the node loads the tables from a running one";
            StoreError::Corrupt(format!("{}: {why}; {advice}", path.display()))
        };
        let failed = |error: rocksdb::Error| match error.kind() {
            ErrorKind::Corruption => corrupt(&error),
            _ => StoreError::Read(error.to_string()),
        };
        if warren_raft::storage::lacks_wal(&path) {
            tracing::error!(database = %path.display(), "the write-ahead log is missing; synced writes are lost");
        }
        let db = self.db().map_err(failed)?;
        let stored = db.get(HEADER_KEY).map_err(failed)?.unwrap_or_else(|| FORMAT.to_vec());
        let newer = || StoreError::Newer(format!("{} has an unknown format", path.display()));
        let mut header = Header::decode(stored.strip_prefix(FORMAT).ok_or_else(newer)?).map_err(|e| corrupt(&e))?;
        let mut rows = Vec::new();
        for entry in db.iterator(IteratorMode::From(ROW_PREFIX, Direction::Forward)) {
            let (key, value) = entry.map_err(failed)?;
            rows.push(Row { key: key[ROW_PREFIX.len()..].to_vec(), value: Some(value.into()) });
        }
        let mut tables = Tables::default();
        tables.load(&rows).map_err(|error| corrupt(&error))?;
        if tables.digest() != header.digest {
            return Err(corrupt(&"the rows do not match their digest"));
        }
        let forced = existed(fs::remove_file(path.join(FORCE_LOAD))).map_err(|e| StoreError::Write(e.to_string()))?;
        if forced && !header.view.nodes.is_empty() {
            tracing::warn!(nodes = ?header.view.nodes, "forced boot: not waiting for nodes that may have newer tables");
            header.view = View { number: header.view.number + 1, nodes: vec![node.to_owned()] };
            self.store(&[], &header)?;
        }
        Ok(State { replica: Replica::new(tables, header.position), header, loaded: false })
    }

    /// Writes and syncs atomically.
    pub fn store(&mut self, rows: &[Row], header: &Header) -> Result<(), StoreError> {
        if self.retired {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        for row in rows {
            let key = [ROW_PREFIX, &row.key].concat();
            match &row.value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        batch.put(HEADER_KEY, [FORMAT, &header.encode_to_vec()].concat());
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.db()
            .and_then(|db| SYNCS.time(|| WRITES.transfer(batch.size_in_bytes(), || db.write_opt(batch, &options))))
            .map_err(|error| StoreError::Write(error.to_string()))
    }

    /// Closes the database for good and moves it aside.
    pub fn retire(&mut self) -> io::Result<()> {
        (self.db, self.retired) = (None, true);
        existed(fs::rename(self.data.join(ACTIVE), self.data.join(MIGRATED))).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_that_do_not_match_their_digest_are_refused() {
        let data = tempfile::tempdir().unwrap();
        Disk::new(data.path()).store(&[], &Header { digest: 1, ..Header::default() }).unwrap();
        assert!(matches!(Disk::new(data.path()).load("a"), Err(StoreError::Corrupt(_))));
    }

    #[test]
    fn a_node_without_tables_cannot_be_forced_to_boot() {
        let data = tempfile::tempdir().unwrap();
        assert!(Disk::new(data.path()).load("a").unwrap().header.view.nodes.is_empty());
        assert!(force_boot(data.path()).is_err());
    }
}
