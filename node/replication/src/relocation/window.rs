//! How many moves run at a time.
//!
//! A small move mostly waits for writes to the metadata and the log, which many moves can share. But once the nodes are
//! saturated, more moves only delay their clients and heartbeats. So the window grows while moves end quickly, and
//! shrinks while they are slow or fail.
//!
//! The window holds 16 to 128 moves. At most four of the running moves are larger than 256 KiB. All running moves
//! together copy at most 32 MiB. A replica above that size moves alone.

use std::time::Duration;

const MIN_MOVES: usize = 16;
const MAX_MOVES: usize = 128;
/// A small move takes a fraction of this time on nodes that keep up.
const SLOW_MOVE: Duration = Duration::from_secs(3);
/// The most moves that copy more than [`SMALL_BYTES`]. They share disks and links with the clients.
const MAX_LARGE_MOVES: usize = 4;
const SMALL_BYTES: u64 = 256 << 10;
/// The most bytes that all moves have together, unless there is only one.
const MAX_BYTES: u64 = 32 << 20;

pub(super) struct MoveWindow {
    moves: usize,
}

impl Default for MoveWindow {
    fn default() -> Self {
        MoveWindow { moves: MIN_MOVES }
    }
}

impl MoveWindow {
    /// Whether a move of `bytes` may start beside moves of the `running` sizes.
    pub fn admits(&self, running: &[u64], bytes: u64) -> bool {
        let all = || running.iter().copied().chain([bytes]);
        let large = all().filter(|size| *size > SMALL_BYTES).count();
        running.is_empty()
            || (running.len() < self.moves && large <= MAX_LARGE_MOVES && all().sum::<u64>() <= MAX_BYTES)
    }

    /// Notes the duration of a move, or `None` for one that failed.
    pub fn adjust(&mut self, took: Option<Duration>) {
        let moves = if took.is_some_and(|took| took < SLOW_MOVE) { self.moves + 1 } else { self.moves - 1 };
        self.moves = moves.clamp(MIN_MOVES, MAX_MOVES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_once(window: &MoveWindow, bytes: u64) -> usize {
        (0..1000).take_while(|count| window.admits(&vec![bytes; *count], bytes)).count()
    }

    #[test]
    fn small_moves_run_in_bulk_and_a_huge_one_runs_alone() {
        let window = MoveWindow::default();
        assert_eq!([0, 256 << 10, 1 << 20, 16 << 20, 1 << 30].map(|bytes| at_once(&window, bytes)), [16, 16, 4, 2, 1]);
        assert!(window.admits(&[1 << 20; 4], 0));
        assert!(!window.admits(&[1 << 30], 0));
    }

    #[test]
    fn quick_moves_widen_the_window_and_slow_or_failed_ones_narrow_it() {
        let mut window = MoveWindow::default();
        for setback in [Some(SLOW_MOVE), None] {
            (0..200).for_each(|_| window.adjust(Some(Duration::ZERO)));
            assert_eq!(at_once(&window, 0), 128);
            (0..200).for_each(|_| window.adjust(setback));
            assert_eq!(at_once(&window, 0), 16);
        }
    }
}
