//! `$DATA/clock.json`: a reading of all clocks, from which the next process works out cluster time.

use std::io;
use std::path::Path;

use procfs::FromRead as _;
use serde::{Deserialize, Serialize};
use warren_files::{self as fs, File};

use super::setback::Setback;

pub(super) const FILE: &str = "clock.json";
/// The file is padded to this size and overwritten in place. That is within one sector, so a power loss leaves the old
/// reading or the new one even without a sync.
const FILE_BYTES: usize = 256;
/// The uptime is coarse, so the wall clock is preferred while the two agree within this.
const UPTIME_TOLERANCE_MS: u64 = 1_000;

/// The clocks at one moment, in ms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reading {
    pub cluster_ms: u64,
    wall_ms: u64,
    uptime: Option<Uptime>,
    /// The wall time from which an outage is measured, if that is not `wall_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from_ms: Option<u64>,
    /// The wall time without any [`Setback`], if that is not `wall_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    highest_ms: Option<u64>,
    /// Whether the wall clock is behind by an unknown time, so that it can measure no outage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    behind: bool,
}

/// What a node knows of the wall time. Each number is a wall time minus cluster time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Skews {
    /// The node's own clock.
    pub own_ms: i64,
    /// The latest time that may be the right one. An outage is measured from it.
    pub reference_ms: i64,
    pub setback: Setback,
}

/// What a new process makes of the stored reading.
pub(super) struct Resumed {
    /// Cluster time, if this node's wall clock is right now.
    pub cluster_ms: u64,
    /// The same, but earlier if the clock was ahead of the peers', as it may still be.
    pub earliest_ms: u64,
    pub setback: Setback,
}

/// The time since the machine booted, which nobody can set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Uptime {
    boot_id: String,
    ms: u64,
}

impl Uptime {
    fn now() -> Option<Self> {
        // Read through the file layer, so that a simulated host does not see the real machine's uptime.
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned();
        let seconds = procfs::Uptime::from_read(fs::read("/proc/uptime").ok()?.as_slice()).ok()?.uptime;
        Some(Uptime { boot_id, ms: (seconds * 1000.0) as u64 })
    }

    fn since(&self, earlier: &Uptime) -> Option<u64> {
        self.ms.checked_sub(earlier.ms).filter(|_| self.boot_id == earlier.boot_id)
    }
}

impl Reading {
    pub fn now(skews: Skews) -> Self {
        let cluster_ms = super::now_ms();
        let unless_own = |skew_ms| (skew_ms != skews.own_ms).then(|| cluster_ms.saturating_add_signed(skew_ms));
        Reading {
            cluster_ms,
            wall_ms: cluster_ms.saturating_add_signed(skews.own_ms),
            uptime: Uptime::now(),
            from_ms: unless_own(skews.reference_ms),
            highest_ms: unless_own(skews.setback.highest_ms()),
            behind: skews.setback.is_unbounded(),
        }
    }

    /// Measures the time up to a `later` reading by another process. After a reboot only the wall clock tells how long
    /// the node was down; if that has gone back, no time has passed.
    pub fn resume(&self, later: &Reading) -> Resumed {
        let highest_ms = self.highest_ms.unwrap_or(self.wall_ms);
        let after = |passed_ms, least_ms, is_behind| Resumed {
            cluster_ms: self.cluster_ms.saturating_add(passed_ms),
            earliest_ms: self.cluster_ms.saturating_add(least_ms),
            setback: Setback::new((highest_ms as i64).saturating_sub(self.cluster_ms as i64), is_behind),
        };

        let by_wall = later.wall_ms.saturating_sub(self.wall_ms);
        let by_uptime = self.uptime.as_ref().zip(later.uptime.as_ref()).and_then(|(then, now)| now.since(then));
        if let Some(by_uptime) = by_uptime {
            let passed_ms = if by_uptime.abs_diff(by_wall) > UPTIME_TOLERANCE_MS { by_uptime } else { by_wall };
            return after(passed_ms, passed_ms, self.behind);
        }

        // A clock that has hidden an outage would add it to this one, and so expire what was published in between.
        match later.wall_ms.checked_sub(self.from_ms.unwrap_or(self.wall_ms)).filter(|_| !self.behind) {
            Some(passed_ms) => after(passed_ms, passed_ms.min(by_wall), false),
            None => after(0, 0, true),
        }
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
        let uptime = Some(Uptime { boot_id: boot_id.into(), ms: uptime_ms });
        Reading { cluster_ms: 8 * HOUR, wall_ms, uptime, from_ms: None, highest_ms: None, behind: false }
    }

    #[test]
    fn a_restart_counts_the_downtime_and_no_step_of_the_wall_clock() {
        let stopped = reading(10 * HOUR, "a", 1_000);
        assert_eq!(stopped.resume(&reading(10 * HOUR + 5_003, "a", 6_000)).cluster_ms, 8 * HOUR + 5_003);
        assert_eq!(stopped.resume(&reading(12 * HOUR, "a", 6_000)).cluster_ms, 8 * HOUR + 5_000);
        assert_eq!(stopped.resume(&reading(HOUR, "a", 6_000)).cluster_ms, 8 * HOUR + 5_000);
    }

    #[test]
    fn after_a_reboot_the_wall_clock_tells_the_downtime_and_time_never_goes_back() {
        let stopped = reading(10 * HOUR, "a", 1_000);
        assert_eq!(stopped.resume(&reading(11 * HOUR, "b", 6_000)).cluster_ms, 9 * HOUR);
        assert_eq!(stopped.resume(&reading(0, "b", 6_000)).cluster_ms, 8 * HOUR);
        assert_eq!(stopped.resume(&Reading { uptime: None, ..reading(11 * HOUR, "a", 0) }).cluster_ms, 9 * HOUR);
    }

    #[test]
    fn no_outage_is_measured_from_a_wall_time_that_was_behind() {
        let corrected = reading(11 * HOUR, "b", 0);
        let set_back = Reading { from_ms: Some(10 * HOUR), ..reading(HOUR, "a", 0) };
        assert_eq!(set_back.resume(&corrected).cluster_ms, 9 * HOUR);

        assert!(reading(10 * HOUR, "z", 0).resume(&set_back).setback.is_unbounded());
        let booted_behind = Reading { behind: true, ..set_back };
        assert_eq!(booted_behind.resume(&corrected).cluster_ms, 8 * HOUR);
        assert_eq!(booted_behind.resume(&reading(11 * HOUR, "a", HOUR)).cluster_ms, 9 * HOUR);
    }

    #[test]
    fn a_clock_that_was_ahead_of_its_peers_may_still_be() {
        let ahead = Reading { from_ms: Some(10 * HOUR), ..reading(20 * HOUR, "a", 0) };
        assert_eq!(ahead.resume(&reading(11 * HOUR, "b", 0)).cluster_ms, 9 * HOUR);
        assert_eq!(ahead.resume(&reading(21 * HOUR, "b", 0)).earliest_ms, 9 * HOUR);
    }

    #[test]
    fn a_reading_replaces_whatever_the_file_held() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(Reading::load(data.path()).unwrap(), None);
        fs::write(data.path().join(FILE), "x".repeat(1_000)).unwrap();
        assert!(Reading::load(data.path()).is_err());
        let now = Reading::now(Skews { own_ms: -9, reference_ms: 7, setback: Setback::new(5, true) });
        now.store(data.path(), false).unwrap();
        assert_eq!(fs::read(data.path().join(FILE)).unwrap().len(), FILE_BYTES);
        assert_eq!(Reading::load(data.path()).unwrap(), Some(now));
    }
}
