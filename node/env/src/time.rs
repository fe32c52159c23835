//! The monotonic clock and the wall clock.
//!
//! Timers are tokio's. They and [`Instant`] follow the runtime's clock, which a simulation pauses and advances.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use tokio::time::Instant;

/// The wall clock. An operator can set it in either direction, so nothing may expire by it.
pub fn wall() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(host) = crate::simulation::Host::current() {
        return host.wall();
    }
    SystemTime::now()
}

/// The wall clock as the time since 1970, or zero before then.
pub fn since_epoch() -> Duration {
    wall().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The wall clock, in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    since_epoch().as_millis() as u64
}
