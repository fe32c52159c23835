//! The store's files by name.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use warren_files::stats::{READS, SYNCS};
use warren_files::{self as fs, File, OpenOptions, quarantine};

use crate::error::{Result, at};

/// Pause between attempts to open a file while the process has no descriptor left.
const DESCRIPTOR_WAIT: Duration = Duration::from_millis(100);
/// Attempts after which that counts as a failure of the disk: a minute.
const DESCRIPTOR_ATTEMPTS: u32 = 600;

/// The file that lists the segments.
pub(crate) const MANIFEST: &str = "manifest";

/// Segments are numbered from 1.
pub(crate) type SegmentId = u32;

/// The files that a segment has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Records,
    Removals,
    Checkpoint,
}

impl Part {
    /// In the order of deletion: records must not outlive their removals.
    const ALL: [Part; 3] = [Part::Records, Part::Removals, Part::Checkpoint];

    fn extension(self) -> &'static str {
        match self {
            Part::Records => "seg",
            Part::Removals => "ack",
            Part::Checkpoint => "idx",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Directory(PathBuf);

impl Directory {
    pub fn create(path: &Path) -> Result<Self> {
        fs::create_private_dir_all(path).map_err(at(path))?;
        sync(&path.join(".."))?;
        Ok(Directory(path.to_owned()))
    }

    pub fn root(&self) -> &Path {
        &self.0
    }

    pub fn path(&self, segment: SegmentId, part: Part) -> PathBuf {
        self.0.join(format!("{segment:010}.{}", part.extension()))
    }

    pub fn clean_shutdown(&self) -> PathBuf {
        self.0.join("clean")
    }

    pub fn spare(&self) -> PathBuf {
        self.0.join("spare")
    }

    pub fn manifest(&self) -> PathBuf {
        self.0.join(MANIFEST)
    }

    /// The segments, ascending. Finishes deletions that a crash interrupted.
    pub fn segments(&self) -> Result<Vec<SegmentId>> {
        let mut segments = Vec::new();
        let mut others = Vec::new();
        for entry in fs::read_dir(&self.0).map_err(at(&self.0))? {
            let path = entry.map_err(at(&self.0))?.path();
            match path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()) {
                Some(segment) if path == self.path(segment, Part::Records) => segments.push(segment),
                other => others.extend(other),
            }
        }

        segments.sort_unstable();
        others.into_iter().filter(|other| segments.binary_search(other).is_err()).try_for_each(|id| self.delete(id))?;
        Ok(segments)
    }

    pub fn delete(&self, segment: SegmentId) -> Result<()> {
        Part::ALL.into_iter().try_for_each(|part| remove(&self.path(segment, part)))
    }

    /// Makes the creation and deletion of files durable.
    pub fn sync(&self) -> Result<()> {
        sync(&self.0)
    }

    /// Keeps a segment's records for an operator beyond its deletion, as a hard link. Returns whether it could.
    pub fn quarantine(&self, segment: SegmentId) -> bool {
        let from = self.path(segment, Part::Records);
        let directory = self.quarantine_path();
        let link = || -> io::Result<()> {
            fs::create_dir_all(&directory)?;
            let to = self.quarantine_link(segment)?;
            if !fs::exists(&to) {
                fs::hard_link(&from, &to)?;
                quarantine::restart_age(&to)?;
            }
            Ok(())
        };

        let linked = link();
        if let Err(error) = &linked {
            tracing::warn!(path = %from.display(), %error, "failed to quarantine a classic queue segment");
        }
        linked.is_ok()
    }

    pub fn is_quarantined(&self, segment: SegmentId) -> bool {
        self.quarantine_link(segment).is_ok_and(fs::exists)
    }

    fn quarantine_link(&self, segment: SegmentId) -> io::Result<PathBuf> {
        // Segment numbers can be reused after a restart, so the name includes the inode number.
        let inode = fs::metadata(self.path(segment, Part::Records))?.ino;
        Ok(self.quarantine_path().join(format!("{segment:010}-{inode}.seg")))
    }

    pub fn quarantine_path(&self) -> PathBuf {
        self.0.join("quarantine")
    }

    /// Deletes what has been in quarantine for long enough.
    pub fn expire_quarantine(&self) {
        for file in quarantine::expired(&self.quarantine_path()).into_iter().flatten().flatten() {
            if let Err(error) = remove(&file) {
                tracing::warn!(%error, "failed to delete a quarantined segment");
            }
        }
    }
}

/// Opens a file, and waits if clients have used up the descriptors.
pub(crate) fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    options.mode(0o600);
    for attempt in 0..DESCRIPTOR_ATTEMPTS {
        match options.open(path) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => {
                if attempt == 0 {
                    tracing::warn!(path = %path.display(), %error, "classic queues wait for a file descriptor");
                }
                warren_env::blocking::sleep(DESCRIPTOR_WAIT);
            }
            result => return result,
        }
    }
    options.open(path)
}

/// A whole file; empty if there is none.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let mut data = Vec::new();
    let read = open(path, File::options().read(true))
        .and_then(|mut file| READS.time(|| io::Read::read_to_end(&mut file, &mut data)));
    unless_missing(read.map(|bytes| READS.add_bytes(bytes))).map_err(at(path))?;
    Ok(data)
}

/// Syncs a file or directory, if it exists.
pub(crate) fn sync(path: &Path) -> Result<()> {
    unless_missing(open(path, File::options().read(true)).and_then(|file| SYNCS.time(|| file.sync_all())))
        .map_err(at(path))
}

pub(crate) fn truncate(path: &Path, len: usize) -> Result<()> {
    open(path, File::options().write(true)).and_then(|file| file.set_len(len as u64)).map_err(at(path))
}

pub(crate) fn remove(path: &Path) -> Result<()> {
    unless_missing(fs::remove_file(path)).map_err(at(path))
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
