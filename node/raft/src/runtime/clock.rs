//! The clocks of a process, in ms.
//!
//! *Local time* starts at the wall clock and then passes evenly, so setting the wall clock makes no disk seem to stand still.
//! The entries of all groups carry *cluster time*, which is local time plus an offset that the layer above sets.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};

use warren_env::time::{Instant, wall_ms};

static START: LazyLock<(Instant, u64)> = LazyLock::new(|| (Instant::now(), wall_ms()));
static CLUSTER_OFFSET_MS: AtomicI64 = AtomicI64::new(0);

/// Attempts to read both clocks at the same moment.
const READ_ATTEMPTS: usize = 4;

/// Local time. It neither jumps nor goes back.
pub fn local_ms() -> u64 {
    let (at, ms) = *START;
    ms + at.elapsed().as_millis() as u64
}

/// Cluster time minus local time.
pub fn cluster_offset_ms() -> i64 {
    CLUSTER_OFFSET_MS.load(Ordering::Relaxed)
}

/// Sets cluster time. Each shard follows in its next round.
pub fn set_cluster_offset_ms(offset_ms: i64) {
    CLUSTER_OFFSET_MS.store(offset_ms, Ordering::Relaxed);
}

/// The wall clock minus local time: by how much it was set since the process started.
pub fn wall_offset_ms() -> i64 {
    let mut offset_ms = 0;
    for _ in 0..READ_ATTEMPTS {
        let before = local_ms();
        offset_ms = wall_ms() as i64 - before as i64;
        // A thread that was descheduled between the two would see a step.
        if local_ms() - before <= 1 {
            break;
        }
    }
    offset_ms
}
