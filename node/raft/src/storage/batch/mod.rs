//! Turns one call of the driver into one RocksDB batch. It changes copies of the groups' indexes, which readers see
//! only once the batch is durable.

mod bodies;
mod snapshot;

use std::collections::hash_map::Entry as Slot;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{ColumnFamily, WriteBatch};
use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::batch::{self, SharedBody};
use warren_proto::ids::GroupId;
use warren_proto::peer::{StoredGroup, StoredRun, StoredRuns, StoredSegment};

use super::blobs::Pointers;
use super::bodies::{BodyTable, Head, encode_list};
use super::commit::Filled;
use super::index::{self, Index, Run, Staging};
use super::keys::{self, ENTRY_KEY, EntryKey, GroupKey};
use super::pages::Layout;
use super::split::Parts;
use super::{RocksStore, Segment, Writer, fail, shared, split, values};
use crate::log_store::{Entry, GroupRecord, StoreError, Write};
use crate::split_state::SplitState;

/// Bytes of one chunk of a snapshot in `snap`.
pub(super) const CHUNK: usize = 1 << 20;

/// A batch that is being filled. It updates the writer's counters at once and cannot undo that, so a batch that is not
/// written fails the store.
pub(super) struct Batch<'a> {
    pub writer: &'a mut Writer,
    pub batch: WriteBatch,
    log: &'a ColumnFamily,
    meta: &'a ColumnFamily,
    snap: &'a ColumnFamily,
    shared: &'a shared::SharedBlobs,
    bodies: &'a Mutex<BodyTable>,
    /// Read once, so that the whole batch is of one kind.
    has_new_formats: bool,
    /// Changed indexes; `None` = the group is deleted.
    changed: FxHashMap<GroupId, Option<Index>>,
    /// The rows that [`finish`](Self::finish) has to rewrite, by segment and group.
    rows: FxHashSet<(u32, GroupId)>,
    /// A scratch buffer for encoding values.
    value: Vec<u8>,
    /// The data of split entries, to be written before the batch.
    parts: Vec<(EntryKey, Parts)>,
    /// The entries that are durable in their streams' own blob files already.
    in_blobs: Pointers,
    /// What goes to shared blob files before the batch. Empty unless [`prepare`](Self::prepare) opened some.
    appends: Vec<shared::Append>,
}

impl RocksStore {
    pub(super) fn write_all(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.in_batch(|store, batch| batch.apply(store, writes))
    }

