//! The wait for confirms after the last publish.

/// Nanoseconds without any confirm after which the remaining ones are given up.
const SILENCE_TIMEOUT: u64 = 30_000_000_000;

/// Waits while confirms still arrive, since a slow broker can take any time to work through full windows. The wait is
/// bounded because each extension takes at least one message out of them.
#[derive(Debug)]
pub struct Drain {
    settled: u64,
    deadline: u64,
}

impl Drain {
    /// Begins at `now`, when the broker has confirmed or refused `settled` messages.
    pub fn new(now: u64, settled: u64) -> Self {
        Drain { settled, deadline: now + SILENCE_TIMEOUT }
    }

    /// Whether to go on waiting, given the current count of settled messages.
    pub fn continues(&mut self, now: u64, settled: u64) -> bool {
        if settled != self.settled {
            *self = Drain::new(now, settled);
        }
        now < self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_lasts_while_confirms_arrive_and_ends_after_a_silence() {
        let mut drain = Drain::new(0, 0);
        let mut now = 0;
        for settled in 1..=5 {
            now += SILENCE_TIMEOUT / 2;
            assert!(drain.continues(now, settled));
        }

        assert!(drain.continues(now + SILENCE_TIMEOUT - 1, 5));
        assert!(!drain.continues(now + SILENCE_TIMEOUT, 5));
    }
}
