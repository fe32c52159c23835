//! Reads messages out of files, without a node. It changes none of them, and goes on past what is corrupt.

mod replay;
mod sources;
mod stopped;

use std::collections::HashMap;
use std::convert::identity;
use std::io::Write;
use std::path::{Path, PathBuf};

use warren_metastore::records::Queue;
use warren_proto::ids::GroupId;
use warren_queues::Standing;
use warren_raft::storage::salvage::Salvage as Logs;

use crate::error::at;
use crate::format::line::Line;
use crate::format::manifest::MANIFEST;
use crate::format::page::{Item, State};
use crate::messages::Lines;
use crate::store::Directory;
use crate::{Archive, Error, Link, Node, Progress, QueueName, Result};
use sources::Sources;
pub use stopped::{StoppedNode, StoredReplica};

/// What to salvage.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct SalvageOptions {
    /// Only the queues of this virtual host
    #[arg(long, short = 'p')]
    pub vhost: Option<String>,
    /// Only this queue; one whose name is lost is called group-NUMBER
    #[arg(long)]
    pub queue: Option<String>,
    /// Also removed messages whose space is not reclaimed yet; this does not undo a purge or a deletion
    #[arg(long)]
    pub all: bool,
}

struct Salvage<'a> {
    options: SalvageOptions,
    names: HashMap<GroupId, QueueName>,
    lines: Lines<'a>,
}

/// Writes the messages of a stopped node's directory, of quarantine files or of a backup as JSON Lines.
pub fn salvage(path: &Path, options: &SalvageOptions, out: &mut dyn Write, progress: &Progress) -> Result<()> {
    progress.begin("salvaging", 0, None);
    let lines = Lines { out, queue: QueueName::default(), progress };
    let mut salvage = Salvage { options: options.clone(), names: HashMap::new(), lines };
    if path.join(MANIFEST).exists() {
        salvage.backup(&Archive::open(Directory::at(path))?)?;
    } else {
        salvage.files(&Sources::find(path)?)?;
    }
    if progress.status().messages == 0 && (options.queue.is_some() || options.vhost.is_some()) {
        progress.warn("nothing matches: without --queue and --vhost, the lines show which queues there are".to_owned());
    }
    salvage.lines.out.flush().map_err(Error::Output)
}

impl Node {
    /// Writes the messages in this node's quarantine. What cannot be read is named in the log.
    pub fn salvage_quarantine(&self, link: &dyn Link, options: &SalvageOptions, out: &mut dyn Write) -> Result<()> {
        self.actor.require_administrator().map_err(warren_management::Error::from)?;
        let mut sources = Sources::default();
        let progress = &Progress::default();
        for (file, _) in self.broker.supervisor().quarantined().map_err(at(Path::new("quarantine")))? {
            sources.add(&file)?;
        }
        let names = self.broker.metadata().queues().iter().map(|queue| named(queue)).collect();
        let mut salvage =
            Salvage { options: options.clone(), names, lines: Lines { out, queue: QueueName::default(), progress } };
        link.logged("salvage", &"quarantine", progress, &mut || salvage.files(&sources))?;
        progress.status().warnings.iter().for_each(|reason| tracing::warn!(reason, "salvage is incomplete"));
        salvage.lines.out.flush().map_err(Error::Output)
    }
}

fn named(queue: &Queue) -> (GroupId, QueueName) {
    (queue.group, QueueName { vhost: queue.vhost.to_string(), name: queue.name.to_string() })
}

