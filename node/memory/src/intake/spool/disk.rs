//! The files of spools, and how virtual hosts share the disk.
//!
//! A virtual host's files are bounded by the *spare* space: the free space above the disk alarm's limit. The spare
//! space shrinks as the files grow, so even many virtual hosts cannot trigger the alarm, and some space is always left
//! for the next. Nothing is synced, because a transaction ends with its connection. A file is open only while it is
//! used, since each channel may have one.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::sleep;
use warren_files::{self as fs, File};

use super::{BLOCK_BYTES, SpoolOwner};
use crate::intake::account::{Charge, Kind};
use crate::intake::inflow::{QUEUES_POLL, ROOM_POLL};

/// A virtual host's files may normally take the spare space divided by this. Beyond that, only one of its connections
/// has the *turn*, and may write until the files equal the spare space. That connection can thus finish its
/// transaction, and leaves room for the commit's writes.
const SHARE_DIVISOR: u64 = 4;
const DIRECTORY: &str = "open-transactions";

/// The place for the files of a node's spools.
pub struct SpoolDirectory {
    path: PathBuf,
    spare: Box<dyn Fn() -> io::Result<u64> + Send + Sync>,
    last_number: AtomicU64,
}

impl SpoolDirectory {
    /// The directory is made in `parent` on first use. `spare` measures the spare space there, and may block.
    pub fn new(parent: &Path, spare: impl Fn() -> io::Result<u64> + Send + Sync + 'static) -> Self {
        SpoolDirectory { path: parent.join(DIRECTORY), spare: Box::new(spare), last_number: AtomicU64::new(0) }
    }

    /// Deletes what an earlier process has left in `parent`. Blocks.
    pub fn clear(parent: &Path) {
        let path = parent.join(DIRECTORY);
        log_failed_removal(&path, fs::remove_dir_all(&path));
    }
}

/// A virtual host's use of the [`SpoolDirectory`].
#[derive(Debug, Default)]
pub struct DiskAccount {
    bytes: AtomicU64,
    /// Held for each operation, so that a stalled disk takes one thread for each virtual host.
    io: Arc<tokio::sync::Mutex<()>>,
    /// Commits wait for memory in the order of this lock, so that none starves.
    reads: tokio::sync::Mutex<()>,
    /// The connection that may keep writing while space is short. It keeps the turn until the files that needed the
    /// turn are deleted.
    turn: Mutex<Weak<u64>>,
}

impl DiskAccount {
    /// The size of the virtual host's files.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Whether other connections may be waiting for this one to free its space.
    pub fn has_turn(&self, connection: u64) -> bool {
        self.turn.lock().upgrade().is_some_and(|holder| *holder == connection)
    }

    /// Runs `work` on a thread that may block. Once started, `work` holds the I/O lock and runs to its end, even if
    /// this future is cancelled.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let guard = Arc::clone(&self.io).lock_owned().await;
        let work = move || {
            let _guard = guard;
            work()
        };
        warren_env::blocking::spawn(work).await?
    }
}

/// Whole blocks that are read together.
#[derive(Clone, Copy)]
struct Extent {
    offset: u64,
    bytes: usize,
    checksum: u32,
}

/// One spool's file. It is deleted when this is dropped.
pub struct SpoolFile {
    owner: Arc<SpoolOwner>,
    path: PathBuf,
    runtime: Handle,
    /// Never held during an operation on the disk.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    len: u64,
    unread: VecDeque<Extent>,
    turn: Option<Arc<u64>>,
    /// Whether the latest attempt to write has failed.
    is_refused: bool,
}

impl State {
    /// Records a written block. Small blocks join the extent before them, which keeps the index small.
    fn add(&mut self, block: &[u8], checksum: u32) {
        let bytes = block.len();
        match self.unread.back_mut().filter(|last| last.bytes + bytes <= BLOCK_BYTES) {
            Some(last) => {
                last.checksum = crc32c::crc32c_append(last.checksum, block);
                last.bytes += bytes;
            }
            None => self.unread.push_back(Extent { offset: self.len, bytes, checksum }),
        }
        self.len += bytes as u64;
    }
}

impl SpoolFile {
    pub fn new(owner: &Arc<SpoolOwner>) -> Arc<Self> {
        let number = owner.directory.last_number.fetch_add(1, Relaxed) + 1;
        let path = owner.directory.path.join(number.to_string());
        Arc::new(SpoolFile { owner: Arc::clone(owner), path, runtime: Handle::current(), state: Mutex::default() })
    }

