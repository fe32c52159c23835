//! The legacy store's database: a header and one key per row.

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use warren_files::{self as fs, File};
use warren_metastore::legacy::{Replica, Row, Tables};
use warren_raft::log_store::StoreError;

use super::State;
use super::database::{self, Database, DatabaseError, Pair};
use super::messages::{Header, View};

const ACTIVE: &str = "legacy";
const MIGRATED: &str = "legacy-migrated";
/// A file in the database's directory that lets the next boot skip waiting for other nodes.
const FORCE_LOAD: &str = "force_load";

const HEADER_KEY: &[u8] = b"h";
const ROW_PREFIX: &[u8] = b"r";
const FORMAT: &[u8] = &[1];

/// The store's directory before and after the migration.
pub fn directories(data: &Path) -> [PathBuf; 2] {
    [data.join(ACTIVE), data.join(MIGRATED)]
}

/// Creates the empty tables of a new cluster's initial member.
pub fn create(data: &Path, mut nodes: Vec<String>) -> Result<(), StoreError> {
    nodes.sort();
    Disk::new(data).store(&[], &Header { view: View { nodes, ..View::default() }, ..Header::default() })
}

/// Whether the node in `data` has legacy tables that are not migrated.
pub fn exists(data: &Path) -> bool {
    fs::is_dir(data.join(ACTIVE))
}

/// Lets the next boot of the node in `data` use its own tables even if another node may have newer ones.
pub fn force_boot(data: &Path) -> io::Result<()> {
    File::create(data.join(ACTIVE).join(FORCE_LOAD)).map(drop)
}

/// The tables of the stopped node in `data`, and the number of batches that they have applied.
pub fn read_tables(data: &Path) -> Result<(Tables, u64), StoreError> {
    let (tables, header) = Disk::new(data).read()?;
    Ok((tables, header.position.index))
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
    db: Option<Box<dyn Database>>,
    retired: bool,
}

impl Disk {
    pub fn new(data: &Path) -> Self {
        Disk { data: data.to_owned(), db: None, retired: false }
    }

    fn db(&mut self) -> Result<&mut dyn Database, DatabaseError> {
        let db = match self.db.take() {
            Some(db) => db,
            None => database::open(&self.data.join(ACTIVE))?,
        };
        Ok(&mut **self.db.insert(db))
    }

    /// Reads and verifies the tables, which must exist.
    fn read(&mut self) -> Result<(Tables, Header), StoreError> {
        let path = self.data.join(ACTIVE);
        let corrupt = |why: &dyn std::fmt::Display| {
            let advice = "move it away, and the node loads the tables from a running one";
            StoreError::Corrupt(format!("{}: {why}; {advice}", path.display()))
        };
        let failed = |error: DatabaseError| match error.is_corruption {
            true => corrupt(&error),
            false => StoreError::Read(error.to_string()),
        };

        if warren_raft::storage::lacks_wal(&path) {
            tracing::error!(database = %path.display(), "the write-ahead log is missing; synced writes are lost");
        }
        let pairs = self.db().and_then(|db| db.read()).map_err(failed)?;

        let stored = pairs.iter().find(|(key, _)| key == HEADER_KEY).map_or(FORMAT, |(_, value)| value);
        let newer = || StoreError::Newer(format!("{} has an unknown format", path.display()));
        let header = Header::decode(stored.strip_prefix(FORMAT).ok_or_else(newer)?).map_err(|e| corrupt(&e))?;

        let row = |(key, value): Pair| Some(Row { key: key.strip_prefix(ROW_PREFIX)?.to_vec(), value: Some(value) });
        let rows: Vec<Row> = pairs.into_iter().filter_map(row).collect();
        let mut tables = Tables::default();
        tables.load(&rows).map_err(|error| corrupt(&error))?;
        if tables.digest() != header.digest {
            return Err(corrupt(&"the rows do not match their digest"));
        }
        Ok((tables, header))
    }

    /// Loads the tables for a boot.
    pub fn load(&mut self) -> Result<State, StoreError> {
        let path = self.data.join(ACTIVE);
        if !fs::exists(&path) {
            return Ok(State::default());
        }
        let (tables, header) = self.read()?;

        let forced = existed(fs::remove_file(path.join(FORCE_LOAD))).map_err(|e| StoreError::Write(e.to_string()))?;
        let is_forced = forced && !header.view.nodes.is_empty();
        if is_forced {
            tracing::warn!(nodes = ?header.view.nodes, "forced boot: not waiting for nodes that may have newer tables");
        }

        Ok(State { replica: Replica::new(tables, header.position), header, is_forced, ..State::default() })
    }

    /// Writes and syncs atomically.
    pub fn store(&mut self, rows: &[Row], header: &Header) -> Result<(), StoreError> {
        if self.retired {
            return Ok(());
        }
        let header = [FORMAT, &header.encode_to_vec()].concat();
        let rows = rows.iter().map(|row| ([ROW_PREFIX, &row.key].concat(), row.value.as_deref()));
        let changes = rows.chain([(HEADER_KEY.to_vec(), Some(&header[..]))]).collect();
        self.db().and_then(|db| db.write(changes)).map_err(|error| StoreError::Write(error.to_string()))
    }

    /// Closes the database for good and moves it aside.
    pub fn retire(&mut self) -> io::Result<()> {
        self.db = None;
        self.retired = true;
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
        assert!(matches!(Disk::new(data.path()).load(), Err(StoreError::Corrupt(_))));
    }

    #[test]
    fn a_node_without_tables_cannot_be_forced_to_boot() {
        let data = tempfile::tempdir().unwrap();
        assert!(Disk::new(data.path()).load().unwrap().header.view.nodes.is_empty());
        assert!(force_boot(data.path()).is_err());
    }
}
