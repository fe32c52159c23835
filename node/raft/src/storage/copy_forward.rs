//! Copies the alive entries and bodies of mostly dead segments into the open one, so that their files can be
//! deleted.
//!
//! This is the log's only compaction. It bounds the disk space at twice the live bytes.

use std::collections::{HashMap, VecDeque};

use rocksdb::Range;
use warren_proto::batch::BodyKey;
use warren_proto::ids::GroupId;

use super::batch::Batch;
use super::bodies::{self, Stripped};
use super::index::{Index, Run};
use super::sparse::Survey;
use super::upkeep::{closed, segments_of};
use super::{RocksStore, Segment, keys, read_error, values};
use crate::log_store::StoreError;

/// A closed segment is worth copying if less than half of its bytes are alive and its files have this many bytes.
const MIN_SPARSE_BYTES: u64 = 1 << 20;
/// With more segments than this, small ones that have lost most of their entries are merged by copying them too.
pub(super) const MANY_SEGMENTS: usize = 64;
/// A segment is small if its files have less than this fraction of the size at which segments usually close.
const SMALL_FRACTION: usize = 8;
/// Bytes copied in one batch. It holds the write lock, so this bounds the delay of appends.
const COPY_BATCH: u64 = 1 << 20;
/// Runs copied in one batch. Each costs a seek.
const COPY_RUNS: usize = 64;
/// Bytes copied in one round of upkeep.
const COPY_ROUND: u64 = 64 << 20;

/// What the files of one segment hold.
#[derive(Default, Clone, Copy)]
struct OnDisk {
    /// The size of the table files, and their number of keys.
    bytes: u64,
    entries: u64,
    /// The size of the shared blob files.
    blob_bytes: u64,
}

impl RocksStore {
    /// Copies sparse segments forward, within the budget of a round. Returns whether there was one.
    pub(super) fn copy_sparse(&self) -> Result<bool, StoreError> {
        let segments: Vec<(u32, Segment)> = {
            let writer = self.writer.lock();
            closed(&writer).filter(|(_, s)| s.settled && s.alive > 0).collect()
        };

        let mut survey = Survey::new(self);
        let blob_bytes = |first: u32, last: u32| self.shared.catalog.lock().file_bytes(first..=last);
        // Treat every segment with a blob file as a candidate. If a restart closed the segment, its counts omit the
        // entries that were dead by then, but the blob file still holds them.
        let may_hold_dead = |(number, segment): &(u32, Segment)| {
            segment.alive < segment.entries || survey.listed_bytes(*number) > 0 || blob_bytes(*number, *number) > 0
        };
        if !segments.iter().any(may_hold_dead) {
            return Ok(false);
        }

        let mut disk: HashMap<u32, OnDisk> = HashMap::new();
        // A crash during a flush leaves files with several segments. Such a file is freed only by copying all of them.
        let mut in_sparse_file: Vec<u32> = Vec::new();
        for file in self.log_files()? {
            let Some((first, last)) = segments_of(&file) else { continue };
            if first == last {
                let on_disk = disk.entry(first).or_default();
                on_disk.bytes += file.size as u64;
                on_disk.entries += file.num_entries;
                continue;
            }
            let within = segments.iter().filter(|(n, _)| (first..=last).contains(n));
            let on_disk =
                OnDisk { bytes: file.size as u64, entries: file.num_entries, blob_bytes: blob_bytes(first, last) };
            if self.is_sparse(&mut survey, within, on_disk)? {
                in_sparse_file.extend(first..=last);
            }
        }

        // When there are many segments, also copy those whose entries are mostly dead by count, but only if they are
        // small. Otherwise a backlog of large messages beside a busy queue of small ones would be copied again and
        // again.
        let many = self.writer.lock().segments.len() > MANY_SEGMENTS;
        let usual = self.config.segment_bytes.min(self.config.short_segment_bytes).min(self.space.max_segment());
        let small = MIN_SPARSE_BYTES.max((usual / SMALL_FRACTION) as u64);

        let mut budget = COPY_ROUND.min(self.space.max_copy());
        let mut copied = false;
        for (number, segment) in segments {
            let tables = disk.get(&number).copied().unwrap_or_default();
            let on_disk = OnDisk { blob_bytes: blob_bytes(number, number), ..tables };
            let sparse = self.is_sparse(&mut survey, [(number, segment)].iter(), on_disk)?;
            let crowded = many && segment.alive * 2 < segment.entries && on_disk.bytes + on_disk.blob_bytes < small;
            if budget > 0 && (sparse || crowded || in_sparse_file.contains(&number)) {
                self.copy_segment(number, &mut budget)?;
                copied = true;
            }
        }
        Ok(copied)
    }

