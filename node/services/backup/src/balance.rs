//! What became of the messages that a tool found.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The account that each run ends with.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Balance {
    /// Messages in the source.
    pub found: u64,
    /// Those that are in the target.
    pub arrived: u64,
    /// Those that are only in the source, since the run stopped before them.
    pub left_behind: u64,
    /// Those that the target has confirmed, and may have lost since.
    pub unverified: u64,
    /// Those that have left the target again, by the rule that explains it.
    pub removed: BTreeMap<&'static str, u64>,
}

impl Balance {
    /// Notes messages of the source, which are left behind until they arrive.
    pub(crate) fn find(&mut self, count: u64) {
        self.found = self.found.saturating_add(count);
        self.left_behind = self.left_behind.saturating_add(count);
    }

    /// Of a source that does not tell its length beforehand, they are found only now.
    pub(crate) fn arrive(&mut self, count: u64) {
        self.find(count.saturating_sub(self.left_behind));
        self.left_behind -= count;
        self.arrived = self.arrived.saturating_add(count);
    }

    /// Notes that messages which had arrived are gone, by a rule or for no known reason.
    pub(crate) fn remove(&mut self, count: u64, rule: Option<&'static str>) {
        self.arrived = self.arrived.saturating_sub(count);
        if let Some(rule) = rule.filter(|_| count > 0) {
            *self.removed.entry(rule).or_default() += count;
        }
    }

    /// Notes that messages which had arrived may be lost. Those of an earlier import are found only now.
    pub(crate) fn unverify(&mut self, count: u64) {
        self.found = self.found.saturating_add(count.saturating_sub(self.arrived));
        self.arrived = self.arrived.saturating_sub(count);
        self.unverified = self.unverified.saturating_add(count);
    }

    /// Messages of which nothing is known.
    pub fn missing(&self) -> u64 {
        [self.arrived, self.left_behind, self.unverified]
            .iter()
            .chain(self.removed.values())
            .fold(self.found, |rest, n| rest.saturating_sub(*n))
    }
}

impl fmt::Display for Balance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "found {}, arrived {}, left behind {}", self.found, self.arrived, self.left_behind)?;
        if self.unverified > 0 {
            write!(f, ", unverified {}", self.unverified)?;
        }
        for (rule, count) in &self.removed {
            write!(f, ", removed {count} by {rule}")?;
        }
        match self.missing() {
            0 => Ok(()),
            count => write!(f, ", missing {count}"),
        }
    }
}

pub(crate) const TIME_TO_LIVE: &str = "their time to live";
pub(crate) const LENGTH_LIMIT: &str = "a length limit";
