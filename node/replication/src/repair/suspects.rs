//! The log entries that are damaged, or near which a read has failed.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use warren_proto::ids::GroupId;
use warren_raft::storage::Verified;

/// A group is listed from the first failed read until each of its suspects has been verified or replaced.
#[derive(Default)]
pub(super) struct Suspects(Mutex<BTreeMap<GroupId, Case>>);

/// The damage of one replica.
#[derive(Default)]
pub(super) struct Case {
    /// The indexes to verify, including those that are confirmed.
    open: BTreeSet<u64>,
    /// Those that the last verification found damaged.
    confirmed: BTreeSet<u64>,
    /// What the first failed read met.
    pub cause: String,
    /// The entries that were found damaged, each counted once.
    pub found: u64,
    is_stalled: bool,
}

impl Case {
    fn check_invariants(&self) {
        assert!(self.confirmed.is_subset(&self.open), "a damaged entry is no longer a suspect");
        assert!(self.confirmed.len() as u64 <= self.found, "a damaged entry was not counted");
    }
}

impl Suspects {
    /// Returns whether any of the indexes is new.
    pub fn add(&self, group: GroupId, indexes: Vec<u64>, cause: String) -> bool {
        let mut cases = self.0.lock();
        let case = cases.entry(group).or_insert_with(|| Case { cause, ..Case::default() });
        let before = case.open.len();
        case.open.extend(indexes);
        case.open.len() > before
    }

    pub fn groups(&self) -> Vec<GroupId> {
        self.0.lock().keys().copied().collect()
    }

    /// The lowest suspect from an index on.
    pub fn first_from(&self, group: GroupId, from: u64) -> Option<u64> {
        self.0.lock().get(&group)?.open.range(from..).next().copied()
    }

    /// Takes the outcome of a step of verification that began at `first`. Returns how many of its damaged entries are
    /// new, and how many were found before them.
    pub fn confirm(&self, group: GroupId, first: u64, verified: &Verified) -> (u64, u64) {
        let mut cases = self.0.lock();
        let Some(case) = cases.get_mut(&group) else { return (0, 0) };
        let damaged = || verified.damaged.iter().map(|(index, _)| *index);
        let new = damaged().filter(|index| !case.confirmed.contains(index)).count() as u64;

        let covered = first..verified.next.unwrap_or(u64::MAX);
        for indexes in [&mut case.open, &mut case.confirmed] {
            indexes.retain(|index| !covered.contains(index));
            indexes.extend(damaged());
        }
        // After finding new damage, also suspect the next entry. Damage often spans many entries, as when a file is
        // missing.
        case.open.extend(verified.next.filter(|_| new > 0));

        let earlier = case.found;
        case.found += new;
        if warren_env::is_simulated() {
            case.check_invariants();
        }
        (new, earlier)
    }

    /// These entries were replaced.
    pub fn clear(&self, group: GroupId, indexes: &[u64]) {
        if let Some(case) = self.0.lock().get_mut(&group) {
            for index in indexes {
                case.open.remove(index);
                case.confirmed.remove(index);
            }
        }
    }

    /// Notes that the repair has to wait. Returns false if that was known.
    pub fn stall(&self, group: GroupId) -> bool {
        self.0.lock().get_mut(&group).is_some_and(|case| !std::mem::replace(&mut case.is_stalled, true))
    }

    /// Takes a group off the list if it has no suspect left.
    pub fn close(&self, group: GroupId) -> Option<Case> {
        let mut cases = self.0.lock();
        let case = cases.get(&group)?;
        if warren_env::is_simulated() {
            case.check_invariants();
        }
        case.open.is_empty().then(|| cases.remove(&group))?
    }

    /// Takes a group off the list, whatever it has left.
    pub fn remove(&self, group: GroupId) -> Option<Case> {
        self.0.lock().remove(&group)
    }
}