    /// Whether copying what is alive in these segments would free more than half of their files, and fits on the disk.
    fn is_sparse<'a>(
        &self,
        survey: &mut Survey<'_>,
        segments: impl Iterator<Item = &'a (u32, Segment)> + Clone,
        files: OnDisk,
    ) -> Result<bool, StoreError> {
        let total = files.bytes + files.blob_bytes;
        let mut limit = (total / 2).min(self.space.max_live_to_copy(self.config.holds_messages));
        let listed: u64 = segments.clone().map(|(number, _)| survey.listed_bytes(*number)).sum();
        let least: u64 = segments.clone().map(|(number, _)| survey.least_bytes(*number)).sum();
        if total < MIN_SPARSE_BYTES || least >= limit {
            return Ok(false);
        }

        // First compare the size of the alive entries with the limit, because that size is known without reading them.
        if files.blob_bytes > 0 || segments.clone().map(|(_, s)| s.alive).sum::<u64>() < files.entries {
            let alive = segments.clone().map(|(number, segment)| self.alive_bytes(*number, segment));
            if alive.sum::<Result<u64, _>>()? < limit {
                return Ok(true);
            }
        }
        if listed == 0 {
            return Ok(false);
        }

        // Then count only the live commands within those entries, which may require reading them.
        for (number, segment) in segments {
            let Some(live) = survey.live_bytes(*number, segment.alive, limit)? else { return Ok(false) };
            limit -= live;
        }
        Ok(true)
    }

    /// Bytes of a closed segment's alive entries, estimated from its files' indexes. Measured again only after some
    /// have died.
    fn alive_bytes(&self, number: u32, segment: &Segment) -> Result<u64, StoreError> {
        if segment.measured.0 == segment.alive {
            return Ok(segment.measured.1);
        }
        let bytes = self.entry_bytes(number, |_, _| 0)?;
        if let Some(known) = self.writer.lock().segments.get_mut(&number) {
            known.measured = (segment.alive, bytes);
        }
        Ok(bytes)
    }

    /// Bytes of a closed segment's bodies and staged entries, and of its alive ones above an index for each group.
    pub(super) fn entry_bytes(&self, number: u32, above: impl Fn(GroupId, &Index) -> u64) -> Result<u64, StoreError> {
        let indexes: Vec<_> = self.groups.read().iter().map(|(group, index)| (*group, index.clone())).collect();
        let here = |run: &&Run| run.segment == number;
        // Append a zero byte to the prefix. In files with shortened index keys, the bare prefix would select the block
        // before the entry.
        let key = |group, index| [keys::entries_from(number, group, index), vec![0]].concat();

        let mut bounds = Vec::new();
        for (group, staging) in &self.writer.lock().staging {
            let staged = staging.runs.iter().filter(here);
            bounds.extend(staged.map(|run| (key(*group, run.first), key(*group, run.last + 1))));
        }

        let mut in_blobs = self.bodies.lock().stored_bytes(number);
        for (group, index) in indexes {
            let first = above(group, &index) + 1;
            in_blobs += self.shared.catalog.lock().bytes_of(number, group, first - 1);

            let logged =
                index.runs.iter().filter(here).flat_map(|run| index.alive_within(run.first.max(first), run.last));
            bounds.extend(logged.map(|range| (key(group, *range.start()), key(group, range.end() + 1))));
        }

        let ranges: Vec<_> = bounds.iter().map(|(from, to)| Range::new(from, to)).collect();
        Ok(in_blobs + self.db.get_approximate_sizes_cf(self.family(keys::LOG)?, &ranges).iter().sum::<u64>())
    }

    /// Copies a closed segment's alive entries and bodies, batch by batch, until `budget` bytes are spent.
    pub(super) fn copy_segment(&self, segment: u32, budget: &mut u64) -> Result<(), StoreError> {
        let holds = |runs: &[Run]| runs.iter().any(|r| r.segment == segment);
        let mut groups: VecDeque<GroupId> =
            self.groups.read().iter().filter(|(_, i)| holds(&i.runs)).map(|(group, _)| *group).collect();
        while *budget > 0 && !groups.is_empty() {
            *budget = budget.saturating_sub(self.copy_some(&mut groups, segment)?.max(1));
        }
        self.copy_bodies(segment, budget)
    }

    fn copy_bodies(&self, segment: u32, budget: &mut u64) -> Result<(), StoreError> {
        let list = self.db.get_cf(self.family(keys::META)?, keys::body_list(segment)).map_err(read_error)?;
        let list = list.map(|list| bodies::parse_list(segment, &list)).transpose()?.unwrap_or_default();
        let is_here = |key| self.bodies.lock().place(key).flatten().is_some_and(|place| place.segment == segment);
        let mut keys = list.places.into_iter().map(|(key, _)| key).filter(|key| is_here(*key)).peekable();

        let mut unreadable = None;
        while *budget > 0 && keys.peek().is_some() {
            // A body never changes, so it can be read before the writer's lock is taken.
            let mut read = Vec::new();
            let mut bytes = 0;
            while let Some(key) = keys.next_if(|_| bytes < COPY_BATCH) {
                match self.read_body(key) {
                    Ok(body) => read.extend(body.map(|body| (key, body))),
                    Err(error) => unreadable = Some((key, error)),
                }
                bytes += u64::from(key.length);
            }

            *budget = budget.saturating_sub(bytes);
            self.in_batch(|_, batch| {
                read.retain(|(key, _)| is_here(*key));
                batch.open_blob_files(&[], &Vec::from_iter(read.iter().map(|(_, body)| body.len())));
                read.into_iter().for_each(|(key, body)| batch.put_body(key, body));
                Ok(())
            })?;
        }

        if let Some((key, error)) = unreadable {
            self.report_body(key, error);
        }
        Ok(())
    }

    /// Reports a body that cannot be read as damage of one of its entries. That entry's repair heals it for all.
    fn report_body(&self, key: BodyKey, error: StoreError) {
        tracing::warn!(%error, "a shared body cannot be copied to a newer segment");
        let table = self.bodies.lock();
        let found = table.references(0..=u32::MAX).find_map(|(owner, mut references)| {
            references.find(|(_, other)| *other == key).map(|(command, _)| (owner.group, command.index()))
        });
        drop(table);
        if let Some((group, at)) = found {
            let _ = self.report_corruption(group, Some(&[at]), Err::<(), _>(error));
        }
    }

    /// Copies the entries that [pin bodies](Self::pinning_entries) forward without their dead commands, so that a slow
    /// queue keeps only the bodies of its own messages.
    pub(super) fn unpin_bodies(&self) -> Result<(), StoreError> {
        let open = self.lock_writer()?.open;
        let mut entries = self.pinning_entries(open).into_iter().peekable();
        while entries.peek().is_some() {
            self.in_batch(|store, batch| {
                let mut bytes = 0;
                for _ in 0..COPY_RUNS {
                    let Some((group, at)) = entries.next_if(|_| bytes < COPY_BATCH) else { break };
                    let Ok(index) = batch.index(store, group).cloned() else { continue };
                    // The entry may have moved meanwhile, and no key may be written twice. An entry that cannot be read
                    // stays, until a delivery or the scrub reports it.
                    if let Some(run) = index.run_of(at).filter(|run| run.segment < open && index.is_alive(at)) {
                        copy_run(store, batch, group, &index, Run { first: at, last: at, ..*run }, &mut bytes)?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Copies alive entries of groups in a segment, up to a batch, and takes those groups off the list that have none
    /// left there. The copies, the new rows of the old segment and the new indexes are one write, so an entry is never
    /// in two places. Returns the bytes.
    ///
    /// What cannot be read stays where it is, and is reported.
    fn copy_some(&self, groups: &mut VecDeque<GroupId>, segment: u32) -> Result<u64, StoreError> {
        let mut bytes = 0;
        let mut unreadable = Vec::new();
        self.in_batch(|store, batch| {
            for _ in 0..COPY_RUNS {
                let Some(group) = groups.front().copied().filter(|_| bytes < COPY_BATCH) else { break };
                match copy_first_run(store, batch, group, segment, &mut bytes)? {
                    Copied::Some => {}
                    Copied::Nothing => drop(groups.pop_front()),
                    Copied::Unreadable(near, error) => {
                        groups.pop_front();
                        unreadable.push((group, near, error));
                    }
                }
            }
            Ok(())
        })?;

        // Reported after the write lock is released.
        for (group, near, error) in unreadable {
            tracing::warn!(group = group.0, segment, %error, "entries cannot be copied to a newer segment");
            let _ = self.report_corruption(group, Some(&[near]), Err::<(), _>(error));
        }
        Ok(bytes)
    }
}

/// What became of a group's entries in a segment.
enum Copied {
    /// Some were copied; there may be more.
    Some,
    /// There are none.
    Nothing,
    /// They stay where they are, since the one with this index cannot be read.
    Unreadable(u64, StoreError),
}

/// [Copies](copy_run) a group's first run in a segment.
fn copy_first_run(
    store: &RocksStore,
    batch: &mut Batch<'_>,
    group: GroupId,
    segment: u32,
    bytes: &mut u64,
) -> Result<Copied, StoreError> {
    let Ok(index) = batch.index(store, group).cloned() else { return Ok(Copied::Nothing) };
    let Some(run) = index.runs.iter().find(|r| r.segment == segment).copied() else { return Ok(Copied::Nothing) };
    copy_run(store, batch, group, &index, run, bytes)
}

/// Copies the alive entries of a run, without their dead commands. Their shared bodies stay where they are. Adds the
/// work to `bytes`, and stops once that reaches [`COPY_BATCH`].
fn copy_run(
    store: &RocksStore,
    batch: &mut Batch<'_>,
    group: GroupId,
    index: &Index,
    run: Run,
    bytes: &mut u64,
) -> Result<Copied, StoreError> {
    let segment = run.segment;
    let first_unread = |entries: &[Stripped]| {
        let mut read = entries.iter().map(|stripped| stripped.entry.index);
        let mut alive = index.alive_within(run.first, run.last).into_iter().flatten();
        alive.find(|alive| read.next() != Some(*alive)).unwrap_or(run.first)
    };

    let mut entries: Vec<Stripped> = Vec::new();
    for range in index.alive_within(run.first, run.last) {
        if *bytes >= COPY_BATCH {
            break;
        }
        let part = Run { first: *range.start(), last: *range.end(), ..run };
        let read = store.scan_pruned(group, index, &part, |stripped, read| {
            *bytes += read.max(stripped.entry.data.len() as u64) + 1;
            entries.push(stripped);
            *bytes < COPY_BATCH
        });
        if let Err(error) = read {
            return Ok(Copied::Unreadable(first_unread(&entries), error));
        }
    }

    // Check that every alive entry was read. A scan silently skips missing entries, and relocating the run would hide
    // their loss.
    let done = if *bytes >= COPY_BATCH { entries.last().map_or(run.last, |e| e.entry.index) } else { run.last };
    if index.alive_in(&Run { last: done, ..run }) != entries.len() as u64 {
        let missing = format_args!("group {group}: entries of segment {segment} are missing");
        return Ok(Copied::Unreadable(first_unread(&entries), values::corrupt(missing)));
    }

    let whole = entries.iter().filter(|stripped| stripped.bodies.is_empty());
    batch.prepare(store, whole.map(|stripped| &stripped.entry));
    for Stripped { entry, bodies } in &entries {
        if bodies.is_empty() {
            batch.put_entry(store, group, entry, run.staged);
        } else {
            batch.put_stripped(store, group, entry, bodies, run.staged);
        }
    }

    // The old entries die only now, so that their bodies always have a reference.
    batch.mark_dead(group, &run, index.alive_within(run.first, done));
    batch.note_row(segment, group);
    let open = batch.writer.open;
    batch.writer.open_groups.insert(group);
    batch.index(store, group)?.relocate(run.first, done, open);
    Ok(Copied::Some)
}
