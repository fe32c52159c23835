//! Finds the files that hold messages at a path.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use warren_proto::ids::GroupId;

use crate::error::at;
use crate::{Error, Result};

#[derive(Default)]
pub struct Sources {
    /// The database that knows the queues' names.
    pub metadata: Option<PathBuf>,
    /// The database with the logs of replicated queues.
    pub database: Option<PathBuf>,
    /// Quarantined logs.
    pub rows: Vec<PathBuf>,
    /// Segments of classic queues.
    pub segments: Vec<PathBuf>,
    /// Segments of streams.
    pub chunks: Vec<(GroupId, PathBuf)>,
}

impl Sources {
    /// Finds the files at a path. A node's quarantine has older copies of its messages, so it is read only if the path
    /// leads into it.
    pub fn find(given: &Path) -> Result<Self> {
        let mut path = given.canonicalize().map_err(at(given))?;
        let nodes: Vec<PathBuf> =
            children(&path)?.into_iter().filter(|child| child.join("node.json").exists()).collect();
        if let [only] = &nodes[..] {
            path.clone_from(only);
        }
        let is_database = |path: &PathBuf| path.join("CURRENT").exists();
        let mut sources = Sources {
            metadata: path.ancestors().take(4).map(|directory| directory.join("metadata")).find(is_database),
            database: [path.join("queues"), path.clone()]
                .into_iter()
                .find(is_database)
                .filter(|found| !found.ends_with("metadata")),
            ..Sources::default()
        };
        let lock = sources.database.as_ref().and_then(|database| File::open(database.join("IN_USE")).ok());
        if lock.is_some_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock))) {
            return Err(Error::Running { path });
        }
        sources.add(&path)?;
        if sources.database.is_none() && sources.rows.len() + sources.segments.len() + sources.chunks.len() == 0 {
            return Err(Error::NothingToSalvage { path });
        }
        Ok(sources)
    }

    pub fn add(&mut self, path: &Path) -> Result<()> {
        for child in children(path)? {
            if child.is_file() || ["classic", "streams"].contains(&name(&child)) || group(name(&child)).is_some() {
                self.add(&child)?;
            }
        }
        match path.extension().and_then(|extension| extension.to_str()).filter(|_| path.is_file()) {
            Some("rows" | "part") => self.rows.push(path.to_owned()),
            Some("seg") => self.segments.push(path.to_owned()),
            Some("segment") => {
                let quarantined = name(path).strip_prefix("stream-").and_then(|rest| rest.split('-').next());
                let group = quarantined.or(path.parent().map(name)).and_then(group);
                self.chunks.push((group.unwrap_or_default(), path.to_owned()));
            }
            _ => {}
        }
        Ok(())
    }
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn group(name: &str) -> Option<GroupId> {
    name.parse().ok().map(GroupId)
}

/// The entries of a directory, sorted by name, which puts segments in order. Empty if the path is not a directory.
fn children(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut children: Vec<PathBuf> = entries.map_err(at(path))?;
    children.sort();
    Ok(children)
}
