//! Ends a run whose virtual time stands still, because its thread spins or is blocked.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::proc_stat::ProcStat;
use crate::system;

const HANG: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Watches the calling thread until the process ends.
pub fn start(seed: u64) {
    let thread = fs::canonicalize("/proc/thread-self").expect("/proc is mounted");
    std::thread::spawn(move || watch(seed, &thread));
}

/// Counts the time in which the thread computes or is blocked, but not its wait for a processor: the tests run at idle
/// priority, and can get almost none for minutes. A sleep is relative, so it takes real time.
fn watch(seed: u64, thread: &Path) {
    let mut virtual_ms = system::now();
    let mut previous = ProcStat::default();
    let mut standstill = Duration::ZERO;

    while standstill < HANG {
        std::thread::sleep(CHECK_INTERVAL);
        let Some(status) = ProcStat::read(thread) else { return };

        if system::now() != virtual_ms {
            virtual_ms = system::now();
            standstill = Duration::ZERO;
        } else if status.is_runnable {
            standstill += status.processor_time.saturating_sub(previous.processor_time);
        } else {
            standstill += CHECK_INTERVAL;
        }
        previous = status;
    }

    println!("seed={seed} FAILED: the run hangs at {virtual_ms} ms");
    std::process::exit(1);
}
