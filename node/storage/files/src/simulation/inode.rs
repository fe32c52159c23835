//! Files and directories, each as it is now and as it was at its last sync.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use warren_env::time::wall;

use crate::Metadata;

/// What a disk writes whole or not at all. A page has several sectors, so losing any sectors covers losing any pages.
pub(super) const SECTOR_BYTES: usize = 512;

type Entries = BTreeMap<OsString, Arc<Inode>>;

/// A file or directory. It exists while it is open, has a name, or would get one back by a crash.
pub(super) struct Inode {
    pub number: u64,
    content: Content,
}

enum Content {
    File(Mutex<Data>),
    Directory { current: Mutex<Entries>, synced: Mutex<Entries> },
}

/// The content of a file.
pub(super) struct Data {
    pub current: Vec<u8>,
    synced: Vec<u8>,
    /// `current` and `synced` are equal below this offset, so the sync of a log copies only its new end.
    pub clean_len: usize,
    /// The modification time, which a crash does not roll back.
    pub modified: SystemTime,
}

impl Inode {
    pub fn file(number: u64) -> Arc<Self> {
        let data = Data { current: Vec::new(), synced: Vec::new(), clean_len: 0, modified: wall() };
        Arc::new(Inode { number, content: Content::File(Mutex::new(data)) })
    }

    pub fn directory(number: u64) -> Arc<Self> {
        Arc::new(Inode { number, content: Content::Directory { current: Mutex::default(), synced: Mutex::default() } })
    }

    pub fn data(&self) -> io::Result<MutexGuard<'_, Data>> {
        match &self.content {
            Content::File(data) => Ok(data.lock()),
            Content::Directory { .. } => Err(Errno::ISDIR.into()),
        }
    }

    pub fn entries(&self) -> io::Result<MutexGuard<'_, Entries>> {
        match &self.content {
            Content::File(_) => Err(Errno::NOTDIR.into()),
            Content::Directory { current, .. } => Ok(current.lock()),
        }
    }

    pub fn child(&self, name: &OsStr) -> io::Result<Arc<Inode>> {
        Ok(self.entries()?.get(name).cloned().ok_or(Errno::NOENT)?)
    }

    /// What would have this name after a crash.
    pub fn synced_child(&self, name: &OsStr) -> Option<Arc<Inode>> {
        match &self.content {
            Content::File(_) => None,
            Content::Directory { synced, .. } => synced.lock().get(name).cloned(),
        }
    }

    pub fn check_empty_directory(&self) -> io::Result<()> {
        if self.entries()?.is_empty() { Ok(()) } else { Err(Errno::NOTEMPTY.into()) }
    }

    pub fn metadata(&self) -> Metadata {
        let ino = self.number;
        match self.data() {
            Ok(data) => Metadata { len: data.current.len() as u64, ino, is_dir: false, modified: data.modified },
            Err(_) => Metadata { len: 0, ino, is_dir: true, modified: UNIX_EPOCH },
        }
    }

    pub fn sync(&self) {
        match &self.content {
            Content::File(data) => {
                let Data { current, synced, clean_len, .. } = &mut *data.lock();
                copy_tail(current, synced, clean_len);
            }
            Content::Directory { current, synced } => synced.lock().clone_from(&current.lock()),
        }
    }

    /// Goes back to the last sync, except for a random part of what was written since. A directory keeps its changes
    /// if `keeps_names` is set.
    pub fn tear(&self, keeps_names: bool, rng: &mut Rng) {
        match &self.content {
            Content::File(data) => data.lock().write_back_partly(rng),
            Content::Directory { .. } if keeps_names => self.sync(),
            Content::Directory { .. } => {}
        }
        self.revert();
    }

    /// Goes back to the last sync.
    pub fn revert(&self) {
        match &self.content {
            Content::File(data) => {
                let Data { current, synced, clean_len, .. } = &mut *data.lock();
                copy_tail(synced, current, clean_len);
            }
            Content::Directory { current, synced } => current.lock().clone_from(&synced.lock()),
        }
    }
}

/// Makes `to` equal to `from`, given that their first `equal_len` bytes are.
fn copy_tail(from: &[u8], to: &mut Vec<u8>, equal_len: &mut usize) {
    to.truncate(*equal_len);
    to.extend_from_slice(&from[*equal_len..]);
    *equal_len = from.len();
}

impl Data {
    /// Saves a random length and random sectors, since a disk orders neither before a sync. Where the length covers a
    /// sector that is not saved, that sector has its old content, or zeroes beyond the old end.
    fn write_back_partly(&mut self, rng: &mut Rng) {
        let Data { current, synced, clean_len, .. } = self;
        let shorter = current.len().min(synced.len());
        let longer = current.len().max(synced.len());
        synced.resize(if rng.bool() { current.len() } else { rng.usize(shorter..=longer) }, 0);

        let saved_share = [0.2, 0.5, 0.9, 1.0][rng.usize(..4)];
        let sectors = synced.chunks_mut(SECTOR_BYTES).zip(current.chunks(SECTOR_BYTES));
        for (old, new) in sectors.skip(*clean_len / SECTOR_BYTES).filter(|_| rng.f64() < saved_share) {
            let len = old.len().min(new.len());
            old[..len].copy_from_slice(&new[..len]);
        }
    }

    /// Returns the number of bytes read, which is short at the end of the file.
    pub fn read_at(&self, bytes: &mut [u8], offset: usize) -> usize {
        let rest = self.current.get(offset..).unwrap_or_default();
        let len = rest.len().min(bytes.len());
        bytes[..len].copy_from_slice(&rest[..len]);
        len
    }

    pub fn write_at(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        self.set_len(end.max(self.current.len()));
        self.current[offset..end].copy_from_slice(bytes);
        self.clean_len = self.clean_len.min(offset);
    }

    pub fn set_len(&mut self, len: usize) {
        self.current.resize(len, 0);
        self.clean_len = self.clean_len.min(len);
        self.modified = wall();
    }
}
