//! The consumer offsets and publisher sequence numbers that a stream stores under names chosen by clients.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::peer::StreamTracked;

/// References of up to 255 bytes in one table. Beyond it the least recently updated is forgotten.
pub(super) const MAX_REFERENCES: usize = 16_384;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Tracking {
    /// Value and time of the last update.
    values: BTreeMap<String, (u64, u64)>,
    by_age: BTreeSet<(u64, String)>,
}

impl Tracking {
    pub fn from_rows(rows: &[StreamTracked]) -> Self {
        let mut tracking = Self::default();
        for row in rows {
            tracking.set(&row.reference, row.value, row.updated_ms);
        }
        tracking
    }

    pub fn rows(&self) -> Vec<StreamTracked> {
        self.values
            .iter()
            .map(|(name, &(value, updated_ms))| StreamTracked { reference: name.clone(), value, updated_ms })
            .collect()
    }

    pub fn get(&self, reference: &str) -> Option<u64> {
        self.values.get(reference).map(|(value, _)| *value)
    }

    /// Returns the reference that was forgotten to make room, if any.
    pub fn set(&mut self, reference: &str, value: u64, now_ms: u64) -> Option<String> {
        let mut forgotten = None;
        if let Some((_, before)) = self.values.insert(reference.to_owned(), (value, now_ms)) {
            self.by_age.remove(&(before, reference.to_owned()));
        } else if self.values.len() > MAX_REFERENCES
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.values.remove(&oldest);
            forgotten = Some(oldest);
        }
        self.by_age.insert((now_ms, reference.to_owned()));
        forgotten
    }
}