    fn disk(&self) -> &DiskAccount {
        &self.owner.account.disk
    }

    /// Whether the disk was full or failing at the latest attempt to write.
    pub fn is_refused(&self) -> bool {
        self.state.lock().is_refused
    }

    /// Appends the blocks, retrying for as long as the disk is full or failing.
    pub async fn append(self: Arc<Self>, blocks: Arc<[Bytes]>) {
        let mut has_warned = false;
        loop {
            let file = Arc::clone(&self);
            let blocks = Arc::clone(&blocks);
            let written = self.disk().run(move || file.write(&blocks)).await;
            self.state.lock().is_refused = written.is_err();
            let Err(error) = written else { return };

            if !std::mem::replace(&mut has_warned, true) {
                let vhost = &*self.owner.account.vhost;
                let vhost_bytes = self.disk().bytes.load(Relaxed);
                let content = self.owner.content;
                tracing::warn!(vhost, vhost_bytes, path = %self.path.display(), %error, "{content} waits for disk");
                // Those who wait for a slow disk may not have to wait for one that refuses.
                (self.owner.wake)();
            }
            sleep(ROOM_POLL).await;
        }
    }

    fn write(&self, blocks: &[Bytes]) -> io::Result<()> {
        let bytes: u64 = blocks.iter().map(|block| block.len() as u64).sum();
        self.claim_space(bytes)?;

        // A failed attempt changes no state, so the next one overwrites it.
        let mut offset = self.state.lock().len;
        fs::create_private_dir_all(&self.owner.directory.path)?;
        let file = File::options().write(true).create(true).open(&self.path)?;
        for block in blocks {
            file.write_all_at(block, offset)?;
            offset += block.len() as u64;
        }

        for block in blocks {
            let checksum = crc32c::crc32c(block);
            self.state.lock().add(block, checksum);
        }
        self.disk().bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Fails if there is no space for `bytes` more. Takes the turn if they exceed the virtual host's normal share.
    fn claim_space(&self, bytes: u64) -> io::Result<()> {
        let spare = (self.owner.directory.spare)()?.saturating_sub(bytes + self.owner.disk_margin);
        let used = self.disk().bytes.load(Relaxed) + bytes;
        if used <= spare / SHARE_DIVISOR {
            return Ok(());
        }
        if used > spare {
            return Err(io::Error::other("the virtual host has used its share of the free space"));
        }

        let mut turn = self.disk().turn.lock();
        let holder = turn.upgrade().unwrap_or_else(|| Arc::new(self.owner.connection));
        if *holder != self.owner.connection {
            return Err(io::Error::other("space is short, and another connection goes first"));
        }
        *turn = Arc::downgrade(&holder);
        self.state.lock().turn = Some(holder);
        Ok(())
    }

    /// Reads the next extent once there is memory for it. Returns at most `wanted` bytes, because a cancelled write may
    /// have added blocks that the spool still has in memory.
    pub async fn read_next(self: Arc<Self>, wanted: usize) -> io::Result<(Bytes, Charge)> {
        let extent = self.state.lock().unread.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;

        let place = self.disk().reads.lock().await;
        while !self.owner.account.may_read_back() {
            sleep(QUEUES_POLL).await;
        }
        let charge = Charge::new(&self.owner.account, Kind::Unconfirmed, extent.bytes);
        drop(place);

        let file = Arc::clone(&self);
        let mut block = self.disk().run(move || file.read(extent)).await?;
        block.truncate(wanted);
        Ok((block, charge))
    }

    fn read(&self, extent: Extent) -> io::Result<Bytes> {
        let mut block = vec![0; extent.bytes];
        File::open(&self.path)?.read_exact_at(&mut block, extent.offset)?;
        if crc32c::crc32c(&block) != extent.checksum {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
        }
        Ok(block.into())
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        let account = Arc::clone(&self.owner.account);
        let path = self.path.clone();
        let State { len, turn, .. } = std::mem::take(self.state.get_mut());
        self.runtime.spawn(async move {
            let removed = path.clone();
            log_failed_removal(&path, account.disk.run(move || fs::remove_file(removed)).await);
            // Free the space before giving up `turn`, the right to keep writing while space is short.
            account.disk.bytes.fetch_sub(len, Relaxed);
            drop(turn);
        });
    }
}

fn log_failed_removal(path: &Path, result: io::Result<()>) {
    if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(path = %path.display(), %error, "failed to delete ended transactions");
    }
}
