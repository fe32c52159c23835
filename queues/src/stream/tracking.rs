//! The consumer offsets and publisher sequence numbers that a stream stores under names chosen by clients.
//!
//! Clients that draw a name for each connection would grow a table without end. So a large table forgets the names that
//! have long been unused, and a full one takes no new name until that has made room. A name in use is never given up
//! for a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use warren_proto::ids::MachineVersion;
use warren_proto::peer::StreamTracked;

use crate::quorum::MV11;

/// A table keeps this many names however old they are.
pub const KEPT_NAMES: usize = 16_384;
/// Further names are forgotten once they have been unused for a week.
pub(super) const UNUSED_MS: u64 = 7 * 24 * 3_600_000;
/// The most memory of one table. That is about 100,000 UUIDs, or 43,000 names of the greatest length.
pub(super) const MAX_BYTES: usize = 16 << 20;
/// The estimated memory of a name beyond its text.
pub(super) const NAME_OVERHEAD: usize = 128;

/// How close a stream is to its limits on names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Crowding {
    /// It forgets no name.
    #[default]
    Few,
    /// It forgets the names that have long been unused.
    Many,
    /// A table has less than a quarter of its room left.
    NearlyFull,
}

/// What became of a value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Stored,
    /// It was stored, and this name was forgotten for it. That happens only before machine version 11.
    Replaced(String),
    /// Its name is new, and the table is full.
    NoRoom,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Tracking {
    /// Value and time of the last use.
    values: BTreeMap<Arc<str>, (u64, u64)>,
    by_age: BTreeSet<(u64, Arc<str>)>,
    bytes: usize,
}

impl Tracking {
    pub fn from_rows(rows: &[StreamTracked]) -> Self {
        let mut tracking = Self::default();
        for row in rows {
            tracking.insert(&row.reference, row.value, row.updated_ms);
        }
        tracking
    }

    pub fn rows(&self) -> Vec<StreamTracked> {
        self.values
            .iter()
            .map(|(name, &(value, updated_ms))| StreamTracked { reference: name.to_string(), value, updated_ms })
            .collect()
    }

    pub fn get(&self, reference: &str) -> Option<u64> {
        self.values.get(reference).map(|(value, _)| *value)
    }

    /// Stores a client's value.
    pub fn set(&mut self, reference: &str, value: u64, now_ms: u64, version: MachineVersion) -> Outcome {
        let mut outcome = Outcome::Stored;
        if !self.values.contains_key(reference) {
            if version < MV11 && self.values.len() >= KEPT_NAMES {
                outcome = self.forget_oldest().map_or(Outcome::Stored, Outcome::Replaced);
            } else if version >= MV11 && self.bytes + bytes_of(reference) > MAX_BYTES {
                return Outcome::NoRoom;
            }
        }
        self.insert(reference, value, now_ms);
        outcome
    }

    /// Stores a value from a backup, even beyond the limit: the backup of a full table must fit beside the name under
    /// which the restore counts its chunks.
    pub fn restore(&mut self, reference: &str, value: u64, now_ms: u64, version: MachineVersion) {
        if self.set(reference, value, now_ms, version) == Outcome::NoRoom {
            self.insert(reference, value, now_ms);
        }
    }

    /// Notes that a client has asked for a name's value.
    pub fn touch(&mut self, reference: &str, now_ms: u64, version: MachineVersion) {
        if let Some(value) = self.get(reference).filter(|_| version >= MV11) {
            self.insert(reference, value, now_ms);
        }
    }

    /// When the next name is forgotten, unless it is used first.
    pub fn expires_at(&self) -> Option<u64> {
        let (used_ms, _) = self.by_age.first().filter(|_| self.values.len() > KEPT_NAMES)?;
        Some(used_ms.saturating_add(UNUSED_MS))
    }

    /// Forgets one name whose time is up, and returns it. No table has enough names for that before machine version 11.
    pub fn forget_unused(&mut self, now_ms: u64) -> Option<String> {
        if self.expires_at()? <= now_ms { self.forget_oldest() } else { None }
    }

    pub fn crowding(&self) -> Crowding {
        if self.bytes > MAX_BYTES / 4 * 3 {
            Crowding::NearlyFull
        } else if self.values.len() > KEPT_NAMES {
            Crowding::Many
        } else {
            Crowding::Few
        }
    }

    fn insert(&mut self, reference: &str, value: u64, now_ms: u64) {
        let name = match self.values.get_key_value(reference) {
            Some((name, &(_, before_ms))) => {
                self.by_age.remove(&(before_ms, Arc::clone(name)));
                Arc::clone(name)
            }
            None => {
                self.bytes += bytes_of(reference);
                Arc::from(reference)
            }
        };
        self.by_age.insert((now_ms, Arc::clone(&name)));
        self.values.insert(name, (value, now_ms));
    }

    fn forget_oldest(&mut self) -> Option<String> {
        let (_, oldest) = self.by_age.pop_first()?;
        self.values.remove(&oldest);
        self.bytes -= bytes_of(&oldest);
        Some(oldest.to_string())
    }
}

fn bytes_of(reference: &str) -> usize {
    NAME_OVERHEAD + reference.len()
}
