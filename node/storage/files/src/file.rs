//! Open files.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::SystemTime;

#[cfg(feature = "simulation")]
use crate::simulation::{self, Disk};

/// An open file or directory. It stays with the disk on which it was opened.
pub struct File(Handle);

enum Handle {
    Real(fs::File),
    #[cfg(feature = "simulation")]
    Simulated(simulation::File),
}

/// Evaluates `$call` with either kind of handle, whose methods have the same names.
macro_rules! with_handle {
    ($this:expr, $file:pat => $call:expr) => {
        match &$this.0 {
            Handle::Real($file) => $call,
            #[cfg(feature = "simulation")]
            Handle::Simulated($file) => $call,
        }
    };
}

impl File {
    /// Opens a file or directory for reading.
    pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
        File::options().read(true).open(path)
    }

    /// Opens a file for writing, after creating or emptying it.
    pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
        File::options().write(true).create(true).truncate(true).open(path)
    }

    /// Options that are all off.
    pub fn options() -> OpenOptions {
        OpenOptions::default()
    }

    /// Fills `bytes` from `offset` on, without moving the file's position.
    pub fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        with_handle!(self, file => file.read_exact_at(bytes, offset))
    }

    /// Appends the next `limit` bytes to `bytes`, or fewer at the end of the file, and returns how many.
    ///
    /// [`Read::take`] on this type would first fill the buffer with zeros; the standard library's file need not.
    pub fn read_up_to(&mut self, limit: u64, bytes: &mut Vec<u8>) -> io::Result<usize> {
        with_handle!(self, file => file.take(limit).read_to_end(bytes))
    }

    /// Writes `bytes` at `offset`, without moving the file's position. A gap before them reads as zeros.
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        with_handle!(self, file => file.write_all_at(bytes, offset))
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        with_handle!(self, file => file.set_len(len))
    }

    /// Sets the modification time.
    pub fn set_modified(&self, time: SystemTime) -> io::Result<()> {
        with_handle!(self, file => file.set_modified(time))
    }

    /// Makes the content and the length durable: `fdatasync`.
    pub fn sync_data(&self) -> io::Result<()> {
        with_handle!(self, file => file.sync_data())
    }

    /// Makes the content and all attributes durable: `fsync`.
    pub fn sync_all(&self) -> io::Result<()> {
        with_handle!(self, file => file.sync_all())
    }
}

impl Read for File {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        with_handle!(self, file => Read::read(&mut &*file, bytes))
    }

    // Forward this method too, because the standard library's version allocates the buffer once, from the file's
    // length.
    fn read_to_end(&mut self, bytes: &mut Vec<u8>) -> io::Result<usize> {
        with_handle!(self, file => Read::read_to_end(&mut &*file, bytes))
    }
}

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        with_handle!(self, file => Write::write(&mut &*file, bytes))
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        with_handle!(self, file => Write::write_vectored(&mut &*file, parts))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        with_handle!(self, file => Seek::seek(&mut &*file, to))
    }
}

/// How a file is opened; see [`std::fs::OpenOptions`].
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenOptions {
    pub(crate) read: bool,
    pub(crate) write: bool,
    pub(crate) append: bool,
    pub(crate) truncate: bool,
    pub(crate) create: bool,
    pub(crate) create_new: bool,
    mode: Option<u32>,
}

impl OpenOptions {
    /// Allows reads.
    pub fn read(&mut self, read: bool) -> &mut Self {
        self.read = read;
        self
    }

    /// Allows writes.
    pub fn write(&mut self, write: bool) -> &mut Self {
        self.write = write;
        self
    }

    /// Allows writes, and puts each at the end.
    pub fn append(&mut self, append: bool) -> &mut Self {
        self.append = append;
        self
    }

    /// Empties the file.
    pub fn truncate(&mut self, truncate: bool) -> &mut Self {
        self.truncate = truncate;
        self
    }

    /// Creates the file if there is none.
    pub fn create(&mut self, create: bool) -> &mut Self {
        self.create = create;
        self
    }

    /// Creates the file, and fails if there is one.
    pub fn create_new(&mut self, create_new: bool) -> &mut Self {
        self.create_new = create_new;
        self
    }

    /// The permissions of a new file, before the umask. The default is `0o666`.
    pub fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = Some(mode);
        self
    }

    /// Opens the file at `path`.
    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        #[cfg(feature = "simulation")]
        if let Some(disk) = Disk::current() {
            return disk.open(path.as_ref(), *self).map(|file| File(Handle::Simulated(file)));
        }
        let mut options = fs::OpenOptions::new();
        options.read(self.read).write(self.write).append(self.append).truncate(self.truncate);
        options.create(self.create).create_new(self.create_new);
        if let Some(mode) = self.mode {
            options.mode(mode);
        }
        options.open(path).map(|file| File(Handle::Real(file)))
    }
}
