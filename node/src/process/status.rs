//! The state of processes on this machine: whether they have ended, and how they are related.

use procfs::process::{Process, Stat, all_processes};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, test_kill_process};

fn read_stat(pid: Pid) -> Option<Stat> {
    Process::new(pid.as_raw_nonzero().get()).ok()?.stat().ok()
}

/// A process shows as a zombie once its first thread has ended, but holds its locks and ports until the last has. The
/// count of threads includes that first one.
fn all_threads_have_ended(stat: &Stat) -> bool {
    stat.state == 'Z' && stat.num_threads <= 1
}

/// When a process started, in clock ticks since boot. It tells the process from another one with its id, as in another
/// container or on another machine.
pub fn start_time(pid: Pid) -> Option<u64> {
    read_stat(pid).map(|stat| stat.starttime)
}

/// Whether all threads of a process have ended, even if nobody has collected its exit status, as in a container
/// without an init process.
pub fn has_ended(pid: Pid) -> bool {
    // Another user's process refuses the signal with `EPERM`, and is alive.
    read_stat(pid).map_or_else(|| test_kill_process(pid) == Err(Errno::SRCH), |stat| all_threads_have_ended(&stat))
}

/// Whether Ctrl-C on a terminal reaches this process's group.
pub fn is_in_foreground() -> bool {
    read_stat(getpid()).is_some_and(|stat| stat.pgrp == stat.tpgid)
}

/// Whether this process leads its session.
///
/// In a container, the leader of a session or a group may be outside the PID namespace. Its id is then 0, which
/// rustix's `getsid` and `getpgid` cannot return.
pub fn leads_session() -> bool {
    read_stat(getpid()).is_some_and(|stat| stat.session == stat.pid)
}

/// Whether a process is in this process's group, whose id [may be 0](leads_session).
pub fn shares_group(pid: Pid) -> bool {
    read_stat(pid).zip(read_stat(getpid())).is_some_and(|(other, own)| other.pgrp == own.pgrp)
}

/// Whether this process has a controlling terminal. It loses that when the terminal closes.
pub fn has_terminal() -> bool {
    read_stat(getpid()).is_some_and(|stat| stat.tty_nr != 0)
}

/// Whether this process ignores a signal, as one that `nohup` has started ignores SIGHUP.
pub fn ignores(signal: Signal) -> bool {
    let status = Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign & (1_u64 << (signal.as_raw() - 1)) != 0)
}

fn all() -> impl Iterator<Item = Process> {
    all_processes().into_iter().flatten().flatten()
}

/// The processes that were started with a variable whose `NAME=value` begins with `prefix`.
pub fn with_variable(prefix: &str) -> impl Iterator<Item = Pid> {
    let has_variable = move |process: &Process| {
        process.environ().unwrap_or_default().iter().any(|(name, value)| {
            [name.as_encoded_bytes(), value.as_encoded_bytes()].join(&b'=').starts_with(prefix.as_bytes())
        })
    };
    all().filter(has_variable).filter_map(|process| Pid::from_raw(process.pid))
}

/// The process `root`, the members of the process group that it leads, and all their descendants. Processes that have
/// ended are left out.
pub fn family(root: Pid) -> Vec<Pid> {
    let mut others: Vec<(Pid, Stat)> =
        all().filter_map(|process| Some((Pid::from_raw(process.pid)?, process.stat().ok()?))).collect();
    others.retain(|(_, stat)| !all_threads_have_ended(stat));

    let mut family: Vec<Pid> = Vec::new();
    loop {
        let is_member = |(pid, stat): &mut (Pid, Stat)| {
            *pid == root
                || stat.pgrp == root.as_raw_nonzero().get()
                || family.iter().any(|member| member.as_raw_nonzero().get() == stat.ppid)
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
        let ended = [('S', 1), ('Z', 2), ('Z', 1)].map(|(state, threads)| {
            let mut stat = read_stat(getpid()).unwrap();
            stat.state = state;
            stat.num_threads = threads;
            all_threads_have_ended(&stat)
        });
        assert_eq!(ended, [false, false, true]);
    }
}
