//! Appending, syncing, retention and recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use parking_lot::{Mutex, RwLock};
use warren_files::File;
use warren_files::stats::SYNCS;
use warren_proto::peer::{StreamCursor, StreamReplicaStatus, StreamSegment};
use warren_proto::stream::Chunk;

use crate::files::{Files, REPAIR_MARK, if_exists, is_transient};
use crate::read::READ_BYTES;
use crate::stub::{self, Blob};
use crate::times::Summary;

/// One replica's files. One thread appends, trims and restores, one repairs, and any may read.
pub struct Store {
    pub(crate) files: Files,
    pub(crate) state: Mutex<State>,
    /// Held while files may be created, so that none appears after [`close`](Self::close).
    open: RwLock<bool>,
    unsynced: Mutex<Unsynced>,
    /// A sync must not return while an earlier one still works on its files.
    syncing: Mutex<()>,
    links: Mutex<Links>,
}

/// What the next sync has to cover.
#[derive(Default)]
struct Unsynced {
    /// The first offsets of the segments that were written.
    segments: BTreeSet<u64>,
    directory_changed: bool,
}

/// Hard links to the log's blob files.
#[derive(Default)]
struct Links {
    /// The blob file that was linked last, and the link's number.
    newest: Option<(PathBuf, u64)>,
    unsynced: Vec<PathBuf>,
    /// Whether linking has failed for good, as when the log is on another file system or hard links are unsupported.
    unsupported: bool,
}

/// The segments that readers see, and the progress of their repair.
#[derive(Default)]
pub(crate) struct State {
    pub segments: Vec<StreamSegment>,
    /// The verified prefix of each marked segment, by first offset.
    pub marked: BTreeMap<u64, StreamSegment>,
    /// The marked segments whose repair has come to a hole.
    pub stalled: BTreeSet<u64>,
    /// Counts the events that may have added holes to marked segments.
    pub generation: u64,
    /// What is known of each segment's timestamps, by first offset.
    pub times: BTreeMap<u64, Summary>,
}

impl State {
    /// A segment that has files.
    pub fn segment(&self, first_offset: u64) -> Option<StreamSegment> {
        self.segments
            .binary_search_by_key(&first_offset, |segment| segment.first_offset)
            .ok()
            .map(|at| self.segments[at])
            .filter(|segment| segment.chunks > 0)
    }
}

impl Store {
    /// An empty store. Nothing in `directory` is touched yet.
    pub fn new(directory: PathBuf) -> Self {
        Store {
            files: Files { directory },
            state: Mutex::default(),
            open: RwLock::new(true),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            links: Mutex::default(),
        }
    }

    /// Waits for writes under way, and ignores later ones.
    pub fn close(&self) {
        *self.open.write() = false;
        self.state.lock().marked.clear();
    }

    /// Runs `write` unless the store is closed, and keeps it from closing meanwhile.
    pub(crate) fn if_open(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let open = self.open.read();
        if *open { write() } else { Ok(()) }
    }

    /// Writes a chunk at the end of the segment `after`, and makes it readable.
    pub fn append(&self, after: &StreamSegment, chunk: Chunk) -> io::Result<()> {
        self.append_shared(after, chunk, None)
    }

    /// Like [`append`](Self::append), but refers to the chunk's entries in `blob` where it can, instead of writing
    /// them.
    pub fn append_shared(&self, after: &StreamSegment, chunk: Chunk, blob: Option<&mut Blob<'_>>) -> io::Result<()> {
        self.if_open(|| {
            let chunks = [chunk];
            let is_new = after.chunks == 0;
            if is_new {
                // Truncate any files of this name that are left from before a restart.
                self.files.cut(after)?;
            }

            match blob.and_then(|blob| self.share(after, &chunks[0], blob)) {
                Some(stub) => self.files.write_stub(after, &stub, &chunks[0])?,
                None => self.files.write_chunks(after, &chunks)?,
            }
            let segment = self.files.write_index(after, &chunks)?;
            self.note_time(&segment);

            let mut unsynced = self.unsynced.lock();
            unsynced.segments.insert(segment.first_offset);
            unsynced.directory_changed |= is_new;

            // Readers see the chunk only now that both files have it.
            let mut state = self.state.lock();
            state.segments.pop_if(|_| !is_new);
            state.segments.push(segment);
            Ok(())
        })
    }

    /// Links the blob file to the segment if necessary, and returns the chunk's stub. `None` if the chunk has to be
    /// written in full.
    fn share(&self, after: &StreamSegment, chunk: &Chunk, blob: &mut Blob<'_>) -> Option<Vec<u8>> {
        let mut links = self.links.lock();
        let path = |link| self.files.link_path(after.first_offset, link);

        // Each segment has links of its own, which are deleted with it.
        if let Some((linked, link)) = &links.newest
            && linked == blob.path
            && warren_files::exists(path(*link))
        {
            return stub::encode(chunk, blob, *link);
        }

        let link = chunk.first_offset();
        let stub = stub::encode(chunk, blob, link).filter(|_| !links.unsupported)?;
        if let Err(error) = self.files.link(blob.path, &path(link)) {
            // Stop linking only after a lasting error. `NotFound` is normal: the log deletes a blob file once it has
            // copied the entries forward.
            if error.kind() != io::ErrorKind::NotFound && !is_transient(&error) {
                tracing::info!(file = %path(link).display(), %error, "cannot link to the log; copying stream data");
                links.unsupported = true;
            }
            return None;
        }

        links.newest = Some((blob.path.to_owned(), link));
        links.unsynced.push(path(link));
        Some(stub)
    }

