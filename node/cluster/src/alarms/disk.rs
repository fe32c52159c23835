//! How much disk is free, and when to look again.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The longest time between two looks.
pub(super) const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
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

/// When to look again: in half of the time in which the limit could be reached.
pub(super) fn pause(free: u64, limit: u64) -> Duration {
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
