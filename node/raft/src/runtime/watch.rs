//! Notices that the disk does not respond any more.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};

/// The longest interval between two checks.
const LONGEST_PERIOD: Duration = Duration::from_secs(5);

/// What one of the writer's threads is doing: a number that is odd while a write runs and never the same for two writes.
#[derive(Default)]
pub(super) struct Progress(AtomicU64);

impl Progress {
    /// A write begins or ends.
    pub fn step(&self) {
        self.0.fetch_add(1, Ordering::Release);
    }

    /// The write that runs now, if one does.
    fn running(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Acquire)).filter(|number| number % 2 == 1)
    }
}

/// Returns true once a single write has run for `limit`, or false when the writer has dropped its end of the channel.
///
/// It counts checks instead of reading a clock, so that a pause of the process is not blamed on the disk.
pub(super) fn stalls(threads: &[&Progress], limit: Duration, writer: &Receiver<!>) -> bool {
    let period = (limit / 10).clamp(Duration::from_millis(1), LONGEST_PERIOD);
    let mut watches: Vec<_> = threads.iter().map(|progress| (*progress, Watch::default())).collect();
    loop {
        match writer.recv_timeout(period) {
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return false,
            Ok(never) => match never {},
        }
        if watches.iter_mut().any(|(progress, watch)| watch.look(progress, period) >= limit) {
            return true;
        }
    }
}

#[derive(Default)]
struct Watch {
    seen: Option<u64>,
    held: Duration,
}

impl Watch {
    /// For how long the current write is known to have run, one `period` after the last look.
    fn look(&mut self, progress: &Progress, period: Duration) -> Duration {
        let running = progress.running();
        self.held = if running.is_some() && running == self.seen { self.held + period } else { Duration::ZERO };
        self.seen = running;
        self.held
    }
}

#[cfg(test)]
mod tests {
    use warren_env::time::Instant;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);

    #[test]
    fn only_the_time_of_one_write_adds_up() {
        let progress = Progress::default();
        let mut watch = Watch::default();
        let mut three_looks = || [(); 3].map(|()| watch.look(&progress, Duration::from_secs(1)).as_secs());
        assert_eq!(three_looks(), [0, 0, 0]);
        // No look finds this writer idle, but it gets on.
        for _ in 0..3 {
            progress.step();
            assert_eq!(three_looks(), [0, 1, 2]);
            progress.step();
        }
        assert_eq!(three_looks(), [0, 0, 0]);
    }

    #[test]
    fn a_write_that_does_not_end_is_noticed() {
        let (_writer, watched) = crossbeam_channel::bounded(0);
        let progress = Progress::default();
        let began = Instant::now();
        progress.step();
        assert!(stalls(&[&Progress::default(), &progress], LIMIT, &watched));
        assert!(began.elapsed() >= LIMIT);
    }

    #[test]
    fn it_ends_with_the_writer() {
        let (writer, watched) = crossbeam_channel::bounded(0);
        drop(writer);
        assert!(!stalls(&[&Progress::default()], LIMIT, &watched));
    }
}
