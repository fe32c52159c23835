//! Files that are read, written or allocated in one piece.

use std::io::{self, Write};
use std::path::Path;

#[cfg(feature = "simulation")]
use crate::simulation::Disk;
use crate::{File, rename, sync_dir};

/// A file's content.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    #[cfg(feature = "simulation")]
    if Disk::current().is_some() {
        let mut bytes = Vec::new();
        return io::Read::read_to_end(&mut File::open(path)?, &mut bytes).map(|_| bytes);
    }
    std::fs::read(path)
}

/// A file's content, which must be UTF-8.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Creates or overwrites a file, without a sync. A crash may leave any part of it.
pub fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> io::Result<()> {
    File::create(path)?.write_all(content.as_ref())
}

/// Creates or replaces a file durably. A crash leaves the old content or the new.
///
/// The draft is `path` with `.new` added, so calls for one path must not overlap. The next call overwrites a draft that
/// a crash has left.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(content)?;
    // Sync before renaming. Otherwise the new name could reach the disk before the content does.
    file.sync_all()?;
    rename(&draft, path)?;
    sync_dir(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Makes the file at `path` take `len` bytes of its file system, without writing them: `fallocate`. Creates or shortens
/// it as needed. A simulated disk, like some file systems, fails with [`io::ErrorKind::Unsupported`].
pub fn allocate(path: impl AsRef<Path>, len: u64) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if Disk::current().is_some() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let file = std::fs::File::options().write(true).create(true).truncate(false).open(path)?;
    if len <= file.metadata()?.len() {
        return file.set_len(len);
    }
    // Allocate from offset 0, because the existing part may be sparse if the file was copied.
    match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, len) {
        Err(rustix::io::Errno::OPNOTSUPP) => Err(io::ErrorKind::Unsupported.into()),
        outcome => Ok(outcome?),
    }
}
