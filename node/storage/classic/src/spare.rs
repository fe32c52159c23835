//! The file of a dead segment, kept for a moment to become the next one. Overwriting cached pages takes less than half
//! the time of freeing them and allocating new ones.

use std::time::Duration;

use warren_env::time::Instant;
use warren_files as fs;

use crate::directory::{self, Directory, Part, SegmentId};
use crate::error::{Result, at};
use crate::segment::ActiveSegment;

/// How long dead bytes stay on disk for reuse. A store that fills segments more slowly would gain little.
const LIFETIME: Duration = Duration::from_secs(1);

pub(crate) struct Spare {
    /// The last segment that existed at startup. Files up to it are never reused, since they may have hard links in a
    /// copy of the stopped node.
    inherited: SegmentId,
    exists: bool,
    /// When [`release`](Self::release) is due.
    pub expires_at: Option<Instant>,
}

impl Spare {
    pub fn new(inherited: SegmentId) -> Self {
        Spare { inherited, exists: false, expires_at: None }
    }

    /// Deletes a dead segment, and keeps its file if there is no spare.
    pub fn retire(&mut self, directory: &Directory, segment: SegmentId) -> Result<()> {
        if !self.exists
            && segment > self.inherited
            && !directory.is_quarantined(segment)
            && fs::rename(directory.path(segment, Part::Records), directory.spare()).is_ok()
        {
            self.exists = true;
            self.expires_at = Some(Instant::now() + LIFETIME);
        }
        directory.delete(segment)
    }

    /// Starts a segment, in the spare file if there is one.
    pub fn start_segment(
        &mut self,
        directory: &Directory,
        segment: SegmentId,
        full_size: u32,
    ) -> Result<ActiveSegment> {
        if !std::mem::take(&mut self.exists) {
            return ActiveSegment::create(directory, segment, full_size);
        }

        // Make the rename to the spare file durable before overwriting it. Otherwise a power loss could bring the dead
        // segment back with the new one's content.
        directory.sync()?;
        let active = ActiveSegment::in_spare(directory, segment, full_size)?;
        let path = directory.path(segment, Part::Records);
        fs::rename(directory.spare(), &path).map_err(at(&path))?;
        self.expires_at = Some(Instant::now() + LIFETIME);
        Ok(active)
    }

    /// Gives back the space of the spare file, and of what the `active` segment has not overwritten.
    pub fn release(&mut self, directory: &Directory, active: Option<&mut ActiveSegment>) -> Result<()> {
        self.exists = false;
        self.expires_at = None;
        directory::remove(&directory.spare())?;
        active.map_or(Ok(()), ActiveSegment::trim)
    }
}
