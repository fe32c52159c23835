//! Bounds the entries that were read from disk for followers and are still in memory.
//!
//! Raft's own flow control counts messages per follower, whatever their size and however many groups there are.

use bytes::Bytes;

use crate::log_store::Entry;
use crate::meter::{Charge, Meter};

/// One reader's access to a limit that all readers of a driver share.
///
/// A reader that holds something stops at half the limit, and one read counts for at most the other half. So a long
/// catch-up alone never locks out a group that needs one entry to commit.
#[derive(Debug, Clone)]
pub struct ReadQuota {
    all: Meter,
    own: Meter,
}

impl ReadQuota {
    pub(crate) fn new(all: &Meter) -> Self {
        ReadQuota { all: all.clone(), own: Meter::new(all.limit().div_ceil(2)) }
    }

    /// Whether the reader may read now.
    pub(crate) fn has_room(&self) -> bool {
        self.all.used() < if self.own.used() == 0 { self.all.limit() } else { self.own.limit() }
    }

    /// Counts a read of `bytes` until the last reference to the data of `entry`, which is part of it, is dropped.
    pub(crate) fn charge(&self, entry: &mut Entry, bytes: usize) {
        let bytes = bytes.min(self.own.limit());
        let charges = [self.all.charge(bytes), self.own.charge(bytes)];
        entry.data = Bytes::from_owner(Charged { data: std::mem::take(&mut entry.data), _charges: charges });
    }
}

struct Charged {
    data: Bytes,
    _charges: [Charge; 2],
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_store::EntryKind;

    fn read(quota: &ReadQuota) -> Entry {
        let mut entry = Entry { index: 1, term: 1, kind: EntryKind::Commands, data: vec![0; 1000].into() };
        quota.charge(&mut entry, 1000);
        entry
    }

    #[test]
    fn one_reader_leaves_room_for_another_and_a_read_counts_while_any_of_it_is_held() {
        let all = Meter::new(100);
        let [first, second, third] = [(); 3].map(|()| ReadQuota::new(&all));
        let part = read(&first).data.slice(..1);
        assert!(!first.has_room() && second.has_room());
        let _held = read(&second);
        assert!(!third.has_room());
        drop(part);
        assert!(third.has_room());
    }
}
