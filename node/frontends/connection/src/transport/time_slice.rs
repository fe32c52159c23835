//! Bounds a connection's work between two yields of its thread.
//!
//! Bytes alone are no measure of work: routing a small message through thousands of bindings takes a millisecond.

use std::time::Duration;

use warren_env::time::Instant;

/// Input after which a connection yields. A consumer that a publish wakes waits on the publisher's thread, where no
/// other thread can take it, and would fall behind a publisher whose socket is never empty.
pub(super) const TURN_BYTES: usize = 256 << 10;
/// Work after which a connection yields. An ordinary read takes less, and so stays one batch.
const TURN_TIME: Duration = Duration::from_millis(3);
/// Frames between two readings of the clock, which costs a good part of what a cheap publish does.
const FRAMES_PER_CHECK: u32 = 16;

/// What a connection has done since it last yielded. A *batch* is the frames that it handles without waiting.
#[derive(Debug, Default)]
pub(super) struct TimeSlice {
    bytes: usize,
    /// The time that earlier batches took.
    spent: Duration,
    batch_start: Option<Instant>,
    batch_frames: u32,
    is_overrun: bool,
}

impl TimeSlice {
    pub fn count_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    #[inline]
    pub fn count_frame(&mut self) {
        if self.batch_frames.is_multiple_of(FRAMES_PER_CHECK) {
            self.check(Instant::now());
        }
        self.batch_frames = self.batch_frames.wrapping_add(1);
    }

    fn check(&mut self, now: Instant) {
        self.is_overrun = now - *self.batch_start.get_or_insert(now) >= TURN_TIME;
    }

    /// Whether the batch has taken a whole slice, and must be interrupted.
    #[inline]
    pub fn is_overrun(&self) -> bool {
        self.is_overrun
    }

    /// Returns whether the connection must yield. A new slice then begins.
    pub fn end_batch(&mut self) -> bool {
        self.batch_frames = 0;
        if let Some(start) = self.batch_start.take() {
            self.spent += start.elapsed();
        }

        let is_over = self.is_overrun || self.spent >= TURN_TIME || self.bytes >= TURN_BYTES;
        if is_over {
            *self = TimeSlice::default();
        }
        is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_batch_is_interrupted_within_a_few_frames() {
        let mut slice = TimeSlice::default();
        slice.count_frame();
        assert!(!slice.is_overrun());

        slice.batch_start = Some(Instant::now() - TURN_TIME);
        (0..FRAMES_PER_CHECK).for_each(|_| slice.count_frame());
        assert!(slice.is_overrun() && slice.end_batch());
        assert!(!slice.is_overrun() && !slice.end_batch());
    }

    #[test]
    fn short_batches_add_up() {
        let mut slice = TimeSlice::default();
        assert!((0..3).any(|_| {
            slice.check(Instant::now() - TURN_TIME / 3);
            slice.end_batch()
        }));
    }
}
