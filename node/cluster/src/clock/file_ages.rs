//! Keeps a step of the wall clock from expiring quarantined files early. Those files are deleted by their modification
//! times, which are wall time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use warren_files::{self as fs, quarantine};
use warren_raft::runtime::clock::wall_offset_ms;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Smaller steps do not matter to files that are kept for days.
const LARGE_STEP_MS: u64 = 3_600_000;

/// Restarts the age of the files in `directories` after each large step of the wall clock.
pub async fn restart_ages_after_steps(directories: [PathBuf; 2]) {
    let mut known_ms = 0;
    loop {
        let offset_ms = wall_offset_ms();
        if offset_ms.abs_diff(known_ms) > LARGE_STEP_MS {
            known_ms = offset_ms;
            let directories = directories.clone();
            let _ = warren_env::blocking::spawn(move || directories.iter().for_each(|path| touch_all(path))).await;
        }
        warren_env::tick::sleep(LOOK_INTERVAL).await;
    }
}

fn touch_all(directory: &Path) {
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if let Err(error) = quarantine::restart_age(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to update the time of a quarantined file");
        }
    }
}
