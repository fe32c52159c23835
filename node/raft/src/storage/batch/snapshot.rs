//! The changes that concern snapshots: storing a local one, and staging and installing the leader's.

use std::sync::Arc;

use rustc_hash::FxHashSet;
use warren_proto::ids::GroupId;
use warren_proto::peer::StoredSnapshot;

use super::{Batch, CHUNK};
use crate::log_store::{Entry, SnapshotMeta, StoreError};
use crate::ranges;
use crate::split_state::SplitState;
use crate::storage::index::{Index, Run, Staging};
use crate::storage::keys::{self, Chunk, GroupKey};
use crate::storage::state_blocks::{BlockList, StoredBlocks};
use crate::storage::{RocksStore, values};

impl Batch<'_> {
    /// Stores a snapshot that was taken here. The entries up to it die unless it lists them as live.
    pub(super) fn snapshot(
        &mut self,
        store: &RocksStore,
        group: GroupId,
        meta: &SnapshotMeta,
        state: &SplitState,
    ) -> Result<(), StoreError> {
        let old = self.index(store, group)?.clone();
        if meta.index < old.floor {
            tracing::warn!(group = group.0, index = meta.index, floor = old.floor, "ignoring an outdated snapshot");
            return Ok(());
        }
        if meta.index > old.last() {
            let last = old.last();
            return Err(StoreError::Write(format!("group {group}: snapshot at {} of a log to {last}", meta.index)));
        }
        check_live(group, meta)?;

        // Mark the entries that this snapshot no longer needs as dead. An entry that was already dead stays dead, even
        // if the snapshot lists it.
        let dead = ranges::difference(old.alive_within(1, meta.index), &meta.live);
        for run in &old.runs {
            let part: Vec<_> = ranges::within(&dead, run.first, run.last).collect();
            self.mark_dead(group, run, part);
        }

        let live = ranges::difference(
            meta.live.iter().cloned(),
            &ranges::difference([1..=meta.index], &old.alive_within(1, meta.index)),
        );
        self.put_snapshot(group, &old, meta, live, state, old.installed);

        let forgotten = self.index(store, group)?.forget_dead();
        forgotten.iter().for_each(|run| self.note_row(run.segment, group));

        // A transfer is obsolete once the log has reached its snapshot.
        if self.writer.staging.get(&group).is_some_and(|staging| staging.snapshot <= meta.index) {
            self.drop_staging(group);
        }
        Ok(())
    }

    /// Replaces the log by the leader's snapshot. Its live entries are the member's own up to `held`, and staged ones
    /// above that.
    pub(super) fn install(
        &mut self,
        store: &RocksStore,
        group: GroupId,
        meta: &SnapshotMeta,
        state: &SplitState,
        held: u64,
    ) -> Result<(), StoreError> {
        let mut old = self.index(store, group)?.clone();
        if old.has_snapshot && meta.index <= old.floor {
            tracing::warn!(group = group.0, index = meta.index, floor = old.floor, "a received snapshot is not newer");
            return Ok(());
        }
        check_live(group, meta)?;

        // Drop the entries above `held`, which may never have been committed.
        for run in old.truncate(held + 1) {
            self.drop_run(group, &run, old.alive_within(run.first, run.last));
        }

        // Entries up to `held` stay where they are, if the snapshot needs them. An entry that was dead stays dead.
        let dead_before = ranges::difference([1..=held], &old.alive_within(1, held));
        let live = ranges::difference(meta.live.iter().cloned(), &dead_before);
        let mut runs = old.runs.clone();
        for run in &runs {
            self.mark_dead(group, run, ranges::difference(old.alive_within(run.first, run.last), &live));
        }

        // Use only the staged entries above `held`. An earlier attempt may have staged entries that the member has
        // applied since.
        let needed: ranges::Ranges = ranges::within(&live, held + 1, meta.index).collect();
        let staging = self.writer.staging.remove(&group);
        for run in staging.iter().flat_map(|staging| &staging.runs) {
            let is_used = run.staged == meta.index && run.last > held;
            let keep = if is_used { &needed[..] } else { &[] };
            self.drop_run(group, run, ranges::difference([run.first..=run.last], keep));
            if is_used {
                runs.push(Run { first: run.first.max(held + 1), ..*run });
            }
        }

        let found: u64 = runs.iter().map(|run| ranges::count(&live, run.first, run.last)).sum();
        let wanted = ranges::count(&meta.live, 1, meta.index);
        if found != wanted {
            tracing::error!(
                group = group.0,
                index = meta.index,
                found,
                wanted,
                "a received snapshot lacks live entries"
            );
        }

        self.put_snapshot(group, &old, meta, live, state, meta.index);
        let index = self.index(store, group)?;
        index.runs = runs;
        let forgotten = index.forget_dead();
        index.join();
        forgotten.iter().for_each(|run| self.note_row(run.segment, group));
        Ok(())
    }

    /// Writes a snapshot's records and chunks in place of the old ones', and the index's floor.
    fn put_snapshot(
        &mut self,
        group: GroupId,
        old: &Index,
        meta: &SnapshotMeta,
        live: ranges::Ranges,
        state: &SplitState,
        installed: u64,
    ) {
        self.delete_chunks(group, old);
        let blocks = self.replace_blocks(group, old, state);
        let encoded = values::live(&live);
        let chunks = (
            self.put_chunks(group, meta.index, Chunk::State, state.rest()),
            self.put_chunks(group, meta.index, Chunk::Live, &encoded),
        );

        let stored = StoredSnapshot {
            index: meta.index,
            term: meta.term,
            membership: Some(values::membership(&meta.membership)),
            version: u32::from(meta.version.0),
            state_len: state.len(),
            state_crc: meta.state_crc,
            state_chunks: chunks.0,
            live_len: encoded.len() as u64,
            live_crc: crc32c::crc32c(&encoded),
            live_chunks: chunks.1,
            installed,
            time_ms: meta.time_ms,
        };
        self.put_meta(GroupKey::Snapshot, group, &values::message(&stored));

        if let Some(Some(index)) = self.changed.get_mut(&group) {
            index.floor = meta.index;
            index.floor_term = meta.term;
            index.live = Arc::new(live);
            index.chunks = chunks;
            index.blocks = blocks.map(Arc::new);
            index.has_snapshot = true;
            index.installed = installed;
        }
    }

    /// Leaves the group with the blocks of `state`, and writes only those that it lacks.
    pub(super) fn replace_blocks(&mut self, group: GroupId, old: &Index, state: &SplitState) -> Option<StoredBlocks> {
        let list = BlockList::of(state);
        let new = list.stored();
        match (&new, &old.blocks) {
            (Some(_), _) => self.put_meta(GroupKey::Blocks, group, &list.encode()),
            (None, Some(_)) => self.batch.delete_cf(self.meta, keys::group(GroupKey::Blocks, group)),
            (None, None) => return None,
        }

        let none = FxHashSet::default();
        let before = old.blocks.as_ref().map_or(&none, |blocks| &blocks.digests);
        for digest in before.difference(new.as_ref().map_or(&none, |blocks| &blocks.digests)) {
            self.batch.delete_cf(self.snap, keys::block(group, digest));
        }

        let mut written = FxHashSet::default();
        for (_, block) in state.blocks() {
            if !before.contains(block.digest()) && written.insert(block.digest()) {
                let value = [&[values::VERSION], block.bytes()].concat();
                self.batch.put_cf(self.snap, keys::block(group, block.digest()), value);
            }
        }
        new
    }

    /// Returns the number of chunks.
    fn put_chunks(&mut self, group: GroupId, snapshot: u64, kind: Chunk, bytes: &[u8]) -> u32 {
        let mut count = 0;
        for chunk in bytes.chunks(CHUNK) {
            self.value.clear();
            self.value.push(values::VERSION);
            self.value.extend_from_slice(chunk);
            self.batch.put_cf(self.snap, keys::chunk(group, snapshot, kind, count), &self.value);
            count += 1;
        }
        count
    }

    /// Each chunk is written once, so a single delete is legal.
    pub(super) fn delete_chunks(&mut self, group: GroupId, index: &Index) {
        for (kind, count) in [(Chunk::State, index.chunks.0), (Chunk::Live, index.chunks.1)] {
            for number in 0..count {
                self.batch.single_delete_cf(self.snap, keys::chunk(group, index.floor, kind, number));
            }
        }
    }

    /// Writes live entries of a snapshot that is being received. They join the log when it is installed.
    pub(super) fn stage(
        &mut self,
        store: &RocksStore,
        group: GroupId,
        snapshot: u64,
        entries: &[Entry],
    ) -> Result<(), StoreError> {
        let Some(index) = self.writer.index(store, group) else {
            // The group was deleted while this piece of the transfer was queued.
            return Ok(());
        };
        if index.has_snapshot && snapshot <= index.floor {
            return Ok(());
        }

        // A transfer of another snapshot replaces the one under way.
        if self.writer.staging.get(&group).is_some_and(|staging| staging.snapshot != snapshot) {
            self.drop_staging(group);
        }
        let mut staging = self.writer.staging.remove(&group).unwrap_or(Staging { snapshot, runs: Vec::new() });

        for entry in entries {
            // Skip entries that are already staged: a restarted transfer sends the same committed entries again.
            if entry.index <= snapshot && !staging.contains(entry.index) {
                staging.insert(self.put_entry(store, group, entry, snapshot));
            }
        }

        self.writer.open_groups.insert(group);
        self.writer.staging.insert(group, staging);
        Ok(())
    }
}

fn check_live(group: GroupId, meta: &SnapshotMeta) -> Result<(), StoreError> {
    let above = meta.live.last().is_some_and(|r| *r.end() > meta.index);
    if above || !ranges::is_valid(&meta.live) {
        return Err(StoreError::Write(format!(
            "group {group}: live ranges of snapshot {} are not in order",
            meta.index
        )));
    }
    Ok(())
}
