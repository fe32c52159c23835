//! An open file of a simulated disk, with the methods of [`std::fs::File`].

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use rustix::io::Errno;

use super::Disk;
use super::inode::Inode;
use crate::OpenOptions;

pub(crate) struct File {
    disk: Arc<Disk>,
    inode: Arc<Inode>,
    options: OpenOptions,
    position: AtomicU64,
    /// The disk's number of crashes when the file was opened.
    crashes: u64,
}

impl File {
    pub(super) fn new(disk: Arc<Disk>, inode: Arc<Inode>, options: OpenOptions) -> Self {
        File { crashes: disk.crashes.load(Relaxed), disk, inode, options, position: 0.into() }
    }

    /// Fails after a crash, so that a buffer that is dropped late cannot write what the crash should have lost.
    fn inode(&self) -> io::Result<&Inode> {
        if self.crashes == self.disk.crashes.load(Relaxed) { Ok(&self.inode) } else { Err(Errno::IO.into()) }
    }

    /// The inode, if this handle may write it and the disk has room for a length of `len`.
    fn writable(&self, len: u64) -> io::Result<&Inode> {
        let inode = self.inode()?;
        if !self.options.write && !self.options.append {
            return Err(Errno::BADF.into());
        }
        self.disk.grow(len.saturating_sub(inode.metadata().len))?;
        Ok(inode)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        if !self.options.read {
            return Err(Errno::BADF.into());
        }
        Ok(self.inode()?.data()?.read_at(bytes, offset as usize))
    }

    pub fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_at(bytes, offset)? == bytes.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if !bytes.is_empty() {
            self.writable(offset + bytes.len() as u64)?.data()?.write_at(bytes, offset as usize);
        }
        Ok(())
    }

    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.writable(len)?.data()?.set_len(len as usize);
        Ok(())
    }

    pub fn set_modified(&self, time: SystemTime) -> io::Result<()> {
        // Simulated directories have no modification time.
        if let Ok(mut data) = self.inode()?.data() {
            data.modified = time;
        }
        Ok(())
    }

    pub fn sync_data(&self) -> io::Result<()> {
        self.inode().map(Inode::sync)
    }

    pub fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}

impl Read for &File {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.read_at(bytes, self.position.load(Relaxed))?;
        self.position.fetch_add(len as u64, Relaxed);
        Ok(len)
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let offset = if self.options.append { self.inode.metadata().len } else { self.position.load(Relaxed) };
        self.write_all_at(bytes, offset)?;
        self.position.store(offset + bytes.len() as u64, Relaxed);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (base, by) = match to {
            SeekFrom::Start(offset) => (offset, 0),
            SeekFrom::Current(by) => (self.position.load(Relaxed), by),
            SeekFrom::End(by) => (self.inode()?.metadata().len, by),
        };
        let position = base.checked_add_signed(by).ok_or(Errno::INVAL)?;
        self.position.store(position, Relaxed);
        Ok(position)
    }
}
