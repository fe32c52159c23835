//! Rebuilds the groups' indexes when a store opens.
//!
//! Closed segments are known from their rows in `meta`. The one that was open is scanned key by key and closed at once,
//! so that no segment is written by two processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use rocksdb::{DB, ReadOptions, WriteBatch, WriteOptions};
use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, Reference};
use warren_proto::peer::{StoredRuns, StoredSegment};

use super::batch::stored_runs;
use super::bodies::{self, BodyTable, Head, Owner, Place};
use super::index::{self, Index, MAX_INDEX, Run};
use super::keys::{self, EntryKey};
use super::read::{group_ids, read_live, stored_snapshot};
use super::shared::{self, Blob, Catalog, Lengths};
use super::state_blocks::BlockList;
use super::values::{self, corrupt};
use super::{Segment, family, read_error, split, write_error};
use crate::log_store::StoreError;

/// What a store starts with.
pub(super) struct Recovered {
    pub groups: FxHashMap<GroupId, Arc<Index>>,
    pub segments: BTreeMap<u32, Segment>,
    pub open: u32,
    /// The alive entries in shared blob files.
    blobs: Vec<Blob>,
    pub bodies: BodyTable,
}

/// What the keys of the segment that was open say, and a closed segment's lists would.
#[derive(Default)]
struct OpenLists {
    blobs: Vec<Blob>,
    bodies: bodies::List,
}

impl Recovered {
    /// The alive records of the shared blob files.
    pub fn catalog(&self) -> Catalog {
        let mut catalog = Catalog::default();
        self.blobs.iter().for_each(|blob| catalog.insert(*blob));
        for (key, place) in self.bodies.bodies() {
            if let Some(Place { segment, blob: Some(position) }) = place {
                catalog.insert_body(segment, position, key.length.into());
            }
        }
        catalog
    }

    /// The alive entries for which a blob file is missing or too short. Marks such bodies as damaged.
    pub fn find_incomplete(&mut self, lengths: &Lengths) -> BTreeMap<GroupId, Vec<u64>> {
        let mut incomplete: BTreeMap<GroupId, Vec<u64>> = BTreeMap::new();
        for Blob { key, pointer } in &self.blobs {
            if !lengths.covers(key.segment, pointer.position(), pointer.record_bytes()) {
                incomplete.entry(key.group).or_default().push(key.index);
            }
        }

        let is_whole = |key: BodyKey, Place { segment, blob }: Place| {
            blob.is_none_or(|position| lengths.covers(segment, position, key.length.into()))
        };
        let lost = self.bodies.bodies().filter(|(key, place)| !place.is_some_and(|place| is_whole(*key, place)));
        let lost: Vec<_> = lost.collect();
        lost.iter().for_each(|(key, place)| self.bodies.mark_damaged(*key, *place));

        let lost: FxHashSet<BodyKey> = lost.into_iter().map(|(key, _)| key).collect();
        for (owner, references) in self.bodies.references(0..=u32::MAX).filter(|_| !lost.is_empty()) {
            for (command, _) in references.filter(|(_, key)| lost.contains(key)) {
                incomplete.entry(owner.group).or_default().push(command.index());
            }
        }

        for indexes in incomplete.values_mut() {
            indexes.sort_unstable();
            indexes.dedup();
        }
        incomplete
    }
}

