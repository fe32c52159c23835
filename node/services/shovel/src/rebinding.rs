//! When a shovel or link repeats its bindings at the source.
//!
//! An exchange that is deleted and declared anew has lost its bindings, and AMQP has no way to hear of that or to list
//! them. Without a repeat the worker would report that it runs, and get no message.

use std::time::Duration;

use tokio::time::Instant;

const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// Spares the source of a link with many bindings, which gets twenty of them a second on average.
const PER_BINDING: Duration = Duration::from_millis(50);

/// When to repeat this many bindings, which have just been made.
pub fn next(bindings: usize) -> Instant {
    Instant::now() + MIN_INTERVAL.max(PER_BINDING.saturating_mul(bindings.try_into().unwrap_or(u32::MAX)))
}
