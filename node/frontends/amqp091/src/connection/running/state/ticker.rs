//! The interval of a connection's timer, which grows while nothing happens.

use std::time::Duration;

/// Interval of the timer while a channel waits for a reply.
pub const TICK: Duration = Duration::from_millis(100);
/// The interval doubles up to this while nothing happens.
const LONGEST_TICK: Duration = Duration::from_millis(3200);
/// The longest that the timer is set for.
const IDLE: Duration = Duration::from_hours(1);

pub struct Ticker {
    /// Whether a channel was used since the last tick or waits for a reply. The timer then runs every [`TICK`].
    active: bool,
    /// Whether the timer must keep running, at growing intervals, because a channel needs ticks or buffers are still to
    /// be freed.
    waiting: bool,
    /// The timer's current interval while nothing happens.
    pause: Duration,
}

impl Ticker {
    pub fn new() -> Self {
        Ticker { active: false, waiting: false, pause: TICK }
    }

    /// The time until the next tick.
    pub fn interval(&self) -> Duration {
        match (self.active, self.waiting) {
            (true, _) => TICK,
            (false, true) => self.pause,
            // An idle connection without heartbeats sleeps until something else wakes it.
            (false, false) => IDLE,
        }
    }

    pub fn is_active(&self) -> bool {
        self.active
    }

    /// Makes the next tick come after the shortest interval.
    #[inline]
    pub fn note_activity(&mut self) {
        self.active = true;
    }

    /// Asks for another tick, which need not come soon.
    pub fn keep_running(&mut self) {
        self.waiting = true;
    }

    /// Begins a tick, and returns whether the connection was quiet since the last. A quiet connection wakes less and
    /// less often, and not at all unless something asks for another tick.
    pub fn begin_tick(&mut self) -> bool {
        let quiet = !std::mem::take(&mut self.active);
        self.waiting = !quiet;
        self.pause = if quiet { (self.pause * 2).min(LONGEST_TICK) } else { TICK };
        debug_assert!((TICK..=LONGEST_TICK).contains(&self.pause));
        quiet
    }
}