pub(super) fn recover(db: &DB) -> Result<Recovered, StoreError> {
    check_layout(db)?;

    // The floors come first, since they decide which entries are alive.
    let mut groups = FxHashMap::default();
    for group in group_ids(db)? {
        groups.insert(group, floor_of(db, group)?);
    }
    let mut segments = closed_segments(db)?;
    let stale = read_rows(db, &segments, &mut groups)?;

    let stored = open_segment(db)?;
    let was_open = stored.unwrap_or(1);
    if was_open == u32::MAX {
        return Err(corrupt("invalid open segment number"));
    }
    if let Some((closed, _)) = segments.range(was_open..).next() {
        return Err(corrupt(format_args!("segment {closed} is closed, and {was_open} was open")));
    }

    let mut lists = OpenLists::default();
    let scanned = scan_open(db, was_open, &mut segments, &mut groups, &mut lists)?;
    for (group, index) in &mut groups {
        sort_and_check(*group, index)?;
    }

    for index in groups.values() {
        for run in &index.runs {
            if let Some(segment) = segments.get_mut(&run.segment) {
                segment.alive += index.alive_in(run);
            }
        }
    }

    let is_alive = |blob: &Blob| groups.get(&blob.key.group).is_some_and(|index| index.holds(&blob.key));
    lists.blobs.retain(is_alive);
    let mut blobs = lists.blobs.clone();
    for_each_blob(db, |blob| blobs.extend(is_alive(&blob).then_some(blob)))?;

    let bodies = recover_bodies(db, &groups, &lists.bodies)?;
    for place in bodies.bodies().filter_map(|(_, place)| place) {
        segments.entry(place.segment).and_modify(|segment| segment.alive += 1);
    }

    // The lists of the scanned segment are written in the batch that closes it.
    let meta = family(db, keys::META)?;
    let mut batch = WriteBatch::default();
    if !lists.blobs.is_empty() {
        batch.put_cf(meta, keys::blob_list(was_open), shared::encode_list(&lists.blobs));
    }
    if let Some(list) = bodies::encode_list(&bodies, was_open, lists.bodies.places.iter().map(|(key, _)| *key)) {
        batch.put_cf(meta, keys::body_list(was_open), list);
    }

    let open = stored.map_or(1, |was_open| was_open + 1);
    write_rows(db, batch, scanned.then_some(was_open), open, &stale, &segments, &groups)?;
    segments.insert(open, Segment::default());
    let groups = groups.into_iter().map(|(group, index)| (group, Arc::new(index))).collect();
    Ok(Recovered { groups, segments, open, blobs, bodies })
}

/// Counts the references of the alive entries, and finds their bodies.
fn recover_bodies(db: &DB, groups: &FxHashMap<GroupId, Index>, open: &bodies::List) -> Result<BodyTable, StoreError> {
    let is_alive = |owner: &Owner, at: u64| {
        let index = groups.get(&owner.group).filter(|index| index.is_alive(at));
        let run = index.and_then(|index| index.run_of(at));
        run.is_some_and(|run| (run.segment, run.staged) == (owner.segment, owner.staged))
    };

    let mut table = BodyTable::default();
    let mut places = Vec::new();
    let mut add = |list: &bodies::List| {
        places.extend_from_slice(&list.places);
        for (owner, command, key) in list.references.iter().filter(|(owner, at, _)| is_alive(owner, at.index())) {
            table.refer(*owner, *command, *key);
        }
    };
    for_each_body_list(db, |list| add(&list))?;
    add(open);

    // The segments ascend, so a body that was copied forward, or freed and written again, ends at its newest place.
    for (key, place) in places {
        table.set_place(key, place);
    }
    Ok(table)
}

/// Refuses a layout that this binary does not know; marks a new database.
fn check_layout(db: &DB) -> Result<(), StoreError> {
    let meta = family(db, keys::META)?;
    match db.get_cf(meta, keys::FORMAT).map_err(read_error)?.as_deref() {
        Some([values::LAYOUT]) => Ok(()),
        Some(other) => Err(StoreError::Newer(format!(
            "the layout is {other:?}, this version knows {}: start the newer version that wrote it",
            values::LAYOUT
        ))),
        None => {
            let mut options = WriteOptions::default();
            options.set_sync(true);
            db.put_cf_opt(meta, keys::FORMAT, [values::LAYOUT], &options).map_err(write_error)
        }
    }
}

/// A group's index with its floor and no entries yet.
fn floor_of(db: &DB, group: GroupId) -> Result<Index, StoreError> {
    let Some(stored) = stored_snapshot(db, group)? else {
        return Ok(Index::default());
    };
    if stored.index >= MAX_INDEX {
        return Err(corrupt(format_args!("group {group}: invalid snapshot index {}", stored.index)));
    }

    let live = read_live(db, group, &stored)?;
    if live.last().is_some_and(|r| *r.end() > stored.index) {
        return Err(corrupt(format_args!("group {group}: a live range lies above its snapshot")));
    }
    Ok(Index {
        floor: stored.index,
        floor_term: stored.term,
        live: Arc::new(live),
        chunks: (stored.state_chunks, stored.live_chunks),
        blocks: BlockList::read(db, group)?.stored().map(Arc::new),
        has_snapshot: true,
        installed: stored.installed,
        ..Index::default()
    })
}

fn closed_segments(db: &DB) -> Result<BTreeMap<u32, Segment>, StoreError> {
    let mut segments = BTreeMap::new();
    for_each(db, keys::META, keys::ALL_SEGMENTS, |key, value| {
        let number = keys::parse_segment(key).ok_or_else(|| corrupt("a segment's key has the wrong length"))?;
        let stored: StoredSegment = values::parse_message("segment record", value)?;
        segments.insert(
            number,
            Segment { entries: stored.entries, bytes: stored.bytes, alive: 0, settled: false, measured: (0, 0) },
        );
        Ok(())
    })?;
    Ok(segments)
}

