//! Adaptive group commit.
//!
//! Clients that wait for each reply send their next request just after a commit. An entry proposed at the commit would miss them,
//! and they would wait for two syncs instead of one. So the leader lingers until they are back, and stops doing so while that
//! proves futile.

/// The most entries proposed without lingering before it is tried again.
const MAX_BACKOFF: u16 = 512;

#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// Requests in uncommitted entries.
    in_flight: usize,
    /// Requests that the next entry waits for, until the deadline.
    expected: usize,
    deadline_ms: u64,
    waited: bool,
    backoff: u16,
    /// Entries left of the current backoff.
    skip: u16,
}

impl Linger {
    /// Everything proposed has committed, and `queued` requests arrived meanwhile.
    pub fn committed(&mut self, queued: usize, deadline_ms: u64) {
        if self.in_flight > 0 {
            self.expected = std::mem::take(&mut self.in_flight) + queued;
            self.deadline_ms = deadline_ms;
        }
    }

    /// Whether the queued requests should wait for more.
    pub fn waits(&mut self, queued: usize, now_ms: u64) -> bool {
        let waits = self.skip == 0 && queued < self.expected && now_ms < self.deadline_ms;
        self.waited |= waits;
        waits
    }

    pub fn proposed(&mut self, requests: usize) {
        if !std::mem::take(&mut self.waited) {
            self.skip = self.skip.saturating_sub(1);
        } else if requests >= self.expected {
            self.backoff -= self.backoff.div_ceil(8);
        } else {
            self.backoff = (self.backoff * 2 + 2).min(MAX_BACKOFF);
            self.skip = self.backoff;
        }
        self.in_flight += requests;
        self.expected = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Proposes entries whose requests arrive one by one, and counts those that waited for the deadline.
    fn timeouts(linger: &mut Linger, entries: impl IntoIterator<Item = usize>) -> usize {
        let times_out = |requests: &usize| {
            let timed_out = (1..=*requests).all(|queued| linger.waits(queued, 0));
            linger.proposed(*requests);
            linger.committed(0, 2);
            timed_out
        };
        entries.into_iter().filter(times_out).count()
    }

    #[test]
    fn a_steady_number_of_clients_never_waits_for_the_deadline() {
        for clients in [1, 2, 20] {
            assert_eq!(timeouts(&mut Linger::default(), [clients; 100]), 0);
        }
    }

    #[test]
    fn irregular_clients_rarely_wait_and_steady_ones_are_awaited_again() {
        let mut linger = Linger::default();
        let wasted = timeouts(&mut linger, [1, 3, 2].repeat(1000));
        assert!((1..30).contains(&wasted), "{wasted}");
        timeouts(&mut linger, [2; 600]);
        assert!(linger.waits(1, 1));
        assert!(!linger.waits(1, 2));
    }
}
