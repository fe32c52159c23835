//! The tick that a node's periodic checks share, so that an idle node wakes once for all of them.
//!
//! A wait ends at the last tick within its period. Waits of a second or more use only every fifth tick, so that they
//! all end together. A wait is never longer than asked for, but may be shorter by nearly the time between its ticks.
//! So the tick suits a poll, but not a timeout, a rate limit or a count of elapsed time. Nor does it suit the timers of
//! connections or queues: thousands of them would fire at once, and clients would wait behind that burst.
//!
//! No task drives the tick. Each wait is an ordinary timer with a rounded deadline, so no wake-up can be lost.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Sleep, sleep_until};

use crate::time::Instant;

/// The time between two ticks. Tokio's timer wheel keeps distant deadlines in slots of 64 ms, and wakes a thread at the
/// start of a slot to sort them. A deadline at that start needs no second wake-up. Three slots are the most that fit
/// into the shortest period of an idle node, which is 200 ms.
pub const INTERVAL: Duration = Duration::from_millis(3 * 64);

/// The time between two ticks of the longer waits.
const LONG_INTERVAL: Duration = INTERVAL.saturating_mul(5);

static START: OnceLock<Instant> = OnceLock::new();

/// Starts the tick of this process. Call it just before the runtime is built, whose slots count from then. Without a
/// call, each wait takes its whole period.
pub fn start() {
    START.get_or_init(Instant::now);
}

/// Waits until the last tick within `period`.
pub fn sleep(period: Duration) -> Sleep {
    sleep_until(within(period))
}

/// The time of the last tick within `period` from now. A period below the [`INTERVAL`] is not rounded.
pub fn within(period: Duration) -> Instant {
    let end = Instant::now() + period;
    let Some(start) = started_at().filter(|_| period >= INTERVAL) else { return end };

    let interval = if period >= LONG_INTERVAL { LONG_INTERVAL } else { INTERVAL };
    let past_tick_ns = end.saturating_duration_since(start).as_nanos() % interval.as_nanos();
    end - Duration::from_nanos(past_tick_ns as u64)
}

fn started_at() -> Option<Instant> {
    #[cfg(feature = "simulation")]
    if let Some(host) = crate::simulation::Host::current() {
        return Some(host.created);
    }
    START.get().copied()
}

#[cfg(all(test, feature = "simulation"))]
mod tests {
    use super::*;
    use crate::simulation::Host;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_a_tick_and_within_its_period() {
        let start = Instant::now();
        let _entered = Host::new(1).enter();
        let mut ends_ms = Vec::new();
        for period_ms in [200, 192, 20, 250, 1000, 1000, 5000] {
            sleep(Duration::from_millis(period_ms)).await;
            ends_ms.push(start.elapsed().as_millis());
        }
        assert_eq!(ends_ms, [192, 384, 404, 576, 960, 1920, 6720]);
    }
}