    /// Does the [first half](super::commit) of a write, while an earlier batch may still be syncing.
    pub(super) fn begin_all(&self, writes: &[Write]) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        self.check_failed(&mut writer)?;
        self.fill(&mut writer, |store, batch| batch.apply(store, writes))
    }

    pub(super) fn stage_entries(&self, group: GroupId, snapshot: u64, entries: &[Entry]) -> Result<(), StoreError> {
        self.in_batch(|store, batch| {
            batch.prepare(store, entries.iter());
            batch.stage(store, group, snapshot, entries)
        })
    }

    /// Fills, writes and publishes a batch, with nothing else under way.
    pub(super) fn in_batch(
        &self,
        fill: impl FnOnce(&RocksStore, &mut Batch<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut writer = self.lock_writer()?;
        self.fill(&mut writer, fill)?;
        self.settle(&mut writer)
    }

    /// Closes the open segment if it is full, then fills a batch and leaves it unsynced.
    fn fill(
        &self,
        writer: &mut Writer,
        fill: impl FnOnce(&RocksStore, &mut Batch<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let retired = self.shared.take_retired(writer.open);
        let full = writer.unflushed >= writer.segment_limit(&self.config, &self.space);
        if full {
            self.flush(writer, false)?;
        }

        let mut batch = self.batch(writer)?;
        if full {
            batch.close_segment(self);
        }
        let filled = fill(self, &mut batch).and_then(|()| batch.finish(self));
        let Batch { batch, changed, parts, appends, has_new_formats, .. } = batch;
        filled.inspect_err(|error| writer.failed = Some(error.to_string()))?;

        let files = self.shared.write(writer.open, appends, has_new_formats);
        let files = files.map_err(|error| fail(writer, format!("{}: blob file: {error}", self.path.display())))?;
        // Counting these bytes towards the segment's size also bounds the blob files, which end with their segment.
        writer.unflushed += files.bytes as usize;
        self.space.take(files.bytes);

        // The parts of split entries must be durable before the batch that points to them.
        parts.iter().try_for_each(|(key, data)| self.write_parts(writer, key, data))?;
        let changed = changed.into_iter().map(|(group, index)| (group, index.map(Arc::new))).collect();
        self.enqueue(writer, Filled { files, batch, changed, retired })
    }

    pub(super) fn batch<'a>(&'a self, writer: &'a mut Writer) -> Result<Batch<'a>, StoreError> {
        Ok(Batch {
            writer,
            batch: WriteBatch::default(),
            log: self.family(keys::LOG)?,
            meta: self.family(keys::META)?,
            snap: self.family(keys::SNAP)?,
            shared: &self.shared,
            bodies: &self.bodies,
            has_new_formats: self.has_new_formats(),
            changed: FxHashMap::default(),
            rows: FxHashSet::default(),
            value: Vec::new(),
            parts: Vec::new(),
            in_blobs: Pointers::default(),
            appends: Vec::new(),
        })
    }
}

impl Batch<'_> {
    fn apply(&mut self, store: &RocksStore, writes: &[Write]) -> Result<(), StoreError> {
        let in_blobs = store.blobs.write(self.writer.open, writes, store.config.sync)?;
        let is_inline = |group, entry: &Entry| !in_blobs.contains_key(&(group, entry.index, entry.term));
        let inline = writes.iter().filter_map(|write| match write {
            Write::Append(group, entries) => Some(entries.iter().filter(move |entry| is_inline(*group, entry))),
            _ => None,
        });
        self.prepare(store, inline.flatten());
        self.in_blobs = in_blobs;

        writes.iter().try_for_each(|write| match write {
            Write::Create(record) => self.create(store, record),
            Write::Append(group, entries) => self.append(store, *group, entries),
            Write::HardState(group, state) => {
                self.check_exists(store, *group)?;
                self.put_meta(GroupKey::HardState, *group, &values::hard_state(state));
                Ok(())
            }
            Write::Membership(group, membership) => {
                self.check_exists(store, *group)?;
                let value = values::message(&values::membership(membership));
                self.put_meta(GroupKey::Membership, *group, &value);
                Ok(())
            }
            Write::Snapshot(group, meta, state) => self.snapshot(store, *group, meta, &state.clone().into()),
            Write::SplitSnapshot(group, meta, state) if store.config.holds_messages => {
                self.snapshot(store, *group, meta, state)
            }
            Write::SplitSnapshot(group, meta, state) => self.snapshot(store, *group, meta, &state.to_bytes().into()),
            Write::Install(group, meta, state, held) => self.install(store, *group, meta, &state.clone().into(), *held),
            Write::Delete(group) => self.delete(store, *group),
        })
    }

    /// Opens shared blob files if these entries and their new bodies are worth it, and reserves memory for the rest.
    pub fn prepare<'e>(&mut self, store: &RocksStore, entries: impl Iterator<Item = &'e Entry>) {
        let mut accepted = Vec::new();
        let mut bodies = FxHashSet::default();
        let mut inline_bytes = 0;
        for entry in entries {
            let shared = self.shared_bodies(entry);
            bodies.extend(shared.iter().map(|(body, _)| body.key));
            let bytes = entry.data.len() - shared.iter().map(|(_, place)| place.len()).sum::<usize>();

            // Leave room for a hard state with each entry.
            inline_bytes += 3 * ENTRY_KEY;
            if store.config.holds_messages && shared.is_empty() && store.shared.accepts(entry) {
                accepted.push(bytes);
            } else if !store.splits(entry) {
                inline_bytes += bytes;
            }
        }

        let bodies = self.new_body_sizes(bodies);
        self.open_blob_files(&accepted, &bodies);
        if self.appends.is_empty() {
            inline_bytes += accepted.iter().chain(&bodies).filter(|bytes| **bytes <= split::THRESHOLD).sum::<usize>();
        }
        // Allocate the batch at its full size, because growing it would briefly hold the entries twice.
        if self.batch.is_empty() {
            self.batch = WriteBatch::with_capacity_bytes(inline_bytes + inline_bytes / 8);
        }
    }

    /// Opens shared blob files for entries and bodies of these sizes, unless the batch has some already.
    pub fn open_blob_files(&mut self, entries: &[usize], bodies: &[usize]) {
        if self.appends.is_empty() {
            self.appends = self.shared.begin(self.writer.open, entries, bodies);
        }
    }

    /// The batch's own copy of a group's index, with the changes so far.
    pub fn index(&mut self, store: &RocksStore, group: GroupId) -> Result<&mut Index, StoreError> {
        let slot = match self.changed.entry(group) {
            Slot::Occupied(slot) => slot.into_mut(),
            Slot::Vacant(slot) => slot.insert(self.writer.index(store, group).map(|i| Index::clone(&i))),
        };
        slot.as_mut().ok_or_else(|| StoreError::Write(format!("group {group} does not exist here")))
    }

    /// Refuses groups that do not exist, without copying their index.
    fn check_exists(&self, store: &RocksStore, group: GroupId) -> Result<(), StoreError> {
        let exists = match self.changed.get(&group) {
            Some(index) => index.is_some(),
            None => self.writer.index(store, group).is_some(),
        };
        if exists { Ok(()) } else { Err(StoreError::Write(format!("group {group} does not exist here"))) }
    }

    fn put_meta(&mut self, kind: GroupKey, group: GroupId, value: &[u8]) {
        self.batch.put_cf(self.meta, keys::group(kind, group), value);
    }

    /// Writes an entry into the open segment, in the cheapest form that is allowed. The caller adds the returned run to
    /// the group's index.
    pub fn put_entry(&mut self, store: &RocksStore, group: GroupId, entry: &Entry, staged: u64) -> Run {
        let shared = self.shared_bodies(entry);
        let Some(whole) = (!shared.is_empty()).then(|| batch::Batch::parse(entry.data.clone()).ok()).flatten() else {
            return self.put_stripped(store, group, entry, &[], staged);
        };

        let stripped = Entry { data: whole.without_shared_bodies(), ..*entry };
        let bodies: Vec<SharedBody> = shared.iter().map(|(body, _)| *body).collect();
        let run = self.put_stripped(store, group, &stripped, &bodies, staged);
        for (body, place) in shared {
            if !self.bodies.lock().is_intact(body.key) {
                self.put_body(body.key, entry.data.slice(place));
            }
        }
        run
    }

    /// Like [`put_entry`](Self::put_entry), for an entry whose data lacks `bodies`. It only refers to them.
    pub fn put_stripped(
        &mut self,
        store: &RocksStore,
        group: GroupId,
        entry: &Entry,
        bodies: &[SharedBody],
        staged: u64,
    ) -> Run {
        let segment = self.writer.open;
        let run = Run { first: entry.index, last: entry.index, term: entry.term, segment, staged };
        let key = EntryKey { segment, group, index: entry.index, term: entry.term, staged };

        self.value.clear();
        let mut pages: Option<Layout> = None;
        if !bodies.is_empty() {
            self.refer(group, &run, bodies);
            Head::put_table(bodies, &mut self.value);
            pages.insert(Layout::of_stripped(entry)).put_head(&mut self.value);
        } else if let Some(pointer) = self.in_blobs.get(&(group, entry.index, entry.term)) {
            pointer.encode(entry, &mut self.value);
            // Counting these bytes towards the segment's size also bounds the blob file, which ends with its segment.
            self.writer.unflushed += entry.data.len();
        } else if let Some(pointer) = store.shared.place(&mut self.appends, key, entry, self.has_new_formats) {
            pointer.encode(&mut self.value);
        } else if let Some(layout) = self.layout(store, group, entry) {
            layout.put_head(&mut self.value);
            pages = Some(layout);
        } else if store.splits(entry) {
            self.value = split::head(entry);
            self.parts.push((key, Parts::Slices(entry.data.clone())));
        } else {
            values::put_entry(entry.kind, &entry.data, &mut self.value);
        }

        let mut buf = [0; ENTRY_KEY + 8];
        self.batch.put_cf(self.log, key.encode(&mut buf), &self.value);
        let bytes = (ENTRY_KEY + values::ENTRY_HEADER + pages.as_ref().map_or(entry.data.len(), Layout::bytes)) as u64;
        match pages {
            Some(layout) if store.splits(entry) => self.parts.push((key, Parts::Pages(layout))),
            Some(layout) if layout.pages() > 0 => self.put_pages(key, &layout),
            _ => {}
        }

        *self.writer.open_bytes.entry(group).or_default() += bytes;
        self.count_written(bytes);
        run
    }

    /// Counts an entry or a body of the open segment, whose value has just been added to the batch.
    fn count_written(&mut self, bytes: u64) {
        let count = self.writer.segments.entry(self.writer.open).or_default();
        count.entries += 1;
        count.alive += 1;
        count.bytes += bytes;

        if self.value.len() > CHUNK {
            // Free a large buffer now, before the memtable makes another copy of the value.
            self.value = Vec::new();
        }
    }

    /// An entry's pages, if it is to have any. A group that wants blobs stores what it applies, and reads no command
    /// back.
    fn layout(&self, store: &RocksStore, group: GroupId, entry: &Entry) -> Option<Layout> {
        if store.config.holds_messages && !store.blobs.is_wanted(group) { Layout::of(entry) } else { None }
    }

    fn put_pages(&mut self, key: EntryKey, layout: &Layout) {
        for number in 0..layout.pages() {
            self.value.clear();
            layout.put_page(number, &mut self.value);
            self.batch.put_cf(self.log, split::part_key(&key, number), &self.value);
        }
        self.writer.open_pages.insert(key, layout.pages());
    }

    /// Marks entries of a run as dead. They must have been alive until now.
    ///
    /// In the open segment their keys are deleted, so that the flush skips them. A single delete is legal because each
    /// key was written once. A closed segment keeps its keys, and only its counter falls.
    pub fn mark_dead(&mut self, group: GroupId, run: &Run, dead: impl IntoIterator<Item = RangeInclusive<u64>>) {
        let open = run.segment == self.writer.open;
        let mut count = 0;
        for range in dead {
            count += range.end() - range.start() + 1;
            self.shared.catalog.lock().remove(group, run, &range);
            self.release_bodies(group, run, &range);
            if open {
                for index in range {
                    let key = EntryKey { segment: run.segment, group, index, term: run.term, staged: run.staged };
                    let mut buf = [0; ENTRY_KEY + 8];
                    self.batch.single_delete_cf(self.log, key.encode(&mut buf));
                    for number in 0..self.writer.open_pages.remove(&key).unwrap_or(0) {
                        self.batch.single_delete_cf(self.log, split::part_key(&key, number));
                    }
                }
            }
        }
        self.count_dead(run.segment, count);
    }

    fn count_dead(&mut self, segment: u32, count: u64) {
        self.writer.died += count;
        if let Some(segment) = self.writer.segments.get_mut(&segment) {
            segment.alive = segment.alive.saturating_sub(count);
        }
    }

    /// Removes a whole run from the log. `alive` lists its entries that had not died before.
    fn drop_run(&mut self, group: GroupId, run: &Run, alive: Vec<RangeInclusive<u64>>) {
        self.mark_dead(group, run, alive);
        self.note_row(run.segment, group);
    }

    /// Removes what was staged for a group.
    fn drop_staging(&mut self, group: GroupId) {
        for run in self.writer.staging.remove(&group).into_iter().flat_map(|staging| staging.runs) {
            self.drop_run(group, &run, vec![run.first..=run.last]);
        }
    }

    /// Schedules a row to be rewritten. The open segment has no rows.
    pub fn note_row(&mut self, segment: u32, group: GroupId) {
        if segment != self.writer.open {
            self.rows.insert((segment, group));
        }
    }

    fn create(&mut self, store: &RocksStore, record: &GroupRecord) -> Result<(), StoreError> {
        let group = record.group;
        if self.check_exists(store, group).is_ok() {
            return Err(StoreError::Write(format!("group {group} exists already")));
        }

        let founding = StoredGroup {
            me: record.me.0,
            init: record.init.clone(),
            founding: Some(values::membership(&record.founding)),
            founding_version: u32::from(record.founding_version.0),
        };
        self.put_meta(GroupKey::Member, group, &values::message(&founding));
        self.put_meta(GroupKey::HardState, group, &values::hard_state(&record.hard_state));
        let membership = values::message(&values::membership(&record.membership));
        self.put_meta(GroupKey::Membership, group, &membership);

        // A deleted member of this group may have listed its live commands while the deletion was under way. That list
        // must not prune the new member's entries, which reuse the same indexes.
        store.liveness.forget(group);
        self.changed.insert(group, Some(Index::default()));
        Ok(())
    }

    fn append(&mut self, store: &RocksStore, group: GroupId, entries: &[Entry]) -> Result<(), StoreError> {
        let Some(first) = entries.first().map(|e| e.index) else {
            return Ok(());
        };

        let index = self.index(store, group)?;
        if first <= index.floor || first > index.last() + 1 {
            let floor = index.floor;
            let last = index.last();
            return Err(StoreError::Write(format!("group {group}: append at {first} to a log of {floor}..={last}")));
        }
        if entries.iter().zip(first..).any(|(e, i)| e.index != i) {
            return Err(StoreError::Write(format!("group {group}: entries from {first} on are not contiguous")));
        }

        // A new leader's entries supersede the end of the log.
        let cut = index.truncate(first);
        for run in &cut {
            self.drop_run(group, run, vec![run.first..=run.last]);
        }

        let mut runs: Vec<Run> = Vec::with_capacity(1);
        for entry in entries {
            let run = self.put_entry(store, group, entry, 0);
            index::push(&mut runs, run);
        }
        self.writer.open_groups.insert(group);
        let index = self.index(store, group)?;
        runs.into_iter().for_each(|run| index.append(run));
        Ok(())
    }

    fn delete(&mut self, store: &RocksStore, group: GroupId) -> Result<(), StoreError> {
        let Ok(index) = self.index(store, group).map(|i| i.clone()) else {
            return Ok(());
        };

        // The batch is atomic, so a group is never half deleted.
        for kind in [GroupKey::Member, GroupKey::HardState, GroupKey::Membership, GroupKey::Snapshot] {
            self.batch.delete_cf(self.meta, keys::group(kind, group));
        }
        self.delete_chunks(group, &index);
        self.replace_blocks(group, &index, &SplitState::default());

        for run in &index.runs {
            let alive = index.alive_within(run.first, run.last);
            self.drop_run(group, run, alive);
        }
        self.drop_staging(group);

        store.liveness.forget(group);
        self.changed.insert(group, None);
        Ok(())
    }

    /// Closes the open segment and opens the next. The batch records what the closed one holds.
    pub fn close_segment(&mut self, store: &RocksStore) {
        let closed = self.writer.open;
        let groups = std::mem::take(&mut self.writer.open_groups);
        self.writer.open = closed + 1;
        self.writer.died = 0;
        self.writer.open_bytes.clear();
        self.writer.open_pages = FxHashMap::default();
        self.writer.segments.insert(closed + 1, Segment::default());

        let count = self.writer.segments.get(&closed).copied().unwrap_or_default();
        let value = values::message(&StoredSegment { entries: count.entries, bytes: count.bytes });
        self.batch.put_cf(self.meta, keys::segment(closed), value);
        self.batch.put_cf(self.meta, keys::OPEN_SEGMENT, values::open_segment(closed + 1));
        let blobs = self.shared.catalog.lock().close(closed);
        if !blobs.is_empty() {
            self.batch.put_cf(self.meta, keys::blob_list(closed), shared::encode_list(&blobs));
        }
        if let Some(list) = encode_list(&self.bodies.lock(), closed, std::mem::take(&mut self.writer.open_bodies)) {
            self.batch.put_cf(self.meta, keys::body_list(closed), list);
        }

        for group in groups {
            if self.writer.index(store, group).is_some() || self.changed.contains_key(&group) {
                self.rows.insert((closed, group));
            }
        }
    }

    /// Writes the rows of closed segments that changed.
    pub fn finish(&mut self, store: &RocksStore) -> Result<(), StoreError> {
        for (segment, group) in std::mem::take(&mut self.rows) {
            let key = keys::runs(segment, group);
            let published;
            let index = match self.changed.get(&group) {
                Some(changed) => changed.as_ref(),
                None => {
                    published = self.writer.index(store, group);
                    published.as_deref()
                }
            };
            match index.map(|i| stored_runs(i, self.writer.staging.get(&group), segment)) {
                Some(row) if !row.runs.is_empty() => self.batch.put_cf(self.meta, key, values::message(&row)),
                _ => self.batch.delete_cf(self.meta, key),
            }
        }
        Ok(())
    }
}

/// What a segment holds of a group. Entries staged for a snapshot that is not installed are listed too: until then
/// recovery takes no notice of them.
pub(super) fn stored_runs(index: &Index, staging: Option<&Staging>, segment: u32) -> StoredRuns {
    let staged = staging.into_iter().flat_map(|s| &s.runs);
    let runs = index.runs.iter().chain(staged).filter(|r| r.segment == segment);
    StoredRuns {
        runs: runs.map(|r| StoredRun { first: r.first, last: r.last, term: r.term, staged: r.staged }).collect(),
    }
}
