//! `$DATA/outages.json`: the spans of cluster time in which the cluster was stopped or had no majority.
//!
//! Nodes that start together add a span, and so does a node that runs without a majority. Any other starting node gets
//! the list together with the time, so it has the list before it serves a client.

use std::io;
use std::ops::Range;
use std::path::Path;

use serde::{Deserialize, Serialize};
use warren_files as fs;

pub(super) const FILE: &str = "outages.json";
/// Keeps the file, and a reply to a starting node, below 3 KiB.
const MAX_SPANS: usize = 64;

/// The spans are in order, and do not overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outages(Vec<Range<u64>>);

impl Outages {
    pub fn add(&mut self, span: Range<u64>) {
        match self.0.last_mut() {
            // The last outage goes on, or a power loss has undone the reading that was saved after it.
            Some(last) if span.start <= last.end => last.end = last.end.max(span.end),
            _ if span.is_empty() => {}
            _ => self.0.push(span),
        }

        // The shortest span is moved up to its successor. That can only lengthen what `since` returns.
        if self.0.len() > MAX_SPANS
            && let Some(shortest) = (0..MAX_SPANS).min_by_key(|at| length(&self.0[*at]))
        {
            let moved = self.0.remove(shortest);
            self.0[shortest].start = self.0[shortest].start.saturating_sub(length(&moved));
        }
    }

    /// For how many ms the cluster was stopped after a cluster time.
    pub fn since(&self, time_ms: u64) -> u64 {
        let later = self.0.iter().rev().take_while(|span| span.end > time_ms);
        later.map(|span| length(&(span.start.max(time_ms)..span.end))).sum()
    }

    pub fn load(data: &Path) -> io::Result<Self> {
        match fs::read(data.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    /// Writes the file if it differs.
    pub fn store(&self, data: &Path) -> io::Result<()> {
        if Self::load(data).is_ok_and(|stored| stored == *self) {
            return Ok(());
        }
        fs::replace(&data.join(FILE), &serde_json::to_vec(self)?)
    }
}

fn length(span: &Range<u64>) -> u64 {
    span.end.saturating_sub(span.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stopped_time_after_a_moment_counts_and_none_counts_twice() {
        let mut outages = Outages::default();
        [100..200, 300..400, 300..450].into_iter().for_each(|span| outages.add(span));
        assert_eq!([0, 150, 250, 450].map(|ms| outages.since(ms)), [250, 200, 150, 0]);
    }

    #[test]
    fn many_restarts_neither_shorten_an_outage_nor_stop_the_count() {
        let mut outages = Outages::default();
        (0..1_000).for_each(|restart| outages.add(restart * 100..restart * 100 + 50));
        assert_eq!((outages.0.len(), outages.since(0)), (MAX_SPANS, 50_000));

        for restart in 0..1_000 {
            let exact = (1_000 - restart) * 50;
            assert!((exact..exact + 2_500).contains(&outages.since(restart * 100)), "{restart}");
        }
    }
}
