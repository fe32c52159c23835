//! The clocks of a process, or of a simulated host, in ms.
//!
//! *Local time* starts at the wall clock and then passes evenly, so setting the wall clock cannot look like a stalled
//! disk. The entries of all groups carry *cluster time*, which is local time plus an offset that the layer above sets.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use warren_env::time::{Instant, wall_ms};

/// Attempts to read both clocks at the same moment.
const READ_ATTEMPTS: usize = 4;

#[derive(Default)]
struct Clock {
    /// When local time was first read, and the wall clock then.
    start: OnceLock<(Instant, u64)>,
    cluster_offset_ms: AtomicI64,
    max_lag_ms: AtomicU64,
    /// The local time at which an earlier, larger lag has run out.
    lag_ends_ms: AtomicU64,
    is_unconfirmed: AtomicBool,
    median_bounds_ms: Mutex<Option<(i64, i64)>>,
}

fn with_clock<T>(read: impl FnOnce(&Clock) -> T) -> T {
    static PROCESS: Clock = Clock {
        start: OnceLock::new(),
        cluster_offset_ms: AtomicI64::new(0),
        max_lag_ms: AtomicU64::new(0),
        lag_ends_ms: AtomicU64::new(0),
        is_unconfirmed: AtomicBool::new(false),
        median_bounds_ms: Mutex::new(None),
    };
    #[cfg(feature = "simulation")]
    if let Some(host) = warren_env::simulation::Host::current() {
        return read(&host.device::<Clock>());
    }
    read(&PROCESS)
}

/// Local time. It neither jumps nor goes back.
pub fn local_ms() -> u64 {
    let (at, ms) = with_clock(|clock| *clock.start.get_or_init(|| (Instant::now(), wall_ms())));
    ms + at.elapsed().as_millis() as u64
}

/// Cluster time minus local time.
pub fn cluster_offset_ms() -> i64 {
    with_clock(|clock| clock.cluster_offset_ms.load(Ordering::Relaxed))
}

/// Sets cluster time. Each shard follows in its next round.
pub fn set_cluster_offset_ms(offset_ms: i64) {
    with_clock(|clock| clock.cluster_offset_ms.store(offset_ms, Ordering::Relaxed));
}

/// Whether cluster time is still a starting node's guess. No queue elects this node as its leader meanwhile.
pub fn is_unconfirmed() -> bool {
    with_clock(|clock| clock.is_unconfirmed.load(Ordering::Acquire))
}

/// Sets [`is_unconfirmed`]. Set cluster time before you confirm it.
pub fn set_unconfirmed(is_unconfirmed: bool) {
    with_clock(|clock| clock.is_unconfirmed.store(is_unconfirmed, Ordering::Release));
}

/// How far cluster time may be behind that of the other nodes, since it was set from a slow reply.
pub fn max_lag_ms() -> u64 {
    let (lag_ms, ends_ms) =
        with_clock(|clock| (clock.max_lag_ms.load(Ordering::Acquire), clock.lag_ends_ms.load(Ordering::Relaxed)));
    lag_ms.max(ends_ms.saturating_sub(local_ms()))
}

/// Sets [`max_lag_ms`]. It shrinks no faster than time passes, so that deadlines that include it keep their order.
pub fn set_max_lag_ms(lag_ms: u64) {
    let ends_ms = local_ms() + max_lag_ms();
    with_clock(|clock| {
        clock.lag_ends_ms.store(ends_ms, Ordering::Relaxed);
        clock.max_lag_ms.store(lag_ms, Ordering::Release);
    });
}

/// The wall clock minus local time: by how much it was set since the process started.
pub fn wall_offset_ms() -> i64 {
    let mut offset_ms = 0;
    for _ in 0..READ_ATTEMPTS {
        let before = local_ms();
        offset_ms = wall_ms() as i64 - before as i64;
        // Retry if the thread was descheduled between the two readings, which would look like a step of the wall clock.
        if local_ms() - before <= 1 {
            break;
        }
    }
    offset_ms
}

/// The median of the nodes' wall clocks minus local time, if this node's [`wall_offset_ms`] is `own_ms`.
pub fn median_wall_offset_ms(own_ms: i64) -> i64 {
    let bounds = with_clock(|clock| *clock.median_bounds_ms.lock());
    bounds.map_or(own_ms, |(least_ms, most_ms)| own_ms.max(least_ms).min(most_ms))
}

/// Sets the range to which the peers' clocks confine [`median_wall_offset_ms`]. Within it, the median follows this
/// node's clock without delay.
pub fn set_median_bounds_ms(least_ms: i64, most_ms: i64) {
    with_clock(|clock| *clock.median_bounds_ms.lock() = Some((least_ms, most_ms)));
}

#[cfg(all(test, feature = "simulation"))]
mod tests {
    use warren_env::simulation::Host;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_simulated_host_has_its_own_clocks() {
        let ahead = Host::new(1);
        let other = Host::new(2);
        ahead.step_wall_clock(500);
        let _entered = ahead.enter();
        set_cluster_offset_ms(7);
        let ahead_ms = local_ms();
        {
            let _entered = other.enter();
            assert_eq!((local_ms(), cluster_offset_ms()), (ahead_ms - 500, 0));
        }
        ahead.step_wall_clock(-30);
        assert_eq!((local_ms(), cluster_offset_ms(), wall_offset_ms()), (ahead_ms, 7, -30));
    }
}
