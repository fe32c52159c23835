//! What a power loss could still take from durable queues, and the two ways to sync it.
//!
//! If a caller waits, the writer syncs at once. Otherwise it lets [`SYNC_DELAY`] pass, and then syncs on another
//! thread, so that publishes without confirms never wait for the disk while it keeps up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use warren_env::time::Instant;

use crate::checkpoint::{self, Checkpoint};
use crate::directory::{self, Directory, Part, SegmentId};
use crate::error::Result;
use crate::segment::ActiveSegment;

/// The time from a write that nobody waits for to the start of its sync, unless the previous sync takes longer.
pub(crate) const SYNC_DELAY: Duration = Duration::from_millis(200);
/// With more segments to sync than this, the writer waits for the running sync. That bounds what a power loss takes,
/// and how long the first confirm after a flood waits.
const MAX_OWED_SEGMENTS: usize = 8;

/// The writes that are not synced yet.
///
/// Invariant: `owed` is a subset of `dirty`. A segment leaves both when its sync starts.
#[derive(Default)]
pub(crate) struct Unsynced {
    /// The segments that were written since their last sync.
    dirty: BTreeSet<SegmentId>,
    /// The dirty segments that durable messages depend on. The others hold only transient messages.
    owed: BTreeSet<SegmentId>,
    /// Whether a segment was created since the last sync.
    directory_changed: bool,
    /// The checkpoints of sealed segments that await their sync. Recovery trusts a checkpoint, so one that reached the
    /// disk before its segment would make a power loss look like corruption.
    checkpoints: BTreeMap<SegmentId, Checkpoint>,
    background: Option<BackgroundSync>,
    /// When [`sync_if_due`](Self::sync_if_due) has work.
    pub due_at: Option<Instant>,
}

struct BackgroundSync {
    segments: BTreeSet<SegmentId>,
    thread: JoinHandle<Result<()>>,
}

impl Unsynced {
    /// Notes that the directory has a new segment.
    pub fn segment_created(&mut self) {
        self.directory_changed = true;
    }

    /// Notes a write of any record.
    pub fn wrote(&mut self, segment: SegmentId) {
        self.dirty.insert(segment);
    }

    /// Notes that a durable message depends on what was written to `segment` so far.
    pub fn require(&mut self, segment: SegmentId) {
        if self.dirty.contains(&segment) && self.owed.insert(segment) {
            self.due_at.get_or_insert_with(|| Instant::now() + SYNC_DELAY);
        }
    }

    /// Forgets a dead segment. One that consumers have emptied in time is thus never synced.
    pub fn forget(&mut self, segment: SegmentId) {
        self.dirty.remove(&segment);
        self.owed.remove(&segment);
        self.checkpoints.remove(&segment);
    }

    /// Holds the checkpoint of a sealed segment for [`save_checkpoints`](Self::save_checkpoints).
    pub fn sealed(&mut self, segment: SegmentId, checkpoint: Checkpoint) {
        self.checkpoints.insert(segment, checkpoint);
    }

    /// Whether the segment's checkpoint is not saved yet.
    pub fn holds_checkpoint(&self, segment: SegmentId) -> bool {
        self.checkpoints.contains_key(&segment)
    }

    /// Syncs all that durable messages depend on, and waits for that.
    pub fn sync(&mut self, directory: &Directory, active: Option<&mut ActiveSegment>) -> Result<()> {
        // Wait for the background sync even if this one covers the same files. The kernel reports a failed write to
        // the first sync, and not to a file that is opened later.
        self.finish_background()?;

        let mut segments = self.take_owed();
        if !segments.is_empty() {
            if let Some(active) = active
                && segments.remove(&active.id)
            {
                active.sync()?;
            }
            sync_all(&self.take_paths(directory, &segments))?;
        }
        self.due_at = None;
        self.save_checkpoints(directory)
    }

    /// Collects the outcome of the background sync, and starts the next one if that is due.
    pub fn sync_if_due(&mut self, directory: &Directory) -> Result<()> {
        let is_behind = self.owed.len() > MAX_OWED_SEGMENTS;
        if !is_behind && self.due_at.is_none_or(|at| Instant::now() < at) {
            return Ok(());
        }

        if is_behind || self.background.as_ref().is_some_and(|running| running.thread.is_finished()) {
            self.finish_background()?;
        }
        if self.background.is_none() && !self.owed.is_empty() {
            self.start_background(directory)?;
        }
        // Poll a running background sync even if nothing more is written, because a failed sync must stop the node.
        self.due_at = self.background.is_some().then(|| Instant::now() + SYNC_DELAY);
        self.save_checkpoints(directory)
    }

    fn start_background(&mut self, directory: &Directory) -> Result<()> {
        let segments = self.take_owed();
        let paths = self.take_paths(directory, &segments);
        let for_thread = paths.clone();
        match warren_env::blocking::thread("classic-sync", move || sync_all(&for_thread)) {
            Ok(thread) => self.background = Some(BackgroundSync { segments, thread }),
            // No thread can be started, in the simulation or at the limit of threads, so the writer syncs by itself.
            Err(_) => sync_all(&paths)?,
        }
        Ok(())
    }

    /// Waits for the background sync, if one is running, and returns its outcome.
    pub fn finish_background(&mut self) -> Result<()> {
        let Some(running) = self.background.take() else { return Ok(()) };
        running.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn take_owed(&mut self) -> BTreeSet<SegmentId> {
        let owed = std::mem::take(&mut self.owed);
        for segment in &owed {
            self.dirty.remove(segment);
        }
        owed
    }

    /// The files of `segments`, followed by the directory if it has changed.
    fn take_paths(&mut self, directory: &Directory, segments: &BTreeSet<SegmentId>) -> Vec<PathBuf> {
        let files = segments.iter().map(|segment| directory.path(*segment, Part::Records));
        files.chain(std::mem::take(&mut self.directory_changed).then(|| directory.root().to_owned())).collect()
    }

    /// Saves the checkpoints of the segments that await no sync. All writes to them must have been noted.
    pub fn save_checkpoints(&mut self, directory: &Directory) -> Result<()> {
        let Unsynced { owed, background, checkpoints, .. } = self;
        let is_syncing = |segment: &SegmentId| background.as_ref().is_some_and(|sync| sync.segments.contains(segment));
        checkpoints
            .extract_if(.., |segment, _| !owed.contains(segment) && !is_syncing(segment))
            .try_for_each(|(segment, index)| checkpoint::save(&directory.path(segment, Part::Checkpoint), &index))
    }
}

/// Skips the segments that have been deleted meanwhile.
fn sync_all(paths: &[PathBuf]) -> Result<()> {
    paths.iter().try_for_each(|path| directory::sync(path))
}
