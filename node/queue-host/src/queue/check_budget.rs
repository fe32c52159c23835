//! Decides when the simulation checks a queue's invariants.
//!
//! A check visits the whole queue, so checking after every step would take time quadratic in a backlog. Instead each step
//! earns a fixed number of visits: a short queue is checked often, and a long one at the same cost per step.

use warren_raft::defect::Defect;

/// The messages and keys that checks may visit for each step of a queue, on average.
const VISITS_PER_STEP: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct CheckBudget {
    visits: u64,
}

impl CheckBudget {
    /// Counts a step, and returns whether to check now. `size` counts the queue's messages and keys. A real node never
    /// checks, not even in a debug build.
    #[inline]
    pub fn is_due(&mut self, size: impl FnOnce() -> u64) -> bool {
        if !(cfg!(test) || warren_env::is_simulated()) || Defect::SkipQueueChecks.is_injected() {
            return false;
        }

        self.visits += VISITS_PER_STEP;
        let is_due = self.visits >= size();
        if is_due {
            self.visits = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_queue_is_checked_less_often() {
        for (size, checks) in [(0, 1_000), (VISITS_PER_STEP, 1_000), (100 * VISITS_PER_STEP, 10)] {
            let mut budget = CheckBudget::default();
            assert_eq!((0..1_000).filter(|_| budget.is_due(|| size)).count(), checks);
        }
    }
}
