//! The ledger from which every tool that moves messages prints its balance.
//!
//! Each message that was found is in exactly one place, and each entry moves messages from one place to another:
//!
//! ```text
//!            find            take          confirm           unverify, remove, miss
//! (source) ───────▶ left ──────────▶ taken ───────▶ arrived ────────────────────────▶
//!                  behind ◀──────────
//!                     │    give_back
//!                     └────────────────────────────────────────────────────────────▶
//!                                          depart, lose
//! ```
//!
//! A source need not tell its length beforehand, so messages that leave it are found then at the latest. But a tool
//! knows what it has taken, and settling more than that is a bug.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Removed;

/// How a message has left the source without the tool. The tool does not answer for these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// Another consumer got it.
    Consumed,
    /// Its time to live has passed.
    Expired,
    /// A length limit has pushed it out.
    Evicted,
    /// Its queue was purged or deleted, or the source does not tell.
    Other,
}

/// What became of the messages that a tool has found. The HTTP API shows it as `balance`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    found: u64,
    arrived: u64,
    left_behind: u64,
    unverified: u64,
    /// Those that have left the target again, by the rule that explains it.
    removed: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    removed_in_source: BTreeMap<Departure, u64>,
    #[serde(skip_serializing_if = "is_default")]
    missing: u64,
    /// Those that the target has neither confirmed nor refused yet.
    #[serde(skip_serializing_if = "is_default")]
    taken: u64,
    /// This and the next are remarks on the arrived ones, and no places of their own.
    #[serde(skip_serializing_if = "is_default")]
    raced: u64,
    #[serde(skip_serializing_if = "is_default")]
    removed_since: Removed,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Ledger {
    /// All messages, whatever became of them.
    pub fn found(&self) -> u64 {
        self.found
    }

    /// Those that the target has confirmed, and of which no loss is known.
    pub fn arrived(&self) -> u64 {
        self.arrived
    }

    /// Those that are only in the source.
    pub fn left_behind(&self) -> u64 {
        self.left_behind
    }

    /// Enters messages of the source, which are left behind until something else becomes of them.
    pub fn find(&mut self, count: u64) {
        self.left_behind += self.admit(count);
        self.check();
    }

    /// The tool has read messages for the target.
    pub fn take(&mut self, count: u64) {
        self.taken += self.leave_source(count);
        self.check();
    }

    /// The target has confirmed taken messages.
    pub fn confirm(&mut self, count: u64) {
        self.arrived += self.settle(count);
        self.check();
    }

    /// Taken messages stay in the source, because the target has refused them or the tool has returned them.
    pub fn give_back(&mut self, count: u64) {
        self.left_behind += self.settle(count);
        self.check();
    }

    /// Asserts that each taken message was confirmed or given back.
    pub fn assert_settled(&self) {
        debug_assert_eq!(self.taken, 0, "{self:?}");
    }

    /// Takes and confirms in one step.
    pub fn arrive(&mut self, count: u64) {
        self.arrived += self.leave_source(count);
        self.check();
    }

    /// The target was thrown away, so all that had arrived is only in the source again.
    pub fn discard_arrived(&mut self) {
        self.left_behind += std::mem::take(&mut self.arrived);
        self.check();
    }

    /// The source's own clients, operators or rules have removed messages.
    pub fn depart(&mut self, count: u64, how: Departure) {
        if let count @ 1.. = self.leave_source(count) {
            *self.removed_in_source.entry(how).or_default() += count;
        }
        self.check();
    }

    /// The source has lost messages.
    pub fn lose(&mut self, count: u64) {
        self.missing += self.leave_source(count);
        self.check();
    }

    /// Messages that had arrived have left the target by a rule, or else for no known reason.
    pub fn remove(&mut self, count: u64, rule: Option<&str>) {
        let count = count.min(self.arrived);
        self.arrived -= count;
        match rule {
            Some(rule) if count > 0 => *self.removed.entry(rule.to_owned()).or_default() += count,
            _ => self.missing += count,
        }
        self.check();
    }

    /// The target may have lost messages that had arrived. Those of an earlier run are found only now.
    pub fn unverify(&mut self, count: u64) {
        let known = count.min(self.arrived);
        self.arrived -= known;
        self.unverified += known + self.admit(count - known);
        self.check();
    }

    /// The same for messages that are known to be none of this run's.
    pub fn unverify_earlier(&mut self, count: u64) {
        self.unverified += self.admit(count);
        self.check();
    }

    /// Remarks that a client of the source may have got messages which have arrived too.
    pub fn note_raced(&mut self, count: u64) {
        self.raced = self.raced.saturating_add(count);
    }

    /// Remarks on what the target's own limits have removed. Other publishers' messages can be among them.
    pub fn note_removed_since(&mut self, removed: Removed) {
        self.removed_since = self.removed_since + removed;
    }

    /// Counts can come from a file. No place has more than `found`, so capping that keeps all of them from overflowing.
    fn admit(&mut self, count: u64) -> u64 {
        let count = count.min(u64::MAX - self.found);
        self.found += count;
        count
    }

    fn leave_source(&mut self, count: u64) -> u64 {
        let known = count.min(self.left_behind);
        self.left_behind -= known;
        known + self.admit(count - known)
    }

    fn settle(&mut self, count: u64) -> u64 {
        debug_assert!(count <= self.taken, "{count} messages were not taken: {self:?}");
        let count = count.min(self.taken);
        self.taken -= count;
        count
    }

    fn check(&self) {
        let places = [self.left_behind, self.taken, self.arrived, self.unverified, self.missing];
        let removed = self.removed.values().chain(self.removed_in_source.values());
        debug_assert_eq!(places.iter().chain(removed).sum::<u64>(), self.found, "{self:?}");
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Count taken messages as left behind, because the source keeps them until the target confirms.
        write!(f, "found {}, arrived {}, left behind {}", self.found, self.arrived, self.left_behind + self.taken)?;
        if self.unverified > 0 {
            write!(f, ", unverified {}", self.unverified)?;
        }

        for (how, count) in &self.removed_in_source {
            let cause = match how {
                Departure::Consumed => "consumers",
                Departure::Expired => "their time to live",
                Departure::Evicted => "a length limit",
                Departure::Other => "its clients or rules",
            };
            write!(f, ", removed {count} in the source by {cause}")?;
        }
        for (rule, count) in &self.removed {
            write!(f, ", removed {count} by {rule}")?;
        }
        if self.missing > 0 {
            write!(f, ", missing {}", self.missing)?;
        }

        if self.raced > 0 {
            write!(f, ", {} may have been consumed in the source too", self.raced)?;
        }
        let Removed { evicted, expired } = self.removed_since;
        if evicted > 0 || expired > 0 {
            write!(
                f,
                "; the target has since removed {evicted} by a length limit and {expired} by their time to live"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Where one message is. The model keeps each message, where the ledger keeps counts.
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Place {
        Source,
        Taken,
        Arrived,
        Unverified,
        Departed,
        Removed,
        Missing,
    }

    type Entry = (fn(&mut Ledger, u64), Place, Place);

    const ENTRIES: [Entry; 9] = [
        (Ledger::take, Place::Source, Place::Taken),
        (Ledger::confirm, Place::Taken, Place::Arrived),
        (Ledger::give_back, Place::Taken, Place::Source),
        (Ledger::arrive, Place::Source, Place::Arrived),
        (Ledger::lose, Place::Source, Place::Missing),
        (Ledger::unverify, Place::Arrived, Place::Unverified),
        (|ledger, count| ledger.depart(count, Departure::Expired), Place::Source, Place::Departed),
        (|ledger, count| ledger.remove(count, Some("a rule")), Place::Arrived, Place::Removed),
        (|ledger, count| ledger.remove(count, None), Place::Arrived, Place::Missing),
    ];

    proptest! {
        #[test]
        fn each_message_is_found_once_and_is_in_one_place(
            total in 0..200_usize,
            announced in 0..200_usize,
            entries in prop::collection::vec((0..ENTRIES.len(), 0..20_usize), 0..60),
        ) {
            let mut messages = vec![Place::Source; total];
            let mut seen = announced.min(total);
            let mut ledger = Ledger::default();
            ledger.find(seen as u64);

            for (entry, most) in entries {
                let (enter, from, to) = ENTRIES[entry];
                let mut count = 0;
                for (at, place) in messages.iter_mut().enumerate().filter(|(_, place)| **place == from).take(most) {
                    *place = to;
                    seen = seen.max(at + 1);
                    count += 1;
                }
                enter(&mut ledger, count);

                let at = |place| messages[..seen].iter().filter(|found| **found == place).count() as u64;
                prop_assert_eq!(ledger.found, seen as u64);
                prop_assert_eq!(
                    [ledger.left_behind, ledger.taken, ledger.arrived, ledger.unverified, ledger.missing],
                    [Place::Source, Place::Taken, Place::Arrived, Place::Unverified, Place::Missing].map(at)
                );
                prop_assert_eq!(ledger.removed.values().sum::<u64>(), at(Place::Removed));
                prop_assert_eq!(ledger.removed_in_source.values().sum::<u64>(), at(Place::Departed));
            }
        }
    }

    #[test]
    fn counts_from_a_damaged_file_do_not_overflow() {
        let mut ledger = Ledger::default();
        ledger.find(u64::MAX);
        ledger.find(u64::MAX);
        ledger.arrive(5);
        ledger.unverify(u64::MAX);
        assert_eq!((ledger.found, ledger.left_behind, ledger.unverified), (u64::MAX, u64::MAX - 5, 5));
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "were not taken")]
    fn a_confirm_of_what_was_not_taken_is_a_bug() {
        let mut ledger = Ledger::default();
        ledger.take(1);
        ledger.confirm(2);
    }
}
