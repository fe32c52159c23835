//! Measures how long the broker holds back a connection's input. Its consumers' timeouts do not run meanwhile, because
//! their acknowledgements may be in that input.

use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

/// A stopwatch that a connection runs, and that its sessions read.
#[derive(Debug, Default)]
pub struct InputHolds(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The sum of the holds that have ended.
    ended: Duration,
    /// When the current hold began.
    since: Option<Instant>,
}

impl InputHolds {
    /// Begins or ends a hold. Repeatable.
    pub fn set_held(&self, is_held: bool) {
        let now = Instant::now();
        let mut state = self.0.lock();
        if let Some(since) = std::mem::replace(&mut state.since, is_held.then_some(now)) {
            state.ended += now - since;
        }
    }

    /// The length of all holds up to `now`.
    pub(crate) fn total(&self, now: Instant) -> Duration {
        let state = self.0.lock();
        state.ended + state.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}
