//! Preallocates the write-ahead log with zeroes, its *room*.
//!
//! Syncing a file that has grown also writes its new length, through the file system's journal, which doubles the time
//! of a small write. Records that overwrite zeroes do not grow the file.
//!
//! The zeroes are written in append mode, so the kernel puts them behind whatever RocksDB has written and they cannot
//! overwrite a record. RocksDB truncates the rest when it closes the file, and [`wal_tail`](super::wal_tail) does so
//! after a crash.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::wal_tail;

/// The zeroes double the bytes written. That pays only for small writes, whose time is the disk's latency.
const MAX_TYPICAL_WRITE: usize = 16 << 10;
/// Zeroes are appended as soon as the next write would leave fewer than this.
const LOW_WATER: usize = 4 << 10;
/// As many are appended as there are bytes of records, within these bounds.
const MIN_ROOM: usize = 16 << 10;
const MAX_ROOM: usize = 256 << 10;
const PAGE: usize = 4 << 10;

/// An estimate of the room in the current write-ahead log file.
#[derive(Default)]
pub(super) struct WalRoom {
    file: Option<File>,
    /// Bytes of records, with their headers.
    written: usize,
    /// Bytes of zeroes behind them.
    left: usize,
    /// Size of a write, on average over the last few.
    typical: usize,
}

impl WalRoom {
    /// Counts a record with a payload of this size.
    pub fn wrote(&mut self, payload: usize) {
        // The headers of small records add up to more than the low-water mark.
        let bytes = wal_tail::HEADER + payload;
        self.written += bytes;
        self.left = self.left.saturating_sub(bytes);
        self.typical = (self.typical * 7 + bytes) / 8;
    }

    /// Notes that RocksDB has switched to a new file.
    pub fn moved(&mut self) {
        *self = WalRoom { typical: self.typical, ..WalRoom::default() };
    }

    /// Whether zeroes are to be appended.
    pub fn is_short(&self) -> bool {
        self.left < LOW_WATER + self.typical && self.typical <= MAX_TYPICAL_WRITE && self.written > 0
    }

    /// Appends zeroes to the newest log file of a database. The next sync covers them.
    pub fn make(&mut self, database: &Path) -> io::Result<()> {
        // Count the room before writing it, so that a failure is not retried with each write.
        self.left = self.written.clamp(MIN_ROOM, MAX_ROOM);

        // RocksDB may have begun another file by itself, and deleted this one.
        let deleted = |file: &File| file.metadata().is_ok_and(|known| known.nlink() == 0);
        if self.file.as_ref().is_none_or(deleted) {
            let newest = wal_tail::log_files(database)?.pop();
            self.file = newest.map(|file| OpenOptions::new().append(true).open(file)).transpose()?;
        }

        match &mut self.file {
            // Write page by page: the kernel may cache one large write as one large page, which each sync would write
            // as a whole.
            Some(file) => (0..self.left / PAGE).try_for_each(|_| file.write_all(&[0; PAGE])),
            None => Ok(()),
        }
    }
}
