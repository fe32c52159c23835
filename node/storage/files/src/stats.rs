//! Counts and times the file operations of a node's stores.
//!
//! The totals belong to the process, like the disk. An operation is one call of a store, which usually covers a batch
//! of messages, and counts whether or not the page cache served it.

use std::io::{self, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use warren_env::time::Instant;

/// Reads.
pub static READS: Operations = Operations::new();
/// Writes.
pub static WRITES: Operations = Operations::new();
/// Syncs of files and directories.
pub static SYNCS: Operations = Operations::new();
/// Seeks.
pub static SEEKS: Operations = Operations::new();
/// Segment files opened again for reading.
pub static REOPENS: Operations = Operations::new();
/// Reads of the checkpoints and acknowledgements of classic queues. They are among [`READS`] too.
pub static INDEX_READS: Operations = Operations::new();
/// Writes of those files. They are among [`WRITES`] too.
pub static INDEX_WRITES: Operations = Operations::new();

/// The totals of one kind of operation.
#[derive(Debug)]
pub struct Operations {
    count: AtomicU64,
    bytes: AtomicU64,
    nanos: AtomicU64,
}

impl Operations {
    const fn new() -> Self {
        Operations { count: AtomicU64::new(0), bytes: AtomicU64::new(0), nanos: AtomicU64::new(0) }
    }

    /// Runs and counts an operation. One that fails has taken time too.
    pub fn time<T>(&self, operation: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let outcome = operation();
        self.nanos.fetch_add(began.elapsed().as_nanos() as u64, Relaxed);
        self.count.fetch_add(1, Relaxed);
        outcome
    }

    /// Like [`Self::time`], for an operation that moves `bytes` if it succeeds.
    pub fn transfer<T, E>(&self, bytes: usize, operation: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.time(operation).inspect(|_| self.add_bytes(bytes))
    }

    /// Adds the bytes of a [timed](Self::time) operation whose size was not known before.
    pub fn add_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// The number of operations.
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// The bytes that they moved.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The time that they took.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Relaxed))
    }
}

/// A writer that adds to [`WRITES`]. Wrap the file itself, inside any buffer, so that real writes are counted.
#[derive(Debug)]
pub struct Counted<W>(pub W);

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        WRITES.time(|| self.0.write(bytes)).inspect(|written| WRITES.add_bytes(*written))
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        WRITES.time(|| self.0.write_vectored(parts)).inspect(|written| WRITES.add_bytes(*written))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_operation_counts_without_its_bytes() {
        let operations = Operations::new();
        for outcome in [Ok(()), Err(())] {
            assert_eq!(operations.transfer(10, || outcome), outcome);
        }
        assert_eq!((operations.count(), operations.bytes()), (2, 10));
    }
}
