//! A node's data directory: its files, and whether they can be trusted.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use crate::erlang::{Term, disk_log};
use crate::error::{Error, Result};
use crate::file;

pub const SCHEMA: &str = "schema.DAT";
pub const LATEST_LOG: &str = "LATEST.LOG";

/// Size and modification time by name. Only listed files are opened, so a table name cannot lead out of the directory.
type Listing = BTreeMap<String, (u64, SystemTime)>;

pub struct Directory {
    pub path: PathBuf,
    /// The node that wrote it, unless its log headers are lost.
    pub node: Option<String>,
    /// Whether the node is known to be its cluster's only member.
    pub standalone: bool,
    /// The other members that were running when it stopped, if that is known.
    pub outlived_by: Option<Vec<String>>,
    files: Listing,
}

impl Directory {
    /// Refuses the directory of a running node, and of one that uses Khepri.
    pub fn open(path: &Path) -> Result<Self> {
        let path = path.canonicalize().map_err(|source| Error::Read { path: path.into(), source })?;
        let files = list(&path)?;
        let flags = atoms(&sibling(&path, "-feature_flags"))?;
        if flags.iter().any(|flag| flag == "khepri_db") {
            return Err(Error::Khepri);
        }
        if !files.contains_key(SCHEMA) {
            return Err(Error::NotMnesia(path));
        }
        if let Some(pid) = user_of(&path) {
            return Err(Error::Running { path, pid });
        }
        let mut members = atoms(&path.join("cluster_nodes.config"))?;
        members.dedup();
        let mut running = atoms(&path.join("nodes_running_at_shutdown"))?;
        let mut directory = Directory { path, node: None, standalone: members.len() == 1, outlived_by: None, files };
        directory.node = directory.log_writer()?;
        if directory.standalone {
            directory.outlived_by = Some(Vec::new());
        } else if !running.is_empty() {
            running.retain(|node| Some(node) != directory.node.as_ref());
            directory.outlived_by = Some(running);
        }
        Ok(directory)
    }

    pub fn stopped_last(&self) -> bool {
        self.outlived_by.as_ref().is_some_and(Vec::is_empty)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.files.contains_key(name).then(|| file::read(&self.path.join(name), file::LARGE)).transpose()
    }

    /// Visits the items of a log. `None` if there is no such file.
    pub(super) fn scan(&self, name: &str, visit: impl FnMut(Term)) -> Result<Option<Scanned>> {
        let Some(bytes) = self.read(name)? else { return Ok(None) };
        let lost_bytes = disk_log::scan(&bytes, visit)
            .map_err(|error| Error::Read { path: self.path.join(name), source: io::Error::other(error) })?;
        Ok(Some(Scanned { lost_bytes, empty: bytes.is_empty(), open: bytes.starts_with(&disk_log::OPEN) }))
    }

    /// Fails if a file has changed since the directory was opened. This catches a writer that `/proc` does not show,
    /// such as one on another host.
    pub(super) fn check_unchanged(&self) -> Result<()> {
        if list(&self.path)? == self.files { Ok(()) } else { Err(Error::Changed(self.path.clone())) }
    }

    fn log_writer(&self) -> Result<Option<String>> {
        let mut writer = None;
        for name in ["DECISION_TAB.LOG", LATEST_LOG] {
            self.scan(name, |item| {
                if let Some([_kind, _version, _mnesia, Term::Atom(node), _time]) = item.record("log_header") {
                    writer = Some(node.to_string());
                }
            })?;
            if writer.is_some() {
                break;
            }
        }
        Ok(writer)
    }
}

pub(super) struct Scanned {
    pub lost_bytes: usize,
    /// Truncated to nothing: even a log without items has a header.
    pub empty: bool,
    pub open: bool,
}

fn list(path: &Path) -> Result<Listing> {
    let list = || {
        let mut files = Listing::new();
        for entry in fs::read_dir(path)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if matches!(name.rsplit_once('.'), Some((_, "DAT" | "DCD" | "DCL" | "LOG"))) {
                let metadata = fs::metadata(path.join(&name))?;
                if metadata.is_file() {
                    files.insert(name, (metadata.len(), metadata.modified()?));
                }
            }
        }
        Ok(files)
    };
    list().map_err(|source| Error::Read { path: path.into(), source })
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The atoms in a file of Erlang lists, such as `{[a@h],['b@h.example']}.`; none if there is no such file.
fn atoms(path: &Path) -> Result<Vec<String>> {
    if !path.is_file() {
        return Ok(Vec::new());
    }
    let bytes = file::read(path, file::SMALL)?;
    let text = String::from_utf8_lossy(&bytes);
    let code = text.lines().filter(|line| !line.starts_with('%'));
    let words = code.flat_map(|line| line.split(|c: char| c.is_whitespace() || "{}[],'".contains(c)));
    Ok(words.filter(|word| !matches!(*word, "" | ".")).map(str::to_owned).collect())
}

/// The process that has the transaction log open, as a running Mnesia always does.
fn user_of(path: &Path) -> Option<u32> {
    let inode = |path: &Path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let log = inode(&path.join(LATEST_LOG))?;
    // Inodes are compared because a container has the file under another path.
    let is_log = |fd: &Path| fs::read_link(fd).is_ok_and(|file| file.ends_with(LATEST_LOG)) && inode(fd) == Some(log);
    let pid_file = atoms(&sibling(path, ".pid")).unwrap_or_default();
    let mut pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|pid: &u32| match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(fds) => fds.flatten().any(|fd| is_log(&fd.path()) && is_writable(&fd.path())),
        // Another user's descriptors are hidden, but its command name is not.
        Err(_) => {
            pid_file == [pid.to_string()]
                && fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(b"beam"))
        }
    })
}

/// Whether a descriptor is open for writing, which the mode of its link in `/proc` shows. A reader, such as a backup,
/// is harmless.
fn is_writable(fd: &Path) -> bool {
    fs::symlink_metadata(fd).is_ok_and(|link| !link.permissions().readonly())
}
