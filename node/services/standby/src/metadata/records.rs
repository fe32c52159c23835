//! The primary's records as of the last reading, with undo steps that lead back to earlier readings.
//!
//! A node of the primary can only tell what has changed since a reading that it gave itself. Behind a load balancer
//! that is seldom the last one, so each of the recent readings can be the base of the next.

use std::collections::{BTreeMap, VecDeque};

use warren_metastore::records::Portable;
use warren_metastore::tree::Path;

use crate::error::{Error, Result};
use crate::protocol::Reading;

/// Earlier readings that are kept. A node that gave none of them sends all records again.
const KEPT_READINGS: usize = 32;

/// By path, with `None` for no record.
type Changes = BTreeMap<Path, Option<Portable>>;

#[derive(Default)]
pub struct Records {
    current: BTreeMap<Path, Portable>,
    revision: Option<u64>,
    /// The revision of each earlier reading, and what restores it from the next one. The oldest is first.
    earlier: VecDeque<(u64, Changes)>,
}

impl Records {
    pub fn current(&self) -> &BTreeMap<Path, Portable> {
        &self.current
    }

    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// The newest is first.
    pub fn earlier_revisions(&self) -> Vec<u64> {
        self.earlier.iter().rev().map(|(revision, _)| *revision).collect()
    }

    /// Takes a reading whole, or not at all. Returns the paths whose records have changed.
    pub fn load(&mut self, reading: &Reading) -> Result<Vec<Path>> {
        let mut changes = self.back_to_base(reading)?;
        for row in &reading.rows {
            let (path, record) = Portable::from_row(row)?;
            changes.insert(path, record);
        }
        changes.retain(|path, record| self.current.get(path) != record.as_ref());

        let mut undo = Changes::new();
        for (path, record) in changes {
            let before = match record {
                Some(record) => self.current.insert(path.clone(), record),
                None => self.current.remove(&path),
            };
            undo.insert(path, before);
        }
        let paths = undo.keys().cloned().collect();

        match self.revision.replace(reading.revision) {
            Some(previous) if previous != reading.revision => self.earlier.push_back((previous, undo)),
            // The same revision came with different contents, so the primary's history has changed. Discard the earlier
            // readings.
            Some(_) if !undo.is_empty() => self.earlier.clear(),
            Some(_) | None => {}
        }
        if self.earlier.len() > KEPT_READINGS {
            self.earlier.pop_front();
        }

        if cfg!(test) || warren_env::is_simulated() {
            self.check_invariants();
        }
        Ok(paths)
    }

    /// Panics unless the earlier readings are bounded, and the newest of them undoes only what has changed.
    fn check_invariants(&self) {
        assert!(self.earlier.len() <= KEPT_READINGS, "too many readings are kept");

        let Some((revision, undo)) = self.earlier.back() else { return };
        assert_ne!(Some(*revision), self.revision, "the current reading is also an earlier one");
        for (path, before) in undo {
            assert!(self.current.get(path) != before.as_ref(), "{path:?} has an undo record and no change");
        }
    }

    /// The changes that lead to the records which the reading's rows apply to.
    fn back_to_base(&self, reading: &Reading) -> Result<Changes> {
        if reading.is_full {
            return Ok(self.current.keys().map(|path| (path.clone(), None)).collect());
        }
        let Some(base) = reading.base.filter(|base| Some(*base) != self.revision) else { return Ok(Changes::new()) };

        // Undo the readings since the base first, because the rows do not mention a record that was created and deleted
        // since then.
        let first = self.earlier.iter().rposition(|(revision, _)| *revision == base).ok_or(Error::Malformed)?;
        let mut changes = Changes::new();
        for (_, undo) in self.earlier.range(first..).rev() {
            changes.extend(undo.clone());
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::{Claim, Record, User};
    use warren_metastore::tree::Tree;

    use super::*;

    fn user(name: &str) -> Path {
        Claim::User(name).object()
    }

    fn reading(revision: u64, base: Option<u64>, created: &[&str], deleted: &[&str]) -> Reading {
        let tree = Tree::default();
        let node = tree.node(&Path::new(Vec::new())).unwrap();
        let row = |name: &str, content| Portable::to_row(user(name).components(), content);
        let created = created.iter().map(|name| row(name, Some((node, User::default().encode()))));
        let rows = created.chain(deleted.iter().map(|name| row(name, None))).collect();
        Reading { revision, base, is_full: base.is_none(), rows, ..Reading::default() }
    }

    #[test]
    fn a_reading_can_build_on_any_recent_one() {
        let mut records = Records::default();
        records.load(&reading(1, None, &["a"], &[])).unwrap();
        records.load(&reading(2, Some(1), &["fleeting"], &[])).unwrap();
        records.load(&reading(3, Some(2), &["b"], &[])).unwrap();

        // The node that gave the first reading never saw the user that has come and gone.
        assert_eq!(records.load(&reading(4, Some(1), &["b"], &[])).unwrap(), [user("fleeting")]);
        assert_eq!(records.load(&reading(5, Some(2), &["b", "c"], &["fleeting"])).unwrap(), [user("c")]);
        assert_eq!(records.load(&reading(6, None, &["b", "c"], &[])).unwrap(), [user("a")]);
        assert_eq!(records.earlier_revisions(), [5, 4, 3, 2, 1]);

        assert!(records.load(&reading(7, Some(0), &["d"], &[])).is_err());
        assert_eq!(records.current().keys().cloned().collect::<Vec<_>>(), ["b", "c"].map(user));
    }
}
