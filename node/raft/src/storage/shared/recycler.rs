//! Deletes dead blob files, or keeps them as *spares* for the next segments.
//!
//! Overwriting a file is quicker than appending to one: the file system allocates no blocks and no cached pages, and a
//! sync has no new length to write through its journal.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

use crate::worker::Worker;

/// The name of a spare is this, followed by the name that the file had.
const PREFIX: &str = "spare-";
/// A smaller file is not worth keeping.
const MIN_SPARE_BYTES: u64 = 1 << 20;
/// A spare that no segment has wanted for this long is deleted. Writes are then too rare to gain from it.
const MAX_SPARE_AGE: Duration = Duration::from_secs(5);

/// The files that a batch's predecessors have finished with.
#[derive(Default)]
pub struct Retired {
    /// Files without an alive record.
    pub dead: Vec<PathBuf>,
    /// The files of a segment that has closed, with the ends of their last records. A former spare may be longer.
    pub closed: Vec<(PathBuf, u64)>,
}

struct Spare {
    path: PathBuf,
    bytes: u64,
    since: Instant,
}

/// The oldest spare comes first.
type Spares = Mutex<Vec<Spare>>;

struct Job {
    retired: Retired,
    /// The bytes that all spares together may take.
    budget: u64,
    spares: Arc<Spares>,
}

/// Works on a thread of its own, because freeing a file's cached pages takes too long for the log writer. That thread
/// does its jobs in order, so it never shortens a file that it has handed out again.
pub struct Recycler {
    spares: Arc<Spares>,
    worker: Worker<Job>,
}

impl Recycler {
    pub fn start() -> io::Result<Self> {
        Ok(Recycler { spares: Arc::default(), worker: Worker::start("blob-deleter".to_owned(), Job::run)? })
    }

    /// Starts on `retired`, and deletes the spares that are old or exceed `budget` bytes.
    pub fn submit(&self, retired: Retired, budget: u64) {
        self.worker.submit(Job { retired, budget, spares: self.spares.clone() });
    }

    /// Waits for the work that has been submitted.
    pub fn await_idle(&self) -> io::Result<()> {
        self.worker.submit(Job { retired: Retired::default(), budget: u64::MAX, spares: self.spares.clone() }).wait()
    }

    /// Gives the newest spare the name `path`, if there is one. Its pages are the most likely to be cached.
    pub fn reuse_as(&self, path: &Path) {
        let spare = self.spares.lock().pop();
        if let Some(spare) = spare
            && fs::rename(&spare.path, path).is_err()
        {
            delete(&spare.path);
        }
    }

    pub fn spare_bytes(&self) -> u64 {
        bytes_of(&self.spares.lock())
    }
}

/// Whether a file of this name is a spare, which a new process deletes.
pub fn is_spare(name: &str) -> bool {
    name.starts_with(PREFIX)
}

fn bytes_of(spares: &[Spare]) -> u64 {
    spares.iter().map(|spare| spare.bytes).sum()
}

impl Job {
    /// Never fails. A file that cannot be shortened or deleted only wastes space, until its segment dies or the next
    /// start.
    fn run(self) -> io::Result<()> {
        for (path, length) in &self.retired.closed {
            if fs::metadata(path).is_ok_and(|file| file.len() > *length) {
                warn_of(path, File::options().write(true).open(path).and_then(|file| file.set_len(*length)));
            }
        }

        for path in &self.retired.dead {
            match self.make_spare(path) {
                Some(spare) => self.spares.lock().push(spare),
                None => delete(path),
            }
        }
        while let Some(spare) = self.take_unwanted() {
            delete(&spare.path);
        }
        Ok(())
    }

    /// The file loses its name before it is overwritten. A reader that still has it open can tell that from damage.
    fn make_spare(&self, dead: &Path) -> Option<Spare> {
        let bytes = fs::metadata(dead).ok()?.len();
        let path = dead.with_file_name(format!("{PREFIX}{}", dead.file_name()?.display()));
        let is_kept = (MIN_SPARE_BYTES..=self.budget).contains(&bytes) && fs::rename(dead, &path).is_ok();
        is_kept.then(|| Spare { path, bytes, since: Instant::now() })
    }

    fn take_unwanted(&self) -> Option<Spare> {
        let mut spares = self.spares.lock();
        let is_old = spares.first()?.since.elapsed() > MAX_SPARE_AGE;
        (is_old || bytes_of(&spares) > self.budget).then(|| spares.remove(0))
    }
}

fn delete(path: &Path) {
    warn_of(path, fs::remove_file(path));
}

fn warn_of(path: &Path, outcome: io::Result<()>) {
    if let Err(error) = outcome
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to free a blob file");
    }
}