/// Adds the runs of closed segments to the indexes. Returns the stale rows: those of dropped segments, of deleted
/// groups, and with entries of an abandoned transfer or a dead run.
fn read_rows(
    db: &DB,
    segments: &BTreeMap<u32, Segment>,
    groups: &mut FxHashMap<GroupId, Index>,
) -> Result<Vec<(u32, GroupId)>, StoreError> {
    let mut stale = Vec::new();
    for_each(db, keys::META, keys::ALL_RUNS, |key, value| {
        let (segment, group) = keys::parse_runs(key).ok_or_else(|| corrupt("a row's key has the wrong length"))?;
        let Some(index) = groups.get_mut(&group).filter(|_| segments.contains_key(&segment)) else {
            stale.push((segment, group));
            return Ok(());
        };

        let stored: StoredRuns = values::parse_message("segment row", value)?;
        for run in stored.runs {
            if run.first == 0 || run.first > run.last || run.last >= MAX_INDEX {
                return Err(corrupt(format_args!("group {group}: invalid row in segment {segment}")));
            }
            let run = Run { first: run.first, last: run.last, term: run.term, segment, staged: run.staged };
            // Rewrite the row if this run is left out of the index. Otherwise the row would survive the group's
            // deletion, and add its entries to the group's next member on this node.
            if is_in_log(index, &run) && index.alive_in(&run) > 0 {
                index.runs.push(run);
            } else if stale.last() != Some(&(segment, group)) {
                stale.push((segment, group));
            }
        }
        Ok(())
    })?;
    Ok(stale)
}

/// Whether a run was appended, or staged for a snapshot that was installed. Comparing the indexes is enough, because
/// installing a snapshot removes the entries of any transfer that was abandoned before it.
fn is_in_log(index: &Index, run: &Run) -> bool {
    run.staged <= index.installed
}

/// Number of the segment that was open when the process ended; `None` in a new store.
fn open_segment(db: &DB) -> Result<Option<u32>, StoreError> {
    let value = db.get_cf(family(db, keys::META)?, keys::OPEN_SEGMENT).map_err(read_error)?;
    value.map(|v| values::parse_open_segment(&v)).transpose()
}

/// Adds the entries of the segment that was open to the indexes, and fills its `lists`. Returns whether it has any
/// entry or body.
fn scan_open(
    db: &DB,
    open: u32,
    segments: &mut BTreeMap<u32, Segment>,
    groups: &mut FxHashMap<GroupId, Index>,
    lists: &mut OpenLists,
) -> Result<bool, StoreError> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut iterator = db.raw_iterator_cf_opt(family(db, keys::LOG)?, options);
    iterator.seek(keys::segment_start(open));

    let mut count = Segment::default();
    while let Some((key, value)) = iterator.item() {
        count.bytes += (key.len() + value.len()) as u64;
        if split::is_part(key) {
            iterator.next();
            continue;
        }

        count.entries += 1;
        if let Some((_, body)) = keys::parse_body(key).filter(|(segment, _)| *segment == open) {
            lists.bodies.places.push((body, bodies::parse_value(open, value)?));
            iterator.next();
            continue;
        }

        let key = EntryKey::parse(key).ok_or_else(|| corrupt("an entry's key has the wrong length"))?;
        if value.first() != Some(&values::VERSION) {
            return Err(corrupt(format_args!("entry {} of group {} has an unknown version", key.index, key.group)));
        }
        let EntryKey { segment, group, index: at, term, staged } = key;
        if segment != open {
            return Err(corrupt(format_args!("segment {segment} was written, and {open} was open")));
        }
        if at == 0 || at >= MAX_INDEX {
            return Err(corrupt(format_args!("group {group}: invalid entry index {at}")));
        }

        if let Some(pointer) = shared::Pointer::parse(value) {
            count.bytes += u64::from(pointer.length);
            lists.blobs.push(Blob { key, pointer });
        }
        for body in Head::parse(value)?.into_iter().flat_map(|head| head.bodies) {
            let reference = (Owner { segment, group, staged }, Reference::new(at, body.position), body.key);
            lists.bodies.references.push(reference);
        }
        if let Some(index) = groups.get_mut(&group) {
            let run = Run { first: at, last: at, term, segment, staged };
            if is_in_log(index, &run) && index.is_alive(at) {
                index::push(&mut index.runs, run);
            }
        }
        iterator.next();
    }
    iterator.status().map_err(read_error)?;

    if count.entries == 0 {
        return Ok(false);
    }
    segments.insert(open, count);
    Ok(true)
}

