//! How long a leader's entries take to commit. One entry is timed at a time.

use crate::histogram::Histogram;

#[derive(Debug, Default)]
pub(crate) struct CommitLatency {
    /// The index of the entry being timed, and when it was appended.
    timed: Option<(u64, u64)>,
    last_ms: u64,
}

impl CommitLatency {
    pub fn appended(&mut self, index: u64, now_ms: u64) {
        self.timed.get_or_insert((index, now_ms));
    }

    pub fn committed(&mut self, commit: u64, now_ms: u64, all: &mut Histogram) {
        if let Some((_, since)) = self.timed.take_if(|(index, _)| *index <= commit) {
            self.last_ms = now_ms.saturating_sub(since);
            all.record(self.last_ms);
        }
    }

    /// The last measurement, or the wait so far if that is longer: a stalled group must not look fast.
    pub fn millis(&self, now_ms: u64) -> u64 {
        self.timed.map_or(0, |(_, since)| now_ms.saturating_sub(since)).max(self.last_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_grows_until_the_timed_entry_commits() {
        let mut latency = CommitLatency::default();
        let mut all = Histogram::default();
        latency.appended(5, 100);
        latency.appended(6, 110);
        latency.committed(4, 120, &mut all);
        assert_eq!(latency.millis(130), 30);
        latency.committed(6, 140, &mut all);
        assert_eq!(latency.millis(900), 40);
        assert_eq!((all.count(), all.sum()), (1, 40));
    }
}
