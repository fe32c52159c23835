//! The library that stands between a node and its disk, and what it is told to do.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use super::{DiskFault, tool};

/// The library's source, which the cluster tests use too.
const SOURCE: &str = include_str!("../../../cluster-tests/src/faults/disk.c");

/// Compiles the library into a directory. An error of kind `NotFound` where there is no C compiler.
pub fn compile(directory: &Path) -> io::Result<PathBuf> {
    let library = directory.join("libwarrenfault.so");
    tool::compile(SOURCE, &library)?;
    Ok(library)
}

/// Adds a library to those that a command's process loads first.
pub fn preload(command: &mut Command, library: &Path) {
    let known = command.get_envs().find(|(name, _)| *name == "LD_PRELOAD").and_then(|(_, value)| value);
    let mut all = OsString::from(library);
    if let Some(known) = known.filter(|known| !known.is_empty()) {
        all.push(":");
        all.push(known);
    }
    command.env("LD_PRELOAD", all);
}

/// Everything that can be wrong with a disk at once. The library does one thing at a time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wrong {
    /// A fault of its syncs.
    pub fault: Option<DiskFault>,
    /// Syncs wait.
    pub stalled: bool,
    /// There is no room.
    pub full: bool,
}

impl Wrong {
    /// What the library is told: the worst that is wrong.
    fn word(self) -> Option<String> {
        match (self.stalled, self.full, self.fault) {
            (true, ..) => Some("stall".to_owned()),
            (_, true, _) => Some("full".to_owned()),
            (_, _, Some(DiskFault::SlowSync(by))) => Some(format!("slow-sync {}", by.as_millis())),
            (_, _, Some(DiskFault::FailNextSync)) => Some("fail-sync-once".to_owned()),
            (_, _, None) => None,
        }
    }
}

/// The faults of one node's disk.
#[derive(Debug)]
pub struct Faults {
    library: Option<Arc<Path>>,
    under: PathBuf,
    control: PathBuf,
    wrong: Mutex<Wrong>,
}

impl Faults {
    /// None so far, of the files under a directory; `control` is the file that says what is wrong.
    pub fn new(library: Option<Arc<Path>>, under: PathBuf, control: PathBuf) -> Faults {
        Faults { library, under, control, wrong: Mutex::default() }
    }

    /// Whether there is a library to do them.
    pub fn are_possible(&self) -> bool {
        self.library.is_some()
    }

    /// Makes the process that a command will start suffer from them.
    pub fn enter(&self, command: &mut Command) {
        if let Some(library) = &self.library {
            preload(command, library);
            command.env("FAULTY_DISK_UNDER", &self.under).env("FAULTY_DISK_FAULT", &self.control);
        }
    }

    /// Changes what is wrong.
    pub fn set(&self, change: impl FnOnce(&mut Wrong)) -> io::Result<()> {
        if !self.are_possible() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the library for faults of disks was not compiled"));
        }
        let mut wrong = self.wrong.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut wrong);
        let Some(word) = wrong.word() else {
            return match fs::remove_file(&self.control) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        };
        // Appears at once and whole.
        let draft = self.control.with_extension("draft");
        fs::write(&draft, word)?;
        fs::rename(draft, &self.control)
    }

    /// Whether a sync is to fail and none has yet.
    pub fn failure_is_pending(&self) -> bool {
        fs::read_to_string(&self.control).is_ok_and(|word| word == "fail-sync-once")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_loaded_beside_each_other() {
        let mut command = Command::new("true");
        preload(&mut command, Path::new("/a.so"));
        preload(&mut command, Path::new("/b.so"));
        let value = command.get_envs().find(|(name, _)| *name == "LD_PRELOAD").and_then(|(_, value)| value);
        assert_eq!(value, Some("/b.so:/a.so".as_ref()));
    }
}
