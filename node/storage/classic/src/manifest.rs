//! The list of the segments that should exist, by which a start tells a lost segment from a deleted one.

use std::collections::BTreeSet;

use warren_files::{self as fs, File};

use crate::checkpoint;
use crate::directory::{self, Directory, SegmentId};
use crate::error::{Result, at};

/// The listed segments; none if the list cannot be read.
pub(crate) fn load(directory: &Directory) -> BTreeSet<SegmentId> {
    checkpoint::load(&directory.manifest()).unwrap_or_default()
}

/// Replaces the list: after a segment is created, and before one is deleted. It needs no sync, because the file
/// system's journal orders changes to one directory, and a list that a power loss has damaged counts as empty.
pub(crate) fn save(directory: &Directory, segments: &BTreeSet<SegmentId>) -> Result<()> {
    let path = directory.manifest();
    let draft = path.with_extension("new");
    if segments.is_empty() {
        // Write an empty file, so that a store without messages takes no space.
        directory::open(&draft, File::options().write(true).create(true).truncate(true)).map_err(at(&draft))?;
    } else {
        checkpoint::save(&draft, segments)?;
    }
    fs::rename(&draft, &path).map_err(at(&path))
}
