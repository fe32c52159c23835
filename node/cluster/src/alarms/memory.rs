//! The memory available to this process: the machine's, or the limit of its control groups.

#![allow(clippy::disallowed_methods, reason = "the limits are those of the real process")]

use std::fs;
use std::path::Path;
use std::time::Duration;

/// Where control groups are mounted, of either version.
const GROUPS: &str = "/sys/fs/cgroup";

/// Bytes by which publishers can make the process grow in a millisecond.
const GROWTH_PER_MS: u64 = 1 << 20;
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// The interval during an alarm. It is also the shortest alarm, so that clients and the log do not see it flap.
const ALARM_PAUSE: Duration = Duration::from_millis(500);

/// The time until the next check, short enough that publishers are unlikely to push memory past the watermark before
/// it.
pub(super) fn pause(used: u64, limit: u64) -> Duration {
    limit.checked_sub(used).map_or(ALARM_PAUSE, |room| Duration::from_millis(room / GROWTH_PER_MS).max(MIN_PAUSE))
}

/// The resident size above which freed memory is returned to the system early. Freed memory could otherwise raise the
/// alarm or, under a high watermark, fill the machine.
pub(super) fn trim_target(watermark: u64, available: u64) -> u64 {
    (watermark / 4 * 3).min(available / 2)
}

/// The bytes of memory that this process may use. `total` overrides the machine's memory size.
pub(super) fn available(total: Option<u64>) -> u64 {
    let total = total.unwrap_or_else(machine);
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    group_limit(Path::new(GROUPS), &own).map_or(total, |limit| limit.min(total))
}

/// Warns if the kernel would throttle this process before its memory reaches the `watermark`.
pub(super) fn warn_if_throttled_below(watermark: u64) {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    if let Some(memory_high) = throttle_below(Path::new(GROUPS), &own, watermark) {
        tracing::warn!(
            memory_high,
            watermark,
            "the cgroup's memory.high is below the memory high watermark, so the kernel slows this node before its \
             alarm blocks publishers; set total_memory_available_override_value to memory.high, or lower the watermark"
        );
    }
}

/// The lowest `memory.high` around a process, if it is below the `watermark`. Only version 2 of control groups has one.
fn throttle_below(mounted: &Path, own: &str, watermark: u64) -> Option<u64> {
    let path = own.lines().find_map(|line| line.strip_prefix("0::"))?;
    lowest(mounted, path, "memory.high").filter(|high| *high < watermark)
}

fn machine() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram.saturating_mul(info.mem_unit.into())
}

/// The lowest limit of a process's control groups and their ancestors. `own` is its `/proc/self/cgroup`, which has a
/// line `number:controllers:path` for each hierarchy.
fn group_limit(mounted: &Path, own: &str) -> Option<u64> {
    let limits = own.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':');
        let _number = parts.next()?;
        let controllers = parts.next()?;
        let path = parts.next()?;

        let (root, file) = match controllers {
            "" => (mounted.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (mounted.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };

        lowest(&root, path, file)
    });
    limits.min()
}

/// The lowest number in the `file` of the group at `path` and of its ancestors.
fn lowest(root: &Path, path: &str, file: &str) -> Option<u64> {
    // A container may see the host's path while only the root group is mounted, so missing files are skipped.
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    // A group without a limit says `max`, which fails to parse and is skipped too.
    groups.filter_map(|group| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn checks_are_more_frequent_near_the_watermark() {
        let pauses = [0, 999, 1001].map(|mib| pause(mib << 20, 1000 << 20));
        assert_eq!(pauses, [Duration::from_secs(1), MIN_PAUSE, ALARM_PAUSE]);
    }

    #[test]
    fn the_least_limit_of_the_groups_around_a_process_counts() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        assert_eq!(group_limit(root, "0::/a/b\n"), None);
        write(root, "a/memory.max", "2000\n");
        write(root, "a/b/memory.max", "max\n");
        assert_eq!(group_limit(root, "0::/a/b\n"), Some(2000));
        write(root, "a/b/memory.max", "1000\n");
        assert_eq!(group_limit(root, "0::/a/b\n"), Some(1000));
        assert_eq!(group_limit(root, "0::/\n"), None);
    }

    #[test]
    fn the_first_version_of_control_groups_has_its_own_directory_and_file() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let own = "12:cpu,cpuacct:/docker/x\n5:memory:/docker/x\n1:name=systemd:/docker/x\n0::/docker/x\n";
        // As in a container, whose own group is the root there.
        write(root, "memory/memory.limit_in_bytes", "3000\n");
        assert_eq!(group_limit(root, own), Some(3000));
        write(root, "memory/docker/x/memory.limit_in_bytes", "2500\n");
        assert_eq!(group_limit(root, own), Some(2500));
    }

    #[test]
    fn the_machines_memory_can_be_replaced() {
        let all = available(None);
        assert!(all > 0);
        assert_eq!(available(Some(1000)), 1000);
    }

    #[test]
    fn memory_high_is_reported_below_the_watermark_and_is_no_limit() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        write(root, "a/memory.high", "1000\n");
        write(root, "a/b/memory.high", "max\n");
        assert_eq!([1000, 1001].map(|watermark| throttle_below(root, "0::/a/b\n", watermark)), [None, Some(1000)]);
        assert_eq!(group_limit(root, "0::/a/b\n"), None);
    }
}
