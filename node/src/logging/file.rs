//! A log file that is rotated, and that follows its path when another program rotates it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;

use crate::logging::rotation::Rotation;

/// The log file, which can be opened again after it was moved away.
#[derive(Clone, Debug)]
pub struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    /// The permissions of a new file, before the umask.
    mode: u32,
    file: Arc<Mutex<OpenFile>>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Its device and inode.
    identity: (u64, u64),
    size: u64,
    written: Timestamp,
    /// Whether it was moved away, and a new file could not be opened.
    is_stranded: bool,
}

impl LogFile {
    pub(super) fn open(path: PathBuf, rotation: Rotation, mode: u32) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let file = append(&path, mode)?;
        Ok(LogFile { path, rotation, mode, file: Arc::new(Mutex::new(file)) })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the file again by its name.
    pub fn reopen(&self) -> io::Result<()> {
        // Reopen only regular files. A pipe is never rotated, and a stalled reader could block the open or the lock.
        if self.path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(());
        }
        *self.file.lock() = append(&self.path, self.mode)?;
        Ok(())
    }

    /// Opens a new file if the path no longer leads to the open one. This is checked for every line, because logrotate
    /// may compress and delete the old file at once. Until a new file can be opened, lines go on into the old one.
    fn follow(&self, open: &mut OpenFile) {
        match self.path.metadata() {
            // Opening a pipe could block.
            Ok(found) if !found.is_file() => return,
            Ok(found) if (found.dev(), found.ino()) == open.identity => {
                // The file may have been copied and truncated.
                open.size = open.size.min(found.len());
                return;
            }
            Ok(_) | Err(_) => {}
        }
        match append(&self.path, self.mode) {
            Ok(new) => *open = new,
            Err(_) if open.is_stranded => {}
            Err(error) => {
                open.is_stranded = true;
                complain!("Error: failed to reopen {}: {error}", self.path.display());
            }
        }
    }
}

fn append(path: &Path, mode: u32) -> io::Result<OpenFile> {
    let file = OpenOptions::new().create(true).append(true).mode(mode).open(path)?;
    let metadata = file.metadata()?;
    let written = metadata.modified()?.try_into().map_err(io::Error::other)?;
    Ok(OpenFile { file, identity: (metadata.dev(), metadata.ino()), size: metadata.len(), written, is_stranded: false })
}

impl Write for &LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut open = self.file.lock();
        self.follow(&mut open);

        let now = Timestamp::now();
        // Never renames a device or a link, such as /dev/stdout.
        let is_regular = || self.path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
        if self.rotation.is_due(open.size, open.written, now) && is_regular() {
            open.size = 0;
            match self.rotation.archive(&self.path).and_then(|()| append(&self.path, self.mode)) {
                Ok(new) => *open = new,
                Err(error) => complain!("Error: failed to rotate {}: {error}", self.path.display()),
            }
        }
        open.size += bytes.len() as u64;
        open.written = now;
        open.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.lock().file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_archive_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let log = LogFile::open(directory.path().join("w.log"), Rotation { size: 2, count: 2, schedule: None }, 0o666)
            .unwrap();
        b"abcdefg".chunks(1).for_each(|line| (&log).write_all(line).unwrap());
        let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap_or_default();
        assert_eq!(["w.log", "w.log.0", "w.log.1", "w.log.2"].map(read), ["g", "ef", "cd", ""]);
    }

    #[test]
    fn a_line_goes_to_the_path_after_a_rotation_without_a_signal() {
        let directory = tempfile::tempdir().unwrap();
        let log = LogFile::open(directory.path().join("w.log"), Rotation::default(), 0o600).unwrap();
        let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
        for (archive, creates) in [("first", true), ("second", false)] {
            (&log).write_all(archive.as_bytes()).unwrap();
            std::fs::rename(log.path(), directory.path().join(archive)).unwrap();
            if creates {
                File::create(log.path()).unwrap();
            }
        }
        (&log).write_all(b"third").unwrap();
        assert_eq!(["first", "second", "w.log"].map(read), ["first", "second", "third"]);
        assert_eq!(log.path().metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_moved_file_can_be_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let log = LogFile::open(directory.path().join("logs/w.log"), Rotation::default(), 0o666).unwrap();
        writeln!(&log, "one").unwrap();
        std::fs::rename(log.path(), directory.path().join("old")).unwrap();
        log.reopen().unwrap();
        writeln!(&log, "two").unwrap();
        assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "two\n");
    }
}
