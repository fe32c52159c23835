//! Sizes the replies of the primary. One is under way at a time, so its size bounds the rate of the copy.

use std::time::Duration;

const MIN_BYTES: u64 = 4 << 20;
const MAX_BYTES: u64 = 32 << 20;
/// Long enough that a round trip is a small part of a round, and short enough to keep the status fresh.
const ROUND_MS: u64 = 1000;

/// The bytes that one node may add to a reply from its feeds. Transfers get the same amount separately, so that neither
/// starves the other.
#[derive(Clone, Copy)]
pub(super) struct ReplyWindow(pub u64);

impl Default for ReplyWindow {
    fn default() -> Self {
        ReplyWindow(MIN_BYTES)
    }
}

impl ReplyWindow {
    /// The window for the next round. It grows only if this round's reply was about full, and shrinks if the round took
    /// longer than [`ROUND_MS`].
    pub fn next(self, copied_bytes: u64, took: Duration) -> Self {
        // Count half a window as full. A full reply can be smaller than the window, which also counts an overhead for
        // each step.
        let most = if copied_bytes >= self.0 / 2 { 2 * self.0 } else { self.0 };
        let timely = self.0 * ROUND_MS / (took.as_millis() as u64).max(1);
        ReplyWindow(timely.min(most).clamp(MIN_BYTES, MAX_BYTES))
    }

    /// The window's size, reduced so that the parts of all `nodes` fit into `room_bytes`. There is always room for one
    /// step.
    pub fn within(self, room_bytes: u64, nodes: usize) -> usize {
        self.0.min(room_bytes / (2 * nodes.max(1) as u64)).clamp(1, MAX_BYTES) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window in MiB after some rounds over a round trip of 100 ms.
    fn settled(mut window: ReplyWindow, waiting_bytes: u64, mib_per_second: u64) -> u64 {
        for _ in 0..10 {
            let bytes = window.0.min(waiting_bytes);
            window = window.next(bytes, Duration::from_millis(100 + bytes * 1000 / (mib_per_second << 20)));
        }
        window.0 >> 20
    }

    #[test]
    fn the_window_follows_the_speed_of_the_link_and_grows_only_if_it_is_used() {
        for start in [MIN_BYTES, MAX_BYTES] {
            assert_eq!([1, 15, 500].map(|rate| settled(ReplyWindow(start), u64::MAX, rate)), [4, 13, 32]);
        }
        assert_eq!(settled(ReplyWindow::default(), 1000, 500), 4);
    }

    #[test]
    fn a_reply_fits_the_memory_for_it_whatever_was_asked() {
        assert_eq!([0, 30 << 20, u64::MAX].map(|room| ReplyWindow(u64::MAX).within(room, 5)), [1, 3 << 20, 32 << 20]);
    }
}
