//! How much disk is free, and when to look again.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use warren_raft::log_store::DiskDemand;

use super::reserve::Reserve;

/// The longest time between two looks.
pub(super) const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The longest while there is a reserve, which has to keep up with a burst of publishes.
const RESERVE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// While a node is short of disk: space that is freed is noticed so soon, however much it is.
const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that a disk may take in a millisecond.
const WRITTEN: u64 = 250_000;

/// Bytes that this process may still write in any of the directories: the least, where they are on several file
/// systems.
pub fn free(directories: &[PathBuf]) -> io::Result<u64> {
    let mut least = u64::MAX;
    for directory in directories {
        least = least.min(warren_files::free_space(directory)?);
    }
    Ok(least)
}

/// Tells the demand of all of a node's stores. May block.
pub type Demand = Box<dyn Fn() -> DiskDemand + Send>;

/// The disks of a node.
pub(super) struct Disks {
    directories: Vec<PathBuf>,
    demand: Demand,
    reserve: Reserve,
}

/// The result of one check.
pub(super) struct Reading {
    pub free: u64,
    /// What is left of that once the node has written all that it must, and has its whole reserve.
    pub spare: u64,
    has_reserve: bool,
}

impl Disks {
    pub fn new(mut directories: Vec<PathBuf>, demand: Demand) -> Self {
        directories.sort();
        directories.dedup();
        Disks { reserve: Reserve::new(directories.clone()), directories, demand }
    }

    /// Adjusts the reserve, and measures what is left. Blocks.
    pub fn check(&mut self) -> io::Result<Reading> {
        // The demand comes first, so that a flush in between counts twice rather than not at all.
        let demand = (self.demand)();
        let lacking = self.reserve.adjust(demand);
        let free = free(&self.directories)?;
        let spare = free.saturating_sub(demand.unwritten + lacking);
        Ok(Reading { free, spare, has_reserve: self.reserve.is_kept() })
    }
}

impl Reading {
    /// The time until the next check.
    pub fn pause(&self, limit: u64) -> Duration {
        pause(self.spare, limit).min(if self.has_reserve { RESERVE_CHECK_INTERVAL } else { MAX_CHECK_INTERVAL })
    }
}

/// When to look again: in half of the time in which the limit could be reached.
fn pause(free: u64, limit: u64) -> Duration {
    match free.checked_sub(limit) {
        Some(margin) => Duration::from_millis(margin / WRITTEN / 2).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL),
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
