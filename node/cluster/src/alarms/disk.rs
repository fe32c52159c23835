//! Measures free disk space, and chooses the time until the next check.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use warren_raft::log_store::DiskDemand;

use super::reserve::Reserve;

/// The interval between checks while there is plenty of space.
pub(super) const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval just above the limit.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The longest interval while the node keeps a disk reserve, whose size has to keep up with a burst of publishes.
const RESERVE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The same while the stores' demand stands still, as on an idle node.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval during an alarm. Queues go on passing messages then, by the [room](super::room) that was last measured.
const ALARM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The fastest rate at which a disk is assumed to fill.
const MAX_BYTES_PER_MS: u64 = 250_000;

/// The free bytes of the fullest file system that holds one of the directories.
pub fn free(directories: &[PathBuf]) -> io::Result<u64> {
    directories.iter().try_fold(u64::MAX, |least, directory| Ok(least.min(warren_files::free_space(directory)?)))
}

/// The size of the smallest file system that holds one of the directories.
pub fn size(directories: &[PathBuf]) -> io::Result<u64> {
    directories.iter().try_fold(u64::MAX, |least, directory| Ok(least.min(warren_files::total_space(directory)?)))
}

/// Returns what all of a node's stores hold and have yet to write. May block.
pub type Demand = Box<dyn Fn() -> DiskDemand + Send>;

/// The disks of a node.
pub(super) struct Disks {
    directories: Vec<PathBuf>,
    demand: Demand,
    last_demand: Option<DiskDemand>,
    reserve: Reserve,
}

/// The result of one check.
pub(super) struct Reading {
    pub size: u64,
    pub free: u64,
    /// The bytes that stay free once the node has flushed its pending writes and filled its reserve.
    pub spare: u64,
    has_reserve: bool,
    is_idle: bool,
}

impl Disks {
    pub fn new(mut directories: Vec<PathBuf>, demand: Demand) -> Self {
        directories.sort();
        directories.dedup();
        Disks { reserve: Reserve::new(directories.clone()), directories, demand, last_demand: None }
    }

    /// Adjusts the reserve, and measures what is left. Blocks.
    pub fn check(&mut self) -> io::Result<Reading> {
        // Read the pending writes before the free space, so that bytes flushed in between count twice rather than not
        // at all.
        let demand = (self.demand)();
        let lacking = self.reserve.adjust(demand);
        let free = free(&self.directories)?;
        let spare = free.saturating_sub(demand.unwritten + lacking);
        let is_idle = self.last_demand.replace(demand) == Some(demand);
        Ok(Reading { size: size(&self.directories)?, free, spare, has_reserve: self.reserve.is_kept(), is_idle })
    }
}

impl Reading {
    /// The time until the next check.
    pub fn pause(&self, limit: u64) -> Duration {
        let for_reserve =
            if self.is_idle && self.spare >= limit { IDLE_CHECK_INTERVAL } else { RESERVE_CHECK_INTERVAL };
        pause(self.spare, limit).min(if self.has_reserve { for_reserve } else { MAX_CHECK_INTERVAL })
    }
}

/// The time until the next check: half the time in which the disk could fill up to the limit, within bounds.
fn pause(free: u64, limit: u64) -> Duration {
    match free.checked_sub(limit) {
        Some(margin) => {
            Duration::from_millis(margin / MAX_BYTES_PER_MS / 2).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
        }
        None => ALARM_CHECK_INTERVAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_become_frequent_as_the_limit_comes_near() {
        const GB: u64 = 1_000_000_000;
        assert_eq!(pause(100 * GB, GB), MAX_CHECK_INTERVAL);
        assert_eq!(pause(3 * GB, GB), Duration::from_secs(4));
        assert_eq!(pause(GB + 1, GB), MIN_CHECK_INTERVAL);
        assert_eq!(pause(GB - 1, GB), ALARM_CHECK_INTERVAL);
        assert_eq!(pause(0, GB), ALARM_CHECK_INTERVAL);
    }
}
