//! The disk of a simulated host: a file system in memory that keeps only what was synced when it crashes.
//!
//! It promises no more than POSIX does. Syncing a file does not save its name, and a move between two directories is
//! durable in each directory only once that directory is synced. It has no permissions and no symbolic links, and its
//! working directory is the root. Listings are sorted, so that a seed gives the same run.

mod file;
mod inode;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) use file::File;
use inode::Inode;
use parking_lot::Mutex;
use rustix::io::Errno;
use warren_env::simulation::Host;

use crate::{Metadata, OpenOptions};

/// The size that a disk without a limit reports.
const NOMINAL_BYTES: u64 = 1 << 40;

/// One host's file system, from `host.device::<Disk>()`. It begins empty, and one thread at a time uses it.
pub struct Disk {
    root: Arc<Inode>,
    last_inode: AtomicU64,
    /// Files that were opened before the last crash no longer work.
    crashes: AtomicU64,
    limit: Mutex<Option<u64>>,
    /// The bytes that are taken outside the files, by owner.
    charges: Mutex<BTreeMap<PathBuf, u64>>,
    /// The bytes of all files when they were last counted, plus all growth since.
    file_bytes_at_most: AtomicU64,
    latency: Mutex<Duration>,
}

impl Default for Disk {
    fn default() -> Self {
        Disk {
            root: Inode::directory(1),
            last_inode: 1.into(),
            crashes: 0.into(),
            limit: Mutex::new(None),
            charges: Mutex::default(),
            file_bytes_at_most: 0.into(),
            latency: Mutex::default(),
        }
    }
}

impl Disk {
    /// The disk of the host that this thread has entered.
    pub fn current() -> Option<Arc<Disk>> {
        Host::current().map(|host| host.device())
    }

    /// A power loss: each file and directory goes back to its last sync, and open files fail from now on.
    pub fn crash(&self) {
        self.restart_with(Inode::revert);
    }

    /// A power loss during writeback: each file keeps a random choice of its unsynced sectors, so later ones may survive
    /// earlier ones. The directories keep all of their changes or none.
    pub fn crash_torn(&self) {
        let mut rng = warren_env::random::rng();
        let keeps_names = rng.bool();
        self.restart_with(|inode| inode.tear(keeps_names, &mut rng));
    }

    fn restart_with(&self, roll_back: impl FnMut(&Inode)) {
        self.close_files();
        self.visit(roll_back);
        // Deleted files may be back.
        self.count_file_bytes();
    }

    /// The process dies and the machine stays up: nothing is lost or synced, and open files fail from now on.
    pub fn close_files(&self) {
        self.crashes.fetch_add(1, Relaxed);
    }

    /// Sets the disk's size. A write that needs more fails whole, with `ENOSPC`.
    pub fn set_limit(&self, bytes: Option<u64>) {
        *self.limit.lock() = bytes;
    }

    /// Sets the space that `owner` takes without having files here, as a simulated database or another program does.
    pub fn charge(&self, owner: &Path, bytes: u64) {
        self.charges.lock().insert(owner.to_owned(), bytes);
    }

    /// Makes the disk slow. File operations still return at once: the stores' writers sleep for
    /// [`Self::current_latency`] themselves.
    pub fn set_latency(&self, latency: Duration) {
        *self.latency.lock() = latency;
    }

    /// How long a write takes on the host that this thread has entered.
    pub fn current_latency() -> Duration {
        Disk::current().map_or(Duration::ZERO, |disk| *disk.latency.lock())
    }

    /// Syncs everything, as the kernel does from time to time.
    pub fn write_back(&self) {
        self.visit(Inode::sync);
    }

    /// Calls `each` with the content of each file in `directory`, and how many of its first bytes a power loss would
    /// spare.
    pub fn inspect(&self, directory: &Path, mut each: impl FnMut(&[u8], usize)) {
        for path in self.read_dir(directory).unwrap_or_default() {
            let Ok(inode) = self.find(&path) else { continue };
            let Ok(data) = inode.data() else { continue };

            let synced =
                names(&path).into_iter().try_fold(Arc::clone(&self.root), |parent, name| parent.synced_child(name));
            let keeps_name = synced.is_some_and(|synced| synced.number == inode.number);
            each(&data.current, if keeps_name { data.clean_len } else { 0 });
        }
    }

    /// Whether `path` is a file with bytes, or a name in its directory, that no sync has covered.
    pub fn is_dirty(&self, path: &Path) -> bool {
        let Ok((directory, name)) = self.parent(path) else { return false };
        let Ok(inode) = directory.child(name) else { return false };

        let keeps_name = directory.synced_child(name).is_some_and(|synced| synced.number == inode.number);
        inode.data().is_ok_and(|data| !keeps_name || data.clean_len < data.current.len())
    }

    /// The bytes of all files and [charges](Self::charge). A deleted file takes no space, even while it is open.
    pub fn used_space(&self) -> u64 {
        self.count_file_bytes() + self.charged()
    }

    /// The bytes that can still be written.
    pub fn free_space(&self) -> u64 {
        self.free_beside(self.count_file_bytes())
    }

    /// Whether the free bytes satisfy `is_enough`, which must also accept any larger number. Counting visits every
    /// file, so it is left out while a lower bound is enough.
    pub fn has_space(&self, is_enough: impl Fn(u64) -> bool) -> bool {
        is_enough(self.free_beside(self.file_bytes_at_most.load(Relaxed))) || is_enough(self.free_space())
    }

