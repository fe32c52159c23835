//! All changes to the files: group commit of records, then removals, deletion and compaction.
//!
//! The writer never waits for work. Its [driver](crate::driver) asks [`Writer::idle_until`], takes a [`Round`] under
//! the same lock, and runs [`Writer::step`] without the lock.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashSet;
use warren_env::time::Instant;
use warren_proto::batch::BodyKey;

use crate::compaction::Compaction;
use crate::directory::{self, Part, SegmentId};
use crate::error::Result;
use crate::index::Index;
use crate::manifest;
use crate::record::{BodyId, Key, Prepared, Record, Summary};
use crate::removals::{self, Removal};
use crate::segment::ActiveSegment;
use crate::spare::Spare;
use crate::store::{Callback, Shared, State};
use crate::unsynced::Unsynced;

/// How long removals are gathered. Those that a crash loses cause redeliveries.
const REMOVAL_DELAY: Duration = Duration::from_millis(20);
/// Interval between looks at the quarantine.
const QUARANTINE_INTERVAL: Duration = Duration::from_secs(3600);
/// The active segment is not compacted below this fraction of its full size.
const SMALL_SEGMENT: u32 = 32;
/// Rounds between the simulation's checks, which visit every block. The first check sees what recovery has built.
const CHECK_INTERVAL: u64 = 32;

/// What one round does. It is taken under one lock, so that no removal overtakes an earlier append.
pub(crate) struct Round {
    records: Vec<Prepared>,
    callbacks: Vec<Callback>,
    /// Whether one of the callbacks waits for a sync.
    is_sync_awaited: bool,
    garbage: Garbage,
    after_removals: Vec<Callback>,
    closing: bool,
}

#[derive(Default)]
struct Garbage {
    removals: Vec<Removal>,
    segments: Vec<SegmentId>,
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    active: Option<ActiveSegment>,
    unsynced: Unsynced,
    spare: Spare,
    last_segment: SegmentId,
    /// The segments in the manifest.
    listed: BTreeSet<SegmentId>,
    compaction: Compaction,
    /// Segments with copies that have to be synced before the originals are deleted.
    copies: BTreeSet<SegmentId>,
    after_removals: Vec<Callback>,
    collect_at: Option<Instant>,
    expire_at: Instant,
    rounds: u64,
}

impl Writer {
    pub fn new(shared: Arc<Shared>) -> Self {
        let listed: BTreeSet<SegmentId> = shared.state.lock().index.segments.keys().copied().collect();
        let last_segment = listed.last().copied().unwrap_or(0);
        let compaction = Compaction::default();
        let copies = BTreeSet::new();
        let now = Instant::now();
        Writer {
            shared,
            active: None,
            unsynced: Unsynced::default(),
            spare: Spare::new(last_segment),
            last_segment,
            listed,
            compaction,
            copies,
            after_removals: Vec::new(),
            collect_at: Some(now),
            expire_at: now,
            rounds: 0,
        }
    }

    /// `None` if a round is due. Otherwise the time at which one will be, unless a caller brings work before.
    pub fn idle_until(&mut self, state: &State) -> Option<Instant> {
        if state.index.has_garbage {
            self.collect_at.get_or_insert_with(|| Instant::now() + REMOVAL_DELAY);
        }

        let asked = state.index.cache.has_writes() || !state.callbacks.is_empty() || state.closing;
        let flushing = !state.after_removals.is_empty() || !self.after_removals.is_empty();
        if asked || flushing || self.compaction.is_running() {
            return None;
        }

        let timers = self.collect_at.into_iter().chain(self.compaction.next().map(|(due, _)| due));
        Some(timers.chain(self.spare.expires_at).chain(self.unsynced.due_at).fold(self.expire_at, Instant::min))
    }

    /// Does one round. Breaks once the store is closed; after that, or after an error, it must not be called again.
    pub fn step(&mut self, round: Round) -> Result<ControlFlow<()>> {
        let Round { records, callbacks, is_sync_awaited, garbage, after_removals, closing } = round;

        self.write(&records)?;
        if is_sync_awaited {
            self.sync()?;
            self.check_records_synced(&records);
        }
        callbacks.into_iter().for_each(|done| done());
        self.collect(garbage, self.shared.config.fsync && !after_removals.is_empty())?;
        after_removals.into_iter().for_each(|done| done());
        if closing {
            return self.close().map(ControlFlow::Break);
        }

        // Upkeep comes last, so that this round's confirms do not wait for it.
        self.compact()?;
        self.unsynced.sync_if_due(&self.shared.directory)?;
        if self.spare.expires_at.is_some_and(|at| Instant::now() >= at) {
            self.spare.release(&self.shared.directory, self.active.as_mut())?;
        }
        if Instant::now() >= self.expire_at {
            self.expire_at = Instant::now() + QUARANTINE_INTERVAL;
            self.shared.directory.expire_quarantine();
        }

        if warren_env::is_simulated() && self.rounds.is_multiple_of(CHECK_INTERVAL) {
            self.check_invariants();
        }
        self.rounds += 1;
        Ok(ControlFlow::Continue(()))
    }