/// Puts a group's runs in order and checks that the log has no gap and no entry twice.
fn sort_and_check(group: GroupId, index: &mut Index) -> Result<(), StoreError> {
    index.forget_dead();
    index.runs.sort_unstable_by_key(|r| r.first);
    if let Some(pair) = index.runs.windows(2).find(|w| w[0].last >= w[1].first) {
        return Err(corrupt(format_args!("group {group}: duplicate entry {}", pair[1].first)));
    }

    // Above the floor the log is contiguous.
    let mut next = index.floor + 1;
    for run in index.runs.iter().filter(|r| r.last > index.floor) {
        if run.first > next {
            return Err(corrupt(format_args!("group {group}: entries {next}..{} are missing", run.first)));
        }
        next = run.last + 1;
    }
    index.join();

    // A gap below the floor loses messages but leaves Raft intact, so it is only reported.
    let live = super::ranges::count(&index.live, 1, index.floor);
    let found =
        index.runs.iter().map(|r| super::ranges::count(&index.live, r.first, r.last.min(index.floor))).sum::<u64>();
    if live != found {
        tracing::error!(group = group.0, live, found, "live entries below the snapshot are missing");
    }
    Ok(())
}

/// Closes the scanned segment, opens the next and rewrites stale rows, all in `batch`. A stale row must not stay: its
/// snapshot may be received again, and the leftovers would then pass for part of the log.
fn write_rows(
    db: &DB,
    mut batch: WriteBatch,
    scanned: Option<u32>,
    open: u32,
    stale: &[(u32, GroupId)],
    segments: &BTreeMap<u32, Segment>,
    groups: &FxHashMap<GroupId, Index>,
) -> Result<(), StoreError> {
    let meta = family(db, keys::META)?;
    batch.put_cf(meta, keys::OPEN_SEGMENT, values::open_segment(open));
    let row = |batch: &mut WriteBatch, segment: u32, group: GroupId| {
        let row = groups.get(&group).map(|index| stored_runs(index, None, segment)).unwrap_or_default();
        match row.runs.is_empty() {
            true => batch.delete_cf(meta, keys::runs(segment, group)),
            false => batch.put_cf(meta, keys::runs(segment, group), values::message(&row)),
        }
    };

    // Rewrite the stale rows first, because some may belong to the segment that is closed below.
    stale.iter().for_each(|(segment, group)| row(&mut batch, *segment, *group));
    if let Some(segment) = scanned {
        let count = segments.get(&segment).copied().unwrap_or_default();
        let value = values::message(&StoredSegment { entries: count.entries, bytes: count.bytes });
        batch.put_cf(meta, keys::segment(segment), value);
        let here = groups.iter().filter(|(_, index)| index.runs.iter().any(|r| r.segment == segment));
        here.for_each(|(group, _)| row(&mut batch, segment, *group));
    }

    let mut options = WriteOptions::default();
    options.set_sync(true);
    db.write_opt(batch, &options).map_err(write_error)
}

/// Visits the blob lists of closed segments, oldest first. Their entries may have died since.
pub(super) fn for_each_blob(db: &DB, mut visit: impl FnMut(Blob)) -> Result<(), StoreError> {
    for_each(db, keys::META, keys::ALL_BLOB_LISTS, |key, value| {
        let segment = keys::parse_blob_list(key).ok_or_else(|| corrupt("a blob list's key has the wrong length"))?;
        shared::parse_list(segment, value)?.into_iter().for_each(&mut visit);
        Ok(())
    })
}

/// Visits the lists of bodies of closed segments, oldest first. Their bodies and references may have died since.
pub(super) fn for_each_body_list(db: &DB, mut visit: impl FnMut(bodies::List)) -> Result<(), StoreError> {
    for_each(db, keys::META, keys::ALL_BODY_LISTS, |key, value| {
        let segment = keys::parse_body_list(key).ok_or_else(|| corrupt("a body list's key has the wrong length"))?;
        bodies::parse_list(segment, value).map(&mut visit)
    })
}

/// Visits the keys from `range.0` up to but without `range.1`.
pub(super) fn for_each(
    db: &DB,
    name: &'static str,
    range: (impl AsRef<[u8]>, impl Into<Vec<u8>>),
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(range.1);
    let mut iterator = db.raw_iterator_cf_opt(family(db, name)?, options);
    iterator.seek(range.0);
    while let Some((key, value)) = iterator.item() {
        visit(key, value)?;
        iterator.next();
    }
    iterator.status().map_err(read_error)
}
