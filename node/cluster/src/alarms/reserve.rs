//! Disk space that a node keeps for its next start.
//!
//! A node needs free space to recover from a full disk: its start flushes the write-ahead logs, and consuming frees
//! space only after settlements and a snapshot have been written. So each data directory has a file, the *reserve*,
//! that occupies enough space for both. A running node never releases the reserve for lack of space, since whatever
//! fills the disk would take that space too.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use warren_env::time::Instant;
use warren_files as fs;
use warren_raft::log_store::DiskDemand;

const FILE: &str = "disk.reserve";
/// The smallest reserve: enough for the small files that a start writes, and one short segment.
const MIN_BYTES: u64 = 4 << 20;
/// The most that is kept for the settlements and snapshots of a backlog.
const MAX_DRAIN_BYTES: u64 = 64 << 20;
/// The bytes that bulk writes, which can wait, must leave free. See [`has_room_for_bulk`].
const BULK_MARGIN: u64 = 32 << 20;
/// Sizes are multiples of this.
const STEP: u64 = 1 << 20;
/// The reserve shrinks only after its peak is this old, so that it does not follow the fall in demand at each flush.
const SHRINK_INTERVAL: Duration = Duration::from_secs(5);

/// Deletes the reserve in `directory` if the disk's free space is smaller than the reserve, and returns whether it did.
/// Call it before a starting node's first write.
pub fn release_if_needed(directory: &Path) -> bool {
    fs::free_space(directory).is_ok_and(|free| free < held(directory)) && fs::remove_file(directory.join(FILE)).is_ok()
}

/// Whether a data directory has room for bulk writes, which can wait but which no alarm stops. `limit` is the disk
/// alarm's limit, and the reserve's size serves as an estimate of the node's pending writes. Blocks.
pub fn has_room_for_bulk(directory: &Path, limit: u64) -> bool {
    !fs::free_space(directory).is_ok_and(|free| free.saturating_sub(limit) < held(directory) + BULK_MARGIN)
}

fn held(directory: &Path) -> u64 {
    fs::metadata(directory.join(FILE)).map_or(0, |file| file.len)
}

/// The new size for a reserve file that now has `held` bytes. The file grows only as far as `wanted` bytes stay free,
/// so a node that has just released its reserve keeps that space to work in.
fn affordable(wanted: u64, held: u64, free: u64) -> u64 {
    let spare = held.saturating_add(free).saturating_sub(wanted) / STEP * STEP;
    wanted.min(held.max(spare))
}

/// Sizes the reserve file in each data directory, which holds the disk space needed to recover from a full disk.
pub(super) struct Reserve {
    /// The directories whose file systems can allocate space.
    directories: Vec<PathBuf>,
    last_unwritten: u64,
    /// The most reserve bytes needed in the current interval. `previous_peak` covers the interval before it.
    peak: u64,
    previous_peak: u64,
    interval_start: Instant,
}

impl Reserve {
    pub fn new(directories: Vec<PathBuf>) -> Self {
        Reserve { directories, last_unwritten: u64::MAX, peak: 0, previous_peak: 0, interval_start: Instant::now() }
    }

    /// Whether any directory's file system supports a reserve.
    pub fn is_kept(&self) -> bool {
        !self.directories.is_empty()
    }

    /// Resizes the files, and returns the most bytes that one of them still lacks. Blocks.
    pub fn adjust(&mut self, demand: DiskDemand) -> u64 {
        let wanted = self.wanted(demand, Instant::now());
        let mut lacking = 0;
        self.directories.retain(|directory| {
            if resize(directory, wanted).is_err_and(|error| error.kind() == io::ErrorKind::Unsupported) {
                tracing::info!(directory = %directory.display(), "no disk reserve: the file system lacks fallocate");
                return false;
            }
            // After any other error the next check tries again, and until then the alarm counts what is missing.
            lacking = lacking.max(wanted.saturating_sub(held(directory)));
            true
        });
        lacking
    }

    fn wanted(&mut self, demand: DiskDemand, now: Instant) -> u64 {
        // Allow for the pending writes to grow as much until the next check as they have since the last one.
        let growth = demand.unwritten.saturating_sub(self.last_unwritten);
        self.last_unwritten = demand.unwritten;
        let needed = MIN_BYTES + demand.unwritten + growth + (demand.stored / 4).min(MAX_DRAIN_BYTES);

        if now.saturating_duration_since(self.interval_start) >= SHRINK_INTERVAL {
            self.interval_start = now;
            self.previous_peak = std::mem::take(&mut self.peak);
        }
        self.peak = self.peak.max(needed);
        self.peak.max(self.previous_peak).next_multiple_of(STEP)
    }
}

fn resize(directory: &Path, wanted: u64) -> io::Result<()> {
    let held = held(directory);
    let size = affordable(wanted, held, fs::free_space(directory)?);
    if size == held { Ok(()) } else { fs::allocate(directory.join(FILE), size) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_grows_ahead_of_the_demand_and_shrinks_late() {
        let mut reserve = Reserve::new(Vec::new());
        let start = Instant::now();
        let sizes = [(0, 0, 0), (1, 10, 0), (2, 0, 8), (6, 0, 8), (12, 0, 8), (13, 0, 9000)].map(
            |(seconds, unwritten, stored)| {
                let demand = DiskDemand { unwritten: unwritten << 20, stored: stored << 20 };
                reserve.wanted(demand, start + Duration::from_secs(seconds)) >> 20
            },
        );
        assert_eq!(sizes, [4, 24, 24, 24, 6, 68]);
    }

    #[test]
    fn a_full_disk_neither_takes_the_reserve_nor_gets_a_new_one() {
        let size = |held: u64, free: u64| affordable(20 << 20, held << 20, free << 20) >> 20;
        assert_eq!([size(20, 0), size(30, 0), size(0, 20), size(0, 25), size(0, 500)], [20, 20, 0, 5, 20]);
    }
}
