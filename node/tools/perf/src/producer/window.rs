//! The messages that wait for their confirms.

use std::collections::VecDeque;

/// Unconfirmed messages of a channel, by number: when each was sent, 0 once it is settled out of order.
#[derive(Debug, Default)]
pub struct ConfirmWindow {
    pub sent: VecDeque<u64>,
    /// Number of the first one; a channel counts from 1.
    pub first: u64,
    /// Settled ones still in `sent`.
    pub holes: usize,
}

impl ConfirmWindow {
    pub fn open(&self) -> usize {
        self.sent.len() - self.holes
    }

    /// How many more may be sent. Confirms that overtake an old one widen the list, but not without end.
    pub fn room(&self, window: usize) -> usize {
        window.saturating_sub(self.open()).min((window * 4).saturating_sub(self.sent.len()))
    }

    /// Settles `tag`, with all before it if `multiple`; tells `latency` how many were sent when. Returns how many it
    /// settled.
    pub fn settle(&mut self, tag: u64, multiple: bool, mut latency: impl FnMut(u64, u64)) -> u64 {
        let mut count = 0;
        if multiple {
            let last = if tag == 0 { u64::MAX } else { tag };
            // Messages of one batch share their time: count them together.
            let mut time = 0;
            let mut same = 0;
            while self.first <= last {
                let Some(sent) = self.sent.pop_front() else {
                    break;
                };
                self.first += 1;
                if sent == 0 {
                    self.holes -= 1;
                    continue;
                }
                count += 1;
                if sent != time {
                    if same > 0 {
                        latency(time, same);
                    }
                    (time, same) = (sent, 0);
                }
                same += 1;
            }
            if same > 0 {
                latency(time, same);
            }
        } else if let Some(sent) =
            tag.checked_sub(self.first).and_then(|index| self.sent.get_mut(usize::try_from(index).ok()?))
            && *sent != 0
        {
            latency(*sent, 1);
            *sent = 0;
            count = 1;
            self.holes += 1;
        }
        while self.sent.front() == Some(&0) {
            self.sent.pop_front();
            self.first += 1;
            self.holes -= 1;
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(times: &[u64]) -> ConfirmWindow {
        ConfirmWindow { sent: times.iter().copied().collect(), first: 1, holes: 0 }
    }

    #[test]
    fn a_multiple_confirm_settles_all_before_it_by_batches_of_equal_time() {
        let mut window = window(&[5, 5, 5, 7, 9]);
        let mut seen = Vec::new();
        assert_eq!(window.settle(4, true, |time, count| seen.push((time, count))), 4);
        assert_eq!(seen, [(5, 3), (7, 1)]);
        assert_eq!((window.open(), window.first), (1, 5));
    }

    #[test]
    fn single_confirms_may_come_out_of_order_and_twice() {
        let mut window = window(&[1, 2, 3]);
        assert_eq!(window.settle(2, false, |_, _| {}), 1);
        assert_eq!(window.settle(2, false, |_, _| {}), 0);
        assert_eq!((window.open(), window.sent.len()), (2, 3));
        assert_eq!(window.settle(1, false, |_, _| {}), 1);
        assert_eq!((window.open(), window.sent.len(), window.first), (1, 1, 3));
        assert_eq!(window.settle(3, true, |_, _| {}), 1);
        assert_eq!(window.settle(9, false, |_, _| {}), 0);
        assert_eq!(window.open(), 0);
    }
}
