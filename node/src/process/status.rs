//! The state of processes on this machine: whether they have ended, and how they are related.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, test_kill_process};

/// The fields of `/proc/PID/stat` that are needed (see `proc_pid_stat(5)`).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    /// Its first thread has ended.
    zombie: bool,
    parent: i32,
    group: i32,
    /// The process group that reads from its terminal, or -1.
    foreground_group: i32,
    /// Counts a first thread that has ended.
    threads: u32,
    start_time: u64,
}

impl Stat {
    fn read(pid: Pid) -> Option<Stat> {
        Stat::parse(&std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?)
    }

    fn parse(text: &str) -> Option<Stat> {
        // Skip the first two fields, the id and the name. The name may contain spaces and parentheses.
        let fields: Vec<&str> = text.rsplit_once(") ")?.1.split(' ').collect();
        let field = |number: usize| fields.get(number - 3).copied();
        Some(Stat {
            zombie: field(3)? == "Z",
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            foreground_group: field(8)?.parse().ok()?,
            threads: field(20)?.parse().ok()?,
            start_time: field(22)?.parse().ok()?,
        })
    }

    /// A process shows as a zombie once its first thread has ended, but holds its locks and ports until the last has.
    fn has_ended(&self) -> bool {
        self.zombie && self.threads <= 1
    }
}

/// When a process started, in clock ticks since boot. It tells the process from another one with its id, as in another
/// container or on another machine.
pub fn start_time(pid: Pid) -> Option<u64> {
    Stat::read(pid).map(|stat| stat.start_time)
}

/// Whether all threads of a process have ended, even if nobody has collected its exit status, as in a container
/// without an init process.
pub fn has_ended(pid: Pid) -> bool {
    // Another user's process refuses the signal with `EPERM`, and is alive.
    Stat::read(pid).map_or_else(|| test_kill_process(pid) == Err(Errno::SRCH), |stat| stat.has_ended())
}

/// Whether Ctrl-C on a terminal reaches this process's group.
pub fn is_in_foreground() -> bool {
    Stat::read(getpid()).is_some_and(|stat| stat.group == stat.foreground_group)
}

/// Whether this process ignores a signal, as one that `nohup` has started ignores SIGHUP.
pub fn ignores(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1_u64 << (signal.as_raw() - 1)) != 0)
}

fn all() -> impl Iterator<Item = Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

/// The processes that were started with a variable whose `NAME=value` begins with `prefix`.
pub fn with_variable(prefix: &str) -> impl Iterator<Item = Pid> {
    all().filter(move |pid| {
        let environment = std::fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero())).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable.starts_with(prefix.as_bytes()))
    })
}

/// The process `root`, the members of the process group that it leads, and all their descendants. Processes that have
/// ended are left out.
pub fn family(root: Pid) -> Vec<Pid> {
    let mut others: Vec<(Pid, Stat)> = all().filter_map(|pid| Some((pid, Stat::read(pid)?))).collect();
    others.retain(|(_, stat)| !stat.has_ended());

    let mut family: Vec<Pid> = Vec::new();
    loop {
        let is_member = |(pid, stat): &mut (Pid, Stat)| {
            *pid == root
                || stat.group == root.as_raw_nonzero().get()
                || family.iter().any(|member| member.as_raw_nonzero().get() == stat.parent)
        };
        let found: Vec<Pid> = others.extract_if(.., is_member).map(|(pid, _)| pid).collect();
        if found.is_empty() {
            return family;
        }
        family.extend(found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zombie_has_ended_only_with_its_last_thread() {
        let stat = |state: char, threads: u32| {
            Stat::parse(&format!("7 (a) Z (b) {state} 1 7 7 0 -1 4 0 0 0 0 3 1 0 0 20 0 {threads} 0 4711 0 0")).unwrap()
        };
        assert_eq!(
            stat('S', 9),
            Stat { zombie: false, parent: 1, group: 7, foreground_group: -1, threads: 9, start_time: 4711 }
        );
        assert_eq!([stat('S', 1), stat('Z', 2), stat('Z', 1)].map(|stat| stat.has_ended()), [false, false, true]);
    }
}