    /// False once the file system has refused a link to a blob file.
    pub fn can_link(&self) -> bool {
        !self.links.lock().unsupported
    }

    /// Makes all appends so far durable.
    pub fn sync(&self) -> io::Result<()> {
        let _turn = self.syncing.lock();
        let Unsynced { segments, directory_changed } = std::mem::take(&mut *self.unsynced.lock());
        segments.into_iter().try_for_each(|segment| self.files.sync(segment))?;

        let links = std::mem::take(&mut self.links.lock().unsynced);
        // Sync the newly linked blob files. The log has synced their data, but not their link counts.
        for link in &links {
            if_exists(File::open(link).and_then(|file| SYNCS.time(|| file.sync_all())))?;
        }

        if directory_changed || !links.is_empty() { self.files.sync_directory() } else { Ok(()) }
    }

    /// Forgets the segments below an offset. [`delete_below`](Self::delete_below) frees their space.
    pub fn trim(&self, offset: u64) {
        let mut state = self.state.lock();
        state.segments.retain(|segment| segment.first_offset >= offset);
        state.marked.retain(|first, _| *first >= offset);
        state.times.retain(|first, _| *first >= offset);
        state.stalled.retain(|first| *first >= offset);
    }

    /// Deletes a segment's chunks. Reads skip its offsets.
    pub fn discard(&self, first: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(segment) = state.segments.iter_mut().find(|segment| segment.first_offset == first) {
            segment.bytes = 0;
            segment.chunks = 0;
        }
        state.marked.remove(&first);
        state.stalled.remove(&first);
        drop(state);
        self.if_open(|| self.files.remove(|segment| segment == first))
    }

    /// Deletes the files of the segments below an offset, which takes long for large ones.
    pub fn delete_below(&self, offset: u64) -> io::Result<()> {
        self.files.remove(|first| first < offset)
    }

    /// Adopts the segments of a snapshot: cuts what lies behind them and marks those that are incomplete. Of the
    /// messages it reads only the last chunk.
    pub fn restore(&self, segments: Vec<StreamSegment>) -> io::Result<()> {
        let Some(last) = segments.last().copied() else { return Ok(()) };
        self.if_open(|| {
            let discarded: BTreeSet<u64> = segments.iter().filter(|s| s.chunks == 0).map(|s| s.first_offset).collect();
            self.files.remove(|first| first > last.first_offset || discarded.contains(&first))?;
            self.files.unlink_from(last.next_offset)?;

            // A repair that was under way keeps its mark, and what is known to be intact is not verified again.
            let last_chunk = StreamCursor { offset: last.last_chunk, ..StreamCursor::default() };
            let mut state = self.state.lock();
            let mut marked = BTreeMap::new();
            for segment in segments.iter().filter(|segment| segment.chunks > 0) {
                let first = segment.first_offset;
                let intact = self.files.cut(segment)?
                    && (*segment != last || self.files.read(segment, &last_chunk, READ_BYTES).is_ok());
                if !intact || warren_files::exists(self.files.path(first, REPAIR_MARK)) {
                    self.files.open_to_write(first, REPAIR_MARK)?;
                    let verified = state.marked.get(&first).copied().or_else(|| state.segment(first));
                    marked.insert(first, verified.unwrap_or_else(|| StreamSegment::starting_at(first)));
                }
            }

            let has_marks = !marked.is_empty();
            *state = State { segments, marked, generation: state.generation + 1, ..State::default() };
            drop(state);

            // The marks must be durable now: after the next append, file sizes no longer reveal a hole.
            if has_marks { self.files.sync_directory() } else { Ok(()) }
        })
    }

    /// The offsets that this replica spans, and the bytes that its repair still lacks.
    pub fn status(&self) -> StreamReplicaStatus {
        let state = self.state.lock();
        // Report at least one missing byte for a marked segment, so that the replica looks incomplete until the repair
        // is durable.
        let missing = |verified: &StreamSegment| {
            Some(state.segment(verified.first_offset)?.bytes.saturating_sub(verified.bytes).max(1))
        };
        StreamReplicaStatus {
            extent: Some(StreamSegment::spanning(&state.segments)),
            segments: state.segments.len() as u64,
            missing_bytes: state.marked.values().filter_map(missing).sum(),
            readers: 0,
        }
    }

    /// Panics unless the segments are in order, and each repair has its segment. For tests and the simulation: on
    /// another thread, a step of repair can outlast its segment.
    pub fn check_invariants(&self) {
        let is_open = *self.open.read();
        let state = self.state.lock();

        // Reads find their segment by a binary search.
        assert!(state.segments.is_sorted_by(|a, b| a.next_offset <= b.first_offset), "segments are out of order");
        for segment in &state.segments {
            assert!(segment.first_offset < segment.next_offset, "{segment:?} spans no offset");
            assert_eq!(segment.bytes == 0, segment.chunks == 0, "{segment:?} is partly discarded");
        }

        // Each mark must belong to an existing segment, or no repair would ever remove it.
        for (first, verified) in &state.marked {
            assert!(state.segment(*first).is_some(), "segment {first} is gone and still marked");
            assert_eq!(verified.first_offset, *first, "a verified prefix is of another segment");
        }

        // A stalled segment must be under repair, because readers are told that its chunks are lost. A closed store is
        // exempt: closing clears `marked` but not `stalled`.
        for first in state.stalled.iter().filter(|_| is_open) {
            assert!(state.marked.contains_key(first), "segment {first} is stalled without a repair");
        }
    }
}
