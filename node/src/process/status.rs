//! Whether a process on this machine has ended.

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// The fields of `/proc/PID/stat` that are needed (see `proc_pid_stat(5)`).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    /// Its first thread has ended.
    zombie: bool,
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
        Some(Stat { zombie: field(3)? == "Z", threads: field(20)?.parse().ok()?, start_time: field(22)?.parse().ok()? })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zombie_has_ended_only_with_its_last_thread() {
        let stat = |state: char, threads: u32| {
            Stat::parse(&format!("7 (a) Z (b) {state} 1 7 7 0 -1 4 0 0 0 0 3 1 0 0 20 0 {threads} 0 4711 0 0")).unwrap()
        };
        assert_eq!(stat('S', 9), Stat { zombie: false, threads: 9, start_time: 4711 });
        assert_eq!([stat('S', 1), stat('Z', 2), stat('Z', 1)].map(|stat| stat.has_ended()), [false, false, true]);
    }
}