    /// Takes the work of the next [`step`](Self::step).
    pub fn take_round(&mut self, state: &mut State) -> Round {
        // Writing a block whose messages were partly removed produces a further removal record. So these callbacks wait
        // one more round, in which that record is written.
        let after_removals = std::mem::replace(&mut self.after_removals, std::mem::take(&mut state.after_removals));
        let records = state.index.cache.take_writes();
        let collect = !after_removals.is_empty() || self.collect_at.is_some_and(|at| Instant::now() >= at);
        let garbage = if collect { self.take_garbage(&mut state.index) } else { Garbage::default() };
        let callbacks = std::mem::take(&mut state.callbacks);
        let is_sync_awaited = std::mem::take(&mut state.is_sync_awaited) || !after_removals.is_empty();
        Round { records, callbacks, is_sync_awaited, garbage, after_removals, closing: state.closing }
    }

    fn take_garbage(&mut self, index: &mut Index) -> Garbage {
        self.collect_at = None;
        index.has_garbage = false;

        let active = self.active.as_ref().map(|active| active.id);
        let config = &self.shared.config;
        let segments = index.take_dead_segments(active);
        let removals = std::mem::take(&mut index.removals);

        let small = u64::from(config.segment_bytes / SMALL_SEGMENT);
        let worthwhile = index.segments.iter().filter(|(id, usage)| Some(**id) != active || usage.total > small);
        self.compaction.observe(worthwhile.map(|(id, usage)| (*id, *usage)), config.compaction_delay);
        Garbage { removals, segments }
    }

    /// Writes removals, and deletes dead segments.
    fn collect(&mut self, garbage: Garbage, sync: bool) -> Result<()> {
        let directory = &self.shared.directory;
        removals::append(directory, garbage.removals, sync)?;

        // Sync the copies that compaction has made before deleting segments, which may hold the only durable version of
        // those records.
        if !garbage.segments.is_empty() && !self.copies.is_empty() {
            let copies = std::mem::take(&mut self.copies);
            for segment in &copies {
                directory::sync(&directory.path(*segment, Part::Records))?;
            }
            directory.sync()?;
            // A background sync of the same files may have taken the report of a failed write.
            self.unsynced.finish_background()?;
            self.check_synced(copies);
        }

        // The manifest changes first, or a crash in between would look like a lost segment.
        if !garbage.segments.is_empty() {
            for segment in &garbage.segments {
                self.listed.remove(segment);
                self.unsynced.forget(*segment);
            }
            manifest::save(directory, &self.listed)?;
        }
        garbage.segments.into_iter().try_for_each(|segment| self.spare.retire(directory, segment))?;
        if sync { directory.sync() } else { Ok(()) }
    }

    /// Appends records and enters them in the index.
    fn write(&mut self, records: &[Prepared]) -> Result<()> {
        let mut locations = Vec::with_capacity(records.len());
        let mut keys = self.body_keys(records).into_iter().peekable();
        for (number, record) in records.iter().enumerate() {
            let active = self.segment_with_room()?;
            locations.push(active.append(record)?);
            if let Some((_, id, key)) = keys.next_if(|(of, ..)| *of == number) {
                active.checkpoint.add_body_key(id, key);
            }
        }
        let Some(active) = self.active.as_mut().filter(|_| !records.is_empty()) else { return Ok(()) };
        active.flush()?;

        // Only now can readers find the records on disk, so only now may the cache drop them.
        let mut state = self.shared.state.lock();
        let index = &mut state.index;
        for (Prepared { record, .. }, location) in records.iter().zip(locations) {
            let Some(summary) = Summary::parse(record.start()) else { continue };
            index.written(&summary, location);

            self.unsynced.wrote(location.segment);
            if let Summary::Block { header, .. } = summary
                && header.durable
                && self.shared.config.fsync
            {
                // The body may be in an earlier segment, to which it was spilled for a transient message.
                let body = header.body.and_then(|id| index.location(Key::Body(id)));
                body.into_iter().chain([location]).for_each(|at| self.unsynced.require(at.segment));
            }
        }
        drop(state);

        // Only now is it known whether a segment that was sealed during this write needs a sync first.
        self.unsynced.save_checkpoints(&self.shared.directory)
    }

    /// The bodies among `records` that have a key, each with its place in `records`.
    fn body_keys(&self, records: &[Prepared]) -> Vec<(usize, BodyId, BodyKey)> {
        let mut state = None;
        let keyed = |(number, prepared): (usize, &Prepared)| {
            let Summary::Body(id) = Summary::parse(prepared.record.start())? else { return None };
            let state = state.get_or_insert_with(|| self.shared.state.lock());
            Some((number, id, state.index.body_keys.key_of(id)?))
        };
        records.iter().enumerate().filter_map(keyed).collect()
    }

