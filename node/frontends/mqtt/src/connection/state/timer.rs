//! The intervals of a connection's timer: the keep alive, and the time between two ticks.

use std::time::Duration;

/// The interval while the connection is busy. It grows while nothing happens.
const TICK: Duration = Duration::from_millis(100);
/// The longest interval with consumers, whose queues may vanish unannounced, and without.
const CONSUMER_TICK: Duration = Duration::from_secs(10);
const IDLE_TICK: Duration = Duration::from_hours(1);

pub struct Timer {
    /// In seconds; 0 is off.
    keep_alive: u16,
    /// Time to the next tick, which is at least [`TICK`]. It is zero instead if something has happened since the last.
    pause: Duration,
}

impl Timer {
    pub fn new(keep_alive: u16) -> Self {
        Timer { keep_alive, pause: Duration::ZERO }
    }

    /// The negotiated keep alive, in seconds; 0 is off.
    pub fn keep_alive(&self) -> u16 {
        self.keep_alive
    }

    /// How long the client may send nothing, which is one and a half times its keep alive (section 3.1.2.10).
    pub fn keep_alive_timeout(&self) -> Option<Duration> {
        (self.keep_alive > 0).then(|| Duration::from_millis(u64::from(self.keep_alive) * 1500))
    }

    /// The time until the next tick.
    pub fn interval(&self) -> Duration {
        self.pause.max(TICK)
    }

    /// Makes the next tick come after the shortest interval.
    pub fn note_activity(&mut self) {
        self.pause = Duration::ZERO;
    }

    /// Whether something has happened since the last tick.
    pub fn has_activity(&self) -> bool {
        self.pause.is_zero()
    }

    /// Ends the tick of a busy connection.
    pub fn stay_busy(&mut self) {
        self.pause = TICK;
    }

    /// Ends a tick before which nothing has happened. A connection that `expects_change` still ticks every few seconds.
    pub fn back_off(&mut self, expects_change: bool) {
        debug_assert!(self.pause >= TICK, "the timer of an active connection must not back off");
        self.pause = if expects_change { (self.pause * 4).min(CONSUMER_TICK) } else { IDLE_TICK };
    }
}
