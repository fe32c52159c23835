//! The changes that concern [shared bodies](crate::storage::bodies).

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use rustc_hash::FxHashSet;
use warren_proto::batch::{self, BodyKey, SharedBody};
use warren_proto::ids::{GroupId, Reference};

use super::Batch;
use crate::log_store::{Entry, EntryKind};
use crate::storage::bodies::{self, Owner, Place};
use crate::storage::index::Run;
use crate::storage::keys::{self, ENTRY_KEY};

impl Batch<'_> {
    /// The bodies that are to be stored apart from an entry, with their places in its data.
    pub(super) fn shared_bodies(&self, entry: &Entry) -> Vec<(SharedBody, Range<usize>)> {
        let may_share = self.has_new_formats && entry.kind == EntryKind::Commands;
        if may_share { batch::shared_bodies(&entry.data) } else { Vec::new() }
    }

    /// The sizes of those among `keys` that have to be written, each once.
    pub(super) fn new_body_sizes(&self, keys: FxHashSet<BodyKey>) -> Vec<usize> {
        let table = self.bodies.lock();
        keys.into_iter().filter(|key| !table.is_intact(*key)).map(|key| key.length as usize).collect()
    }

    /// Counts the references of an entry that goes to the open segment.
    pub(super) fn refer(&mut self, group: GroupId, run: &Run, bodies: &[SharedBody]) {
        let owner = Owner { segment: run.segment, group, staged: run.staged };
        let mut table = self.bodies.lock();
        bodies.iter().for_each(|body| table.refer(owner, Reference::new(run.first, body.position), body.key));
    }

    /// Writes a body that has references into the open segment, and frees its old place.
    pub fn put_body(&mut self, key: BodyKey, body: Bytes) {
        let segment = self.writer.open;
        let blob = self.shared.place_body(&mut self.appends, segment, &body);
        let old = self.bodies.lock().set_place(key, Place { segment, blob });
        // A damaged body can be in the open segment. Its key must be deleted before it is written again.
        old.inspect(|old| self.free_body(key, *old));

        self.value.clear();
        bodies::put_value(blob, &body, &mut self.value);
        self.batch.put_cf(self.log, keys::body(segment, key), &self.value);
        self.writer.open_bodies.push(key);
        self.count_written((ENTRY_KEY + body.len()) as u64);
    }

    /// Removes the references of dead entries, and frees the bodies that had no others.
    pub(super) fn release_bodies(&mut self, group: GroupId, run: &Run, dead: &RangeInclusive<u64>) {
        let freed = self.bodies.lock().release(group, run, dead);
        freed.into_iter().for_each(|(key, place)| self.free_body(key, place));
    }

    fn free_body(&mut self, key: BodyKey, Place { segment, blob }: Place) {
        if segment == self.writer.open {
            self.batch.single_delete_cf(self.log, keys::body(segment, key));
        }
        if blob.is_some() {
            self.shared.catalog.lock().remove_body(segment);
        }
        self.count_dead(segment, 1);
    }
}