    /// Syncs the durable messages that were written so far. Without `fsync`, none of them requires a sync.
    fn sync(&mut self) -> Result<()> {
        self.unsynced.sync(&self.shared.directory, self.active.as_mut())
    }

    fn segment_with_room(&mut self) -> Result<&mut ActiveSegment> {
        if self.active.as_ref().is_some_and(|active| active.checkpoint.bytes >= self.shared.config.segment_bytes) {
            self.seal()?;
        }
        match &mut self.active {
            Some(active) => Ok(active),
            vacant => {
                self.last_segment += 1;
                let Shared { directory, config, .. } = &*self.shared;
                let active = self.spare.start_segment(directory, self.last_segment, config.segment_bytes)?;
                self.listed.insert(self.last_segment);
                manifest::save(directory, &self.listed)?;
                self.unsynced.segment_created();
                Ok(vacant.insert(active))
            }
        }
    }

    /// Ends the active segment. Its checkpoint is written later, by [`Unsynced`].
    fn seal(&mut self) -> Result<()> {
        let Some(mut active) = self.active.take() else { return Ok(()) };
        active.trim()?;
        active.flush()?;
        self.collect_at = Some(Instant::now());
        self.unsynced.sealed(active.id, active.checkpoint);
        Ok(())
    }

    /// Does one step of compaction, if one is due.
    fn compact(&mut self) -> Result<()> {
        if !self.compaction.is_running() {
            let Some((_, segment)) = self.compaction.next().filter(|(due, _)| *due <= Instant::now()) else {
                return Ok(());
            };
            if segment == self.last_segment {
                self.seal()?;
                self.unsynced.save_checkpoints(&self.shared.directory)?;
            }
            if self.unsynced.holds_checkpoint(segment) {
                self.sync()?;
            }
            self.compaction.begin(&self.shared, segment);
        }

        let records = self.compaction.step(&self.shared);
        let from = self.last_segment;
        if !records.is_empty() {
            self.write(&Vec::from_iter(records.into_iter().map(Record::Encoded).map(Prepared::from)))?;
            self.copies.extend(from..=self.last_segment);
        }
        Ok(())
    }

    fn close(&mut self) -> Result<()> {
        self.seal()?;
        let shared = Arc::clone(&self.shared);
        let garbage = self.take_garbage(&mut shared.state.lock().index);
        self.collect(garbage, false)?;
        self.sync()?;
        self.spare.release(&shared.directory, None)?;

        for segment in shared.directory.segments()? {
            directory::sync(&shared.directory.path(segment, Part::Records))?;
            directory::sync(&shared.directory.path(segment, Part::Removals))?;
        }
        shared.directory.sync()
    }

    /// With `fsync`, panics if a simulated disk could still lose a live durable block among `records`, or its body. It
    /// comes before publishes are confirmed.
    fn check_records_synced(&self, records: &[Prepared]) {
        if !warren_env::is_simulated() || !self.shared.config.fsync {
            return;
        }
        let summaries = || records.iter().filter_map(|prepared| Summary::parse(prepared.record.start()));
        let written: FxHashSet<Key> = summaries().map(|summary| summary.key()).collect();

        let mut segments = BTreeSet::new();
        let index = &mut self.shared.state.lock().index;
        for summary in summaries() {
            if let Summary::Block { header, .. } = summary
                && header.durable
            {
                // An older body is left out: transient messages may have been spilled to its segment since its sync.
                let body = header.body.map(Key::Body).filter(|body| written.contains(body));
                if let Some(block) = index.location(summary.key()) {
                    let body = body.and_then(|body| index.location(body));
                    segments.extend(body.into_iter().chain([block]).map(|at| at.segment));
                }
            }
        }
        self.check_synced(segments);
    }

    /// Panics if a simulated disk could still lose part of these segments.
    #[cfg_attr(not(feature = "simulation"), allow(unused_variables, reason = "only a simulated disk can tell"))]
    fn check_synced(&self, segments: BTreeSet<SegmentId>) {
        #[cfg(feature = "simulation")]
        if let Some(disk) = warren_files::simulation::Disk::current() {
            for segment in segments {
                let path = self.shared.directory.path(segment, Part::Records);
                assert!(!disk.is_dirty(&path), "segment {segment} is relied on before it is synced");
            }
        }
    }

    /// Panics unless the index is consistent, and describes the files. That holds only after a round without an error.
    fn check_invariants(&self) {
        let index = &self.shared.state.lock().index;
        index.check_invariants();

        assert!(self.listed.iter().eq(index.segments.keys()), "the manifest and the index list different segments");
        if let Some(active) = &self.active {
            let last = index.segments.last_key_value().map(|(id, usage)| (*id, usage.total));
            let written = (active.id, u64::from(active.checkpoint.bytes));
            assert_eq!(last, Some(written), "the index does not end where the active segment does");
        }
    }
}