    fn free_beside(&self, file_bytes: u64) -> u64 {
        self.limit.lock().unwrap_or(NOMINAL_BYTES).saturating_sub(file_bytes + self.charged())
    }

    fn charged(&self) -> u64 {
        self.charges.lock().values().sum()
    }

    fn count_file_bytes(&self) -> u64 {
        let mut bytes = 0;
        self.visit(|inode| bytes += inode.metadata().len);
        self.file_bytes_at_most.store(bytes, Relaxed);
        bytes
    }

    /// Takes the space for a file to grow by `bytes`.
    fn grow(&self, bytes: u64) -> io::Result<()> {
        if !self.has_space(|free| bytes <= free) {
            return Err(Errno::NOSPC.into());
        }
        self.file_bytes_at_most.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Calls `each` once for every reachable inode. A directory is visited before it is listed, so `each` may change
    /// its entries.
    fn visit(&self, mut each: impl FnMut(&Inode)) {
        let mut pending = vec![Arc::clone(&self.root)];
        let mut seen = BTreeSet::new();
        while let Some(inode) = pending.pop() {
            if seen.insert(inode.number) {
                each(&inode);
                if let Ok(entries) = inode.entries() {
                    pending.extend(entries.values().cloned());
                }
            }
        }
    }

    fn next_inode(&self) -> u64 {
        self.last_inode.fetch_add(1, Relaxed) + 1
    }

    fn descend(&self, names: &[&OsStr]) -> io::Result<Arc<Inode>> {
        names.iter().try_fold(Arc::clone(&self.root), |directory, name| directory.child(name))
    }

    fn find(&self, path: &Path) -> io::Result<Arc<Inode>> {
        self.descend(&names(path))
    }

    /// The directory that holds `path`, and the name in it.
    fn parent<'a>(&self, path: &'a Path) -> io::Result<(Arc<Inode>, &'a OsStr)> {
        let mut names = names(path);
        let name = names.pop().ok_or(Errno::INVAL)?;
        Ok((self.descend(&names)?, name))
    }

    /// Gives `inode` a name that is not taken.
    fn link(&self, inode: Arc<Inode>, path: &Path) -> io::Result<()> {
        let (directory, name) = self.parent(path)?;
        let mut entries = directory.entries()?;
        if entries.contains_key(name) {
            return Err(Errno::EXIST.into());
        }
        entries.insert(name.to_owned(), inode);
        Ok(())
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        let (directory, name) = self.parent(path)?;
        directory.entries()?.remove(name).ok_or(Errno::NOENT)?;
        Ok(())
    }

    pub(crate) fn open(self: Arc<Self>, path: &Path, options: OpenOptions) -> io::Result<File> {
        let writes = options.write || options.append;
        let changes = options.create || options.create_new || options.truncate;
        if !writes && (changes || !options.read) {
            return Err(Errno::INVAL.into());
        }

        let inode = match self.find(path) {
            Ok(_) if options.create_new => return Err(Errno::EXIST.into()),
            Ok(inode) if writes && inode.metadata().is_dir => return Err(Errno::ISDIR.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && (options.create || options.create_new) => {
                let inode = Inode::file(self.next_inode());
                self.link(Arc::clone(&inode), path)?;
                inode
            }
            found => found?,
        };

        if options.truncate {
            inode.data()?.set_len(0);
        }
        Ok(File::new(self, inode, options))
    }

    pub(crate) fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        Ok(self.find(path)?.metadata())
    }

    pub(crate) fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.find(path)?.entries()?.keys().map(|name| path.join(name)).collect())
    }

    pub(crate) fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inode = Arc::clone(&self.root);
        for name in names(path) {
            let create = || Inode::directory(self.next_inode());
            let child = Arc::clone(inode.entries()?.entry(name.to_owned()).or_insert_with(create));
            inode = child;
        }
        if inode.metadata().is_dir { Ok(()) } else { Err(Errno::EXIST.into()) }
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = self.find(from)?;
        let (directory, name) = self.parent(to)?;
        let replaced = directory.entries()?.get(name).cloned();

        // As in POSIX, renaming a file to another of its own names does nothing.
        if replaced.as_ref().is_some_and(|replaced| replaced.number == inode.number) {
            return Ok(());
        }

        // A directory cannot move into itself, and replaces only an empty directory.
        if names(to).starts_with(&names(from)) {
            return Err(Errno::INVAL.into());
        }
        match replaced {
            Some(old) if inode.metadata().is_dir => old.check_empty_directory()?,
            Some(old) if old.metadata().is_dir => return Err(Errno::ISDIR.into()),
            Some(_) | None => {}
        }

        self.unlink(from)?;
        directory.entries()?.insert(name.to_owned(), inode);
        Ok(())
    }

    pub(crate) fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = self.find(from)?;
        if inode.metadata().is_dir { Err(Errno::PERM.into()) } else { self.link(inode, to) }
    }

    pub(crate) fn remove_file(&self, path: &Path) -> io::Result<()> {
        if self.metadata(path)?.is_dir { Err(Errno::ISDIR.into()) } else { self.unlink(path) }
    }

    pub(crate) fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.find(path)?.check_empty_directory()?;
        self.unlink(path)
    }

    pub(crate) fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        if self.metadata(path)?.is_dir { self.unlink(path) } else { Err(Errno::NOTDIR.into()) }
    }
}

/// The names that lead from the root to `path`.
fn names(path: &Path) -> Vec<&OsStr> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name),
            Component::ParentDir => names.truncate(names.len().saturating_sub(1)),
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    names
}
