//! The keys and values under the legacy store: in RocksDB, or in one file of a simulated disk.

use std::path::Path;

use rocksdb::{DB, DBRecoveryMode, ErrorKind, IteratorMode, LogLevel, Options, WriteBatch, WriteOptions};
use warren_files::stats::{SYNCS, WRITES};

const WRITE_BUFFER: usize = 8 << 20;

/// A key and its value.
pub(super) type Pair = (Vec<u8>, Vec<u8>);
/// A key and its new value, or none to delete it.
pub(super) type Change<'a> = (Vec<u8>, Option<&'a [u8]>);

#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct DatabaseError {
    pub is_corruption: bool,
    reason: String,
}

impl From<rocksdb::Error> for DatabaseError {
    fn from(error: rocksdb::Error) -> Self {
        DatabaseError { is_corruption: error.kind() == ErrorKind::Corruption, reason: error.into_string() }
    }
}

pub(super) trait Database: Send {
    /// All pairs, in the order of their keys.
    fn read(&self) -> Result<Vec<Pair>, DatabaseError>;

    /// Writes and syncs atomically.
    fn write(&mut self, changes: Vec<Change<'_>>) -> Result<(), DatabaseError>;
}

/// Opens or creates the database in `directory`.
pub(super) fn open(directory: &Path) -> Result<Box<dyn Database>, DatabaseError> {
    #[cfg(feature = "simulation")]
    if warren_env::simulation::is_active() {
        return Ok(Box::new(simulated::File::open(directory)?));
    }
    let mut options = Options::default().get_options_from_string("allow_fallocate=false")?;
    options.create_if_missing(true);
    // The default would silently drop everything after a corrupt record.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_write_buffer_size(WRITE_BUFFER);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    Ok(Box::new(DB::open(&options, directory)?))
}

impl Database for DB {
    fn read(&self) -> Result<Vec<Pair>, DatabaseError> {
        let pairs = self.iterator(IteratorMode::Start).map(|pair| pair.map(|(key, value)| (key.into(), value.into())));
        Ok(pairs.collect::<Result<_, _>>()?)
    }

    fn write(&mut self, changes: Vec<Change<'_>>) -> Result<(), DatabaseError> {
        let mut batch = WriteBatch::default();
        for (key, value) in changes {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(true);
        Ok(SYNCS.time(|| WRITES.transfer(batch.size_in_bytes(), || self.write_opt(batch, &options)))?)
    }
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::collections::BTreeMap;
    use std::io;
    use std::path::{Path, PathBuf};

    use prost::Message;
    use warren_files as fs;

    use super::{Change, Database, DatabaseError, Pair};

    #[derive(Message)]
    struct Content {
        #[prost(bytes = "vec", repeated, tag = "1")]
        keys: Vec<Vec<u8>>,
        #[prost(bytes = "vec", repeated, tag = "2")]
        values: Vec<Vec<u8>>,
    }

    /// A file that each write replaces.
    pub struct File(PathBuf);

    impl From<io::Error> for DatabaseError {
        fn from(error: io::Error) -> Self {
            DatabaseError { is_corruption: false, reason: error.to_string() }
        }
    }

    impl File {
        pub fn open(directory: &Path) -> io::Result<Self> {
            fs::create_dir_all(directory)?;
            directory.parent().map_or(Ok(()), fs::sync_dir)?;
            Ok(File(directory.join("rows")))
        }
    }

    impl Database for File {
        fn read(&self) -> Result<Vec<Pair>, DatabaseError> {
            let bytes = if fs::exists(&self.0) { fs::read(&self.0)? } else { Vec::new() };
            let content = Content::decode(&bytes[..]).map_err(io::Error::other)?;
            Ok(content.keys.into_iter().zip(content.values).collect())
        }

        fn write(&mut self, changes: Vec<Change<'_>>) -> Result<(), DatabaseError> {
            let mut pairs = BTreeMap::from_iter(self.read()?);
            for (key, value) in changes {
                match value {
                    Some(value) => pairs.insert(key, value.to_vec()),
                    None => pairs.remove(&key),
                };
            }
            let (keys, values) = pairs.into_iter().unzip();
            Ok(fs::replace(&self.0, &Content { keys, values }.encode_to_vec())?)
        }
    }
}
