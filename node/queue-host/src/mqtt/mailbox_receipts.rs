//! Records which messages from outboxes a mailbox has received. QoS 0 thus stays at most once when the sending queue
//! changes its leader and resends them.
//!
//! A queue's receipts treat every number below a stamp's floor as taken. A mailbox's receipts cannot do that: a mailbox
//! sends no confirm, so an envelope that its source has settled may still be on its way from a former leader.

use std::collections::{BTreeMap, VecDeque};

use warren_queues::outbox::{Epoch, Stamp};

/// Runs that a mailbox remembers, at about 70 bytes each. Envelopes come in order, so an epoch mostly needs one.
const MAX_RUNS: usize = 16_384;

/// Runs of consecutive envelopes.
#[derive(Debug, Default)]
pub(super) struct MailboxReceipts {
    /// The last number of each run, by its epoch and its first number.
    runs: BTreeMap<(Epoch, u64), u64>,
    /// The keys of `runs`, oldest first.
    by_age: VecDeque<(Epoch, u64)>,
}

impl MailboxReceipts {
    /// Records an envelope. Returns false if it was taken before.
    pub fn insert(&mut self, Stamp { epoch, seq, .. }: Stamp) -> bool {
        match self.runs.range_mut((epoch, 0)..=(epoch, seq)).next_back() {
            Some((_, last)) if seq <= *last => return false,
            Some((_, last)) if seq - 1 == *last => *last = seq,
            _ => self.begin_run(epoch, seq),
        }
        true
    }

    fn begin_run(&mut self, epoch: Epoch, seq: u64) {
        if self.runs.len() >= MAX_RUNS
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.runs.remove(&oldest);
        }
        self.runs.insert((epoch, seq), seq);
        self.by_age.push_back((epoch, seq));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(epoch: u64, seq: u64) -> Stamp {
        Stamp { epoch: Epoch(epoch), seq, floor: seq }
    }

    #[test]
    fn each_envelope_is_taken_once_also_when_a_former_leader_sends_it_late() {
        let mut receipts = MailboxReceipts::default();
        let taken: Vec<u64> =
            [0, 1, 4, 5, 2, 3, 4, 5, 1, 6].into_iter().filter(|seq| receipts.insert(stamp(7, *seq))).collect();
        assert_eq!(taken, [0, 1, 4, 5, 2, 3, 6]);
        assert!(receipts.insert(stamp(8, 1)));
    }

    #[test]
    fn the_oldest_run_makes_way() {
        let mut receipts = MailboxReceipts::default();
        assert!((0..=MAX_RUNS as u64).all(|epoch| receipts.insert(stamp(epoch, 1))));
        assert!(!receipts.insert(stamp(1, 1)));
        assert!(receipts.insert(stamp(0, 1)));
    }
}
