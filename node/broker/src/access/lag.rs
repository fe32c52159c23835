//! Tells whether a client's input has piled up behind its permission checks.
//!
//! A drain does not close such a connection yet. Its client may have published and closed in order meanwhile, and will
//! not send those messages again.

use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

/// The longest that a connection needs for the input that its socket's buffers can hold.
const MAX_CATCH_UP: Duration = Duration::from_secs(2);

/// One login's waits for the HTTP or LDAP backend.
#[derive(Debug, Default)]
pub struct BackendLag(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waits: usize,
    catches_up_until: Option<Instant>,
}

/// A wait for the backend, which ends when it is dropped.
pub(crate) struct Wait<'a> {
    lag: &'a BackendLag,
    began: Instant,
}

impl BackendLag {
    pub(super) fn begin_wait(&self) -> Wait<'_> {
        self.0.lock().waits += 1;
        Wait { lag: self, began: Instant::now() }
    }

    /// Whether a check waits, or the input that arrived during one may still be unread.
    pub fn is_behind(&self) -> bool {
        let state = self.0.lock();
        state.waits > 0 || state.catches_up_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        // The time to catch up follows the time waited, so that a fast backend hardly delays a drain.
        let now = Instant::now();
        let mut state = self.lag.0.lock();
        let left = state.catches_up_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now));
        state.catches_up_until = Some(now + MAX_CATCH_UP.min(left + self.began.elapsed()));
        state.waits -= 1;
    }
}