impl Salvage<'_> {
    /// Chooses one virtual host if `--queue` is given without `--vhost`. Queues of the same name must not be mixed,
    /// since the output is imported into one queue.
    fn choose_vhost(&mut self, queues: Vec<QueueName>) -> Result<()> {
        let (Some(name), None) = (&self.options.queue, &self.options.vhost) else { return Ok(()) };
        let mut vhosts: Vec<String> =
            queues.into_iter().filter(|queue| queue.name == *name).map(|queue| queue.vhost).collect();
        vhosts.sort();

        let chosen = match vhosts.iter().position(|vhost| vhost == "/") {
            Some(at) => vhosts.remove(at),
            None if vhosts.len() > 1 => return Err(Error::AmbiguousQueue(vhosts)),
            None if vhosts.is_empty() => return Ok(()),
            None => vhosts.remove(0),
        };
        if !vhosts.is_empty() {
            self.lines
                .progress
                .notify(format!("the queues of this name in {} need --vhost, and are left out", vhosts.join(", ")));
        } else if chosen != "/" {
            self.lines.progress.notify(format!("the queue is that of virtual host '{}'", chosen.escape_debug()));
        }
        self.options.vhost = Some(chosen);
        Ok(())
    }

    fn files(&mut self, sources: &Sources) -> Result<()> {
        self.names.extend(sources.metadata.as_deref().and_then(replay::queue_names).unwrap_or_default());
        self.choose_vhost(self.names.values().cloned().collect())?;
        if let Some(path) = &sources.database {
            match Logs::of_database(path) {
                Ok(logs) => self.logs(path, &logs)?,
                Err(error) => self.warn(format!("{}: {error}", path.display())),
            }
        }
        for path in &sources.rows {
            let read = Logs::of_file(path).map_err(at(path)).and_then(|logs| self.logs(path, &logs));
            self.go_on(read)?;
        }
        self.classic(&sources.segments)?;
        for (group, path) in &sources.chunks {
            let read = if self.select_group(*group) { self.stream(path) } else { Ok(()) };
            self.go_on(read)?;
        }
        Ok(())
    }

    fn backup(&mut self, archive: &Archive) -> Result<()> {
        self.choose_vhost(archive.manifest.queues.iter().map(QueueName::from).collect())?;
        let mut queues = archive.manifest.queues.clone();
        queues.retain(|entry| self.select(entry.into()));
        archive.warn_of_gaps(&queues, self.lines.progress);

        for entry in &queues {
            self.lines.queue = entry.into();
            let file = entry.pages();
            let read = archive.read(&file, &mut |_, page| self.lines.write_page(&archive.decode(&file, page)?));
            self.go_on(read)?;
        }
        Ok(())
    }

    fn logs(&mut self, path: &Path, logs: &Logs) -> Result<()> {
        self.note_corrupt(path, logs.corrupt as usize, "places");
        for group in logs.groups() {
            if !self.select_group(group)
                || replay::is_stream(logs, group)
                || logs.is_deleted(group) && !self.options.all
            {
                continue;
            }
            let inventory = if self.options.all { None } else { replay::inventory(logs, group) };
            if inventory.is_none() && !self.options.all {
                self.warn(format!(
                    "the log of '{}' has gaps, so consumed messages may be among its lines",
                    self.name()
                ));
            }
            let items: Box<dyn Iterator<Item = Option<Item>>> = match inventory {
                Some(inventory) => Box::new(replay::listed(logs, group, inventory)),
                None => Box::new(replay::published(logs, group).map(Some)),
            };
            let mut lost = 0;
            for item in items {
                self.write(item, &mut lost)?;
            }
            self.note_lost(lost);
        }
        Ok(())
    }

    fn classic(&mut self, segments: &[PathBuf]) -> Result<()> {
        let mut store = warren_classic_store::Salvage::default();
        for path in segments {
            match store.add(path, self.options.all) {
                Ok(bytes) => self.note_corrupt(path, bytes, "bytes"),
                Err(error) => self.warn(error.to_string()),
            }
        }
        if segments.iter().any(|path| path.parent().is_some_and(|directory| directory.ends_with("quarantine"))) {
            self.warn(
                "quarantined segments also have messages that were consumed, or are still in their queues".to_owned(),
            );
        }
        for group in store.queues() {
            if !self.select_group(group) {
                continue;
            }
            let mut lost = 0;
            let read = store.take(group, |entry, content| {
                // Write the state as unknown, because the files do not say which messages consumers held.
                let item = content.map(|content| Item::new(&entry.listed(Standing::Ready), content, identity));
                self.write(item.map(|item| Item { state: State::Unknown.into(), ..item }), &mut lost)
            });
            self.go_on(read)?;
            self.note_lost(lost);
        }
        Ok(())
    }

    fn stream(&mut self, path: &Path) -> Result<()> {
        let mut chunks = warren_stream_store::Salvage::open(path).map_err(at(path))?;
        while let Some(chunk) = chunks.read().map_err(at(path))? {
            Line::of_chunk(&chunk).try_for_each(|line| self.lines.write(line))?;
        }
        self.note_corrupt(path, chunks.skipped, "bytes");
        Ok(())
    }

    fn write(&mut self, item: Option<Item>, lost: &mut u64) -> Result<()> {
        *lost += u64::from(item.is_none());
        item.map_or(Ok(()), |item| self.lines.write(Line::of(&item)))
    }

    /// Sets the queue of the following lines, and returns whether the options select it.
    fn select(&mut self, queue: QueueName) -> bool {
        let matches = |wanted: &Option<String>, name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
        self.lines.queue = queue;
        matches(&self.options.vhost, &self.lines.queue.vhost) && matches(&self.options.queue, &self.lines.queue.name)
    }

    fn select_group(&mut self, group: GroupId) -> bool {
        let unnamed = || QueueName { vhost: String::new(), name: format!("group-{group}") };
        self.select(self.names.get(&group).cloned().unwrap_or_else(unnamed))
    }

    fn name(&self) -> impl std::fmt::Display {
        self.lines.queue.name.escape_debug()
    }

    /// Turns a read error into a warning, so that the other files are still salvaged. Output errors and cancellation
    /// are returned.
    fn go_on(&self, read: Result<()>) -> Result<()> {
        match read {
            Ok(()) | Err(Error::Output(_) | Error::Cancelled) => return read,
            Err(error) => self.warn(error.to_string()),
        }
        Ok(())
    }

    fn note_corrupt(&self, path: &Path, count: usize, unit: &str) {
        if count > 0 {
            self.warn(format!("{}: skipped {count} corrupt {unit}", path.display()));
        }
    }

    fn note_lost(&self, count: u64) {
        self.lines.progress.account(|balance| balance.lose(count));
        if count > 0 {
            self.warn(format!("{count} messages of '{}' cannot be read", self.name()));
        }
    }

    fn warn(&self, warning: String) {
        self.lines.progress.warn(warning);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::manifest::{CHECKSUM, FORMAT_FILES, Manifest, QueueEntry, checksum};

    fn warnings_of(manifest: &Manifest, vhost: Option<&str>) -> String {
        let directory = tempfile::tempdir().unwrap();
        let text = serde_json::to_vec(manifest).unwrap();
        std::fs::write(directory.path().join(CHECKSUM), checksum(&text)).unwrap();
        std::fs::write(directory.path().join(MANIFEST), text).unwrap();

        let progress = Progress::default();
        let options = SalvageOptions { vhost: vhost.map(str::to_owned), ..SalvageOptions::default() };
        salvage(directory.path(), &options, &mut std::io::sink(), &progress).unwrap();
        progress.status().warnings.concat()
    }

    #[test]
    fn a_salvage_warns_of_what_its_backup_lacks() {
        let mut manifest = Manifest { format: FORMAT_FILES, ..Manifest::default() };
        assert_eq!(warnings_of(&manifest, None), "");

        manifest.queues.push(QueueEntry {
            vhost: "/".into(),
            skipped: Some("no leader".into()),
            ..QueueEntry::default()
        });
        assert!(warnings_of(&manifest, None).contains("no leader"));
        assert!(!warnings_of(&manifest, Some("other")).contains("no leader"));

        manifest.warnings.push("a lease broke".into());
        assert!(warnings_of(&manifest, Some("other")).contains("a lease broke"));
    }
}
