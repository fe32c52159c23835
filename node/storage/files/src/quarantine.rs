//! A quarantine is a directory of data that a node cannot use, kept for seven days for an operator to look at.
//!
//! A file's age is that of its modification time, so it needs no other record and outlasts a restart.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use warren_env::time::wall;

use crate::{DirEntry, File, read_dir};

/// How long a file stays.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// The files in a quarantine. There are none while its directory does not exist.
pub fn files_in(directory: &Path) -> io::Result<Vec<DirEntry>> {
    match read_dir(directory) {
        Ok(files) => files.collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Starts a file's seven days now. A file that is moved or linked into a quarantine would keep its age otherwise.
pub fn restart_age(file: &Path) -> io::Result<()> {
    File::open(file)?.set_modified(wall())
}

/// The files that are due for deletion, and an error for each one whose age cannot be read.
pub fn expired(directory: &Path) -> io::Result<impl Iterator<Item = io::Result<PathBuf>> + use<>> {
    Ok(files_in(directory)?.into_iter().filter_map(|file| {
        // After the clock was set back, a file from the future counts as new.
        let age = file.metadata().map(|found| wall().duration_since(found.modified).unwrap_or_default());
        age.map(|age| (age >= RETENTION).then(|| file.path())).transpose()
    }))
}
