//! `$DATA/clock.json`: a reading of all clocks, from which the next process works out cluster time.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use warren_files::{self as fs, File};

const FILE: &str = "clock.json";
/// The file is padded to this size and overwritten in place. That is within one sector, so a power loss leaves the old
/// reading or the new one even without a sync.
const FILE_BYTES: usize = 256;
/// The uptime is coarse, so the wall clock is preferred while the two agree within this.
const UPTIME_TOLERANCE_MS: u64 = 1_000;

/// Deletes the stored reading, whose time means nothing in another cluster.
pub fn forget(data: &Path) -> io::Result<()> {
    match fs::remove_file(data.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// The clocks at one moment, in ms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reading {
    pub cluster_ms: u64,
    wall_ms: u64,
    uptime: Option<Uptime>,
}

/// The time since the machine booted, which nobody can set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Uptime {
    boot_id: String,
    ms: u64,
}

impl Uptime {
    fn now() -> Option<Self> {
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned();
        let seconds: f64 = fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?;
        Some(Uptime { boot_id, ms: (seconds * 1000.0) as u64 })
    }

    fn since(&self, earlier: &Uptime) -> Option<u64> {
        self.ms.checked_sub(earlier.ms).filter(|_| self.boot_id == earlier.boot_id)
    }
}

impl Reading {
    pub fn now() -> Self {
        let cluster_ms = super::now_ms();
        Reading { cluster_ms, wall_ms: super::to_wall(cluster_ms), uptime: Uptime::now() }
    }

    /// Cluster time at a `later` reading by another process. After a reboot only the wall clock tells how long the node
    /// was down; if that has gone back, no time has passed.
    pub fn continued(&self, later: &Reading) -> u64 {
        let by_wall = later.wall_ms.saturating_sub(self.wall_ms);
        let by_uptime = self.uptime.as_ref().zip(later.uptime.as_ref()).and_then(|(then, now)| now.since(then));
        let passed = by_uptime.filter(|ms| ms.abs_diff(by_wall) > UPTIME_TOLERANCE_MS).unwrap_or(by_wall);
        self.cluster_ms.saturating_add(passed)
    }

    /// The stored reading, if there is one.
    pub fn load(data: &Path) -> io::Result<Option<Self>> {
        match fs::read(data.join(FILE)) {
            // The file is all zeroes if the power failed before its first write reached the disk.
            Ok(bytes) if bytes.iter().all(|byte| *byte == 0) => Ok(None),
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn store(&self, data: &Path, sync: bool) -> io::Result<()> {
        let padded = format!("{:width$}\n", serde_json::to_string(self)?, width = FILE_BYTES - 1);
        let file = File::options().write(true).create(true).truncate(false).open(data.join(FILE))?;
        file.write_all_at(padded.as_bytes(), 0)?;
        file.set_len(padded.len() as u64)?;
        if sync { file.sync_all().and_then(|()| fs::sync_dir(data)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn reading(wall_ms: u64, boot_id: &str, uptime_ms: u64) -> Reading {
        Reading { cluster_ms: 8 * HOUR, wall_ms, uptime: Some(Uptime { boot_id: boot_id.into(), ms: uptime_ms }) }
    }

    #[test]
    fn a_restart_counts_the_downtime_and_no_step_of_the_wall_clock() {
        let stopped = reading(10 * HOUR, "a", 1_000);
        assert_eq!(stopped.continued(&reading(10 * HOUR + 5_003, "a", 6_000)), 8 * HOUR + 5_003);
        assert_eq!(stopped.continued(&reading(12 * HOUR, "a", 6_000)), 8 * HOUR + 5_000);
        assert_eq!(stopped.continued(&reading(HOUR, "a", 6_000)), 8 * HOUR + 5_000);
    }

    #[test]
    fn after_a_reboot_the_wall_clock_tells_the_downtime_and_time_never_goes_back() {
        let stopped = reading(10 * HOUR, "a", 1_000);
        assert_eq!(stopped.continued(&reading(11 * HOUR, "b", 6_000)), 9 * HOUR);
        assert_eq!(stopped.continued(&reading(0, "b", 6_000)), 8 * HOUR);
        assert_eq!(stopped.continued(&Reading { uptime: None, ..reading(11 * HOUR, "a", 0) }), 9 * HOUR);
    }

    #[test]
    fn a_reading_replaces_whatever_the_file_held() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(Reading::load(data.path()).unwrap(), None);
        fs::write(data.path().join(FILE), "x".repeat(1_000)).unwrap();
        assert!(Reading::load(data.path()).is_err());
        let now = Reading::now();
        now.store(data.path(), false).unwrap();
        assert_eq!(Reading::load(data.path()).unwrap(), Some(now));
    }
}
