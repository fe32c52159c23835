//! Ends a run whose virtual time stands still, because its thread spins or is blocked.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::system;

const HANG: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The unit of the processor times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// What the kernel says about a thread.
#[derive(Default)]
struct Status {
    is_runnable: bool,
    processor_time: Duration,
}

impl Status {
    fn read(thread: &Path) -> Option<Self> {
        let stat = fs::read_to_string(thread.join("stat")).ok()?;
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let ticks = |index: usize| fields.get(index)?.parse::<u32>().ok();
        Some(Self { is_runnable: fields[0] == "R", processor_time: CLOCK_TICK * (ticks(11)? + ticks(12)?) })
    }
}

/// Watches the calling thread until the process ends.
pub fn start(seed: u64) {
    let thread = fs::canonicalize("/proc/thread-self").expect("/proc is mounted");
    std::thread::spawn(move || watch(seed, &thread));
}

/// Counts the time in which the thread computes or is blocked, but not its wait for a processor: the tests run at idle
/// priority, and can get almost none for minutes. A sleep is relative, so it takes real time.
fn watch(seed: u64, thread: &Path) {
    let mut virtual_ms = system::now();
    let mut previous = Status::default();
    let mut standstill = Duration::ZERO;

    while standstill < HANG {
        std::thread::sleep(CHECK_INTERVAL);
        let Some(status) = Status::read(thread) else { return };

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
