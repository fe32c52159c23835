//! What a process costs, and whether it runs, from `/proc`.

use std::fs;
use std::time::{Duration, Instant};

/// Clock ticks of a second in `/proc`, the same on every Linux that Warren runs on.
const TICKS: f64 = 100.0;

/// Processor seconds that the process has used.
pub fn processor_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    let after_name = stat.rsplit_once(')').expect("a name in brackets").1;
    let fields: Vec<f64> =
        after_name.split_whitespace().skip(11).take(2).map(|field| field.parse().expect("a number")).collect();
    fields.iter().sum::<f64>() / TICKS
}

/// How often the running threads of the process have gone to sleep by themselves, and so were woken.
pub fn wakeups(pid: u32) -> u64 {
    let switches = |status: String| {
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs").flatten();
    threads.flat_map(|thread| fs::read_to_string(thread.path().join("status"))).filter_map(switches).sum()
}

/// Resident megabytes of the process.
pub fn resident_megabytes(pid: u32) -> f64 {
    status_megabytes(pid, "VmRSS:")
}

/// Resident memory without mapped files, such as the program's code.
pub fn anonymous_megabytes(pid: u32) -> f64 {
    status_megabytes(pid, "RssAnon:")
}

fn status_megabytes(pid: u32, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find(|line| line.starts_with(field));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1));
    kilobytes.and_then(|number| number.parse::<f64>().ok()).expect("a number") / 1000.0
}

/// Waits until a process that was sent `SIGSTOP` does nothing more: on a busy machine it goes on until one of its
/// threads has taken the signal. Threads that wait for a disk stop when it responds.
pub fn wait_stopped(pid: u32) {
    const LIMIT: Duration = Duration::from_secs(60);
    let deadline = Instant::now() + LIMIT;
    loop {
        let states = thread_states(pid, "");
        if states.contains(&'T') && states.iter().all(|state| matches!(state, 'T' | 'D')) {
            return;
        }
        assert!(Instant::now() < deadline, "process {pid} does not stop: its threads are {states:?}");
        std::thread::sleep(Duration::from_micros(200));
    }
}

/// Waits until a node has written what it has logged so far. Threads of their own write the lines, and on a busy
/// machine a reply can overtake the line that was logged before it.
pub fn wait_log_written(pid: u32) {
    // A node that logs without end, or to a frozen disk, is read as it is.
    let deadline = Instant::now() + Duration::from_secs(2);
    let is_writing = || thread_states(pid, "log-").iter().any(|state| matches!(state, 'R' | 'D'));
    while is_writing() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The states of the threads whose names begin with `prefix`, in the letters of `ps`.
fn thread_states(pid: u32, prefix: &str) -> Vec<char> {
    let state = |stat: String| {
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        rest.chars().next().filter(|_| name.starts_with(prefix))
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat"))).filter_map(state).collect()
}

/// The most memory that the process has had resident, in MiB.
pub fn peak_mebibytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the process runs");
    line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") >> 10
}

/// The bytes that the process has written to disks so far, in whole pages.
pub fn written_bytes(pid: u32) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{pid}/io")).expect("the process runs");
    let line = counts.lines().find_map(|line| line.strip_prefix("write_bytes:")).expect("the kernel counts writes");
    line.trim().parse().expect("a number")
}
