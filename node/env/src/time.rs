//! The monotonic clock and the wall clock.
//!
//! Timers are tokio's. They and [`Instant`] follow the runtime's clock, which a simulation pauses and advances.

use std::time::{SystemTime, UNIX_EPOCH};

pub use tokio::time::Instant;

/// The wall clock. An operator can set it in either direction, so nothing may expire by it.
pub fn wall() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(host) = crate::simulation::Host::current() {
        return host.wall();
    }
    SystemTime::now()
}

/// The wall clock in milliseconds since 1970, or 0 before then.
pub fn wall_ms() -> u64 {
    wall().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
