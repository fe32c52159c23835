//! Copies a running cluster into a directory.
//!
//! Queues are read in turns, a page each. The first round fixes each queue's moment, so the moments lie close together
//! however long the queues are, and few messages can move from one queue to another in between.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroU32;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use warren_management::Code;

use crate::error::at;
use crate::format::manifest::{self, CHECKSUM, DEFINITIONS, FORMAT, MANIFEST, Manifest, QueueEntry, RECORDS};
use crate::format::pages::Summary;
use crate::protocol::{Cursor, Operation, Purpose, retry};
use crate::{Error, Link, Progress, QueueName, Result};

/// A file is synced in steps of this size. One long sync at its end would stall a node that shares the disk.
const SYNC_BYTES: u64 = 16 << 20;
/// Room that a backup leaves on its disk, since a node whose disk is full exits.
const RESERVE_BYTES: u64 = 256 << 20;

/// What to back up, and how.
#[derive(Debug, Clone, Default, clap::Args, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CreateOptions {
    /// Leaves out the messages of queues that cannot be read, instead of failing
    #[arg(long)]
    pub skip_unavailable: bool,
    /// Megabytes per second, at most
    #[arg(long, value_name = "MB")]
    pub rate: Option<NonZeroU32>,
}

/// Writes a backup into a new or empty directory. After a failure the directory is empty again.
pub fn create(link: &dyn Link, directory: &Path, options: &CreateOptions, progress: &Progress) -> Result<()> {
    link.logged("backup", &directory.display(), progress, &mut || {
        warren_files::create_private_dir_all(directory).map_err(at(directory))?;
        if fs::read_dir(directory).map_err(at(directory))?.flatten().any(|entry| entry.file_name() != "lost+found") {
            return Err(Error::NotEmpty { path: directory.to_owned() });
        }
        // Of two backups into one directory only one creates this file, and the other must delete nothing.
        let definitions = create_private(&directory.join(DEFINITIONS))?;
        let mut manifest = Manifest {
            format: FORMAT,
            id: warren_env::random::id() >> 11,
            warren_version: warren_broker::identity::VERSION.to_owned(),
            started: now(),
            ..Manifest::default()
        };
        let backup = Backup { link, directory, options, progress };
        backup.write(definitions, &mut manifest).inspect_err(|_| {
            let others = [CHECKSUM, MANIFEST, RECORDS, DEFINITIONS].map(str::to_owned);
            for name in manifest.queues.iter().map(QueueEntry::file_name).chain(others) {
                let _ = fs::remove_file(directory.join(name));
            }
        })
    })
}

/// Creates a file that only its owner can read. It never replaces one.
pub fn create_private(path: &Path) -> Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))
}

fn now() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

struct Backup<'a> {
    link: &'a dyn Link,
    directory: &'a Path,
    options: &'a CreateOptions,
    progress: &'a Progress,
}

impl Backup<'_> {
    fn write(&self, definitions: File, manifest: &mut Manifest) -> Result<()> {
        self.copy_metadata(definitions, manifest)?;
        self.progress.begin("copying", manifest.queues.len(), self.options.rate);
        (1..).zip(&mut manifest.queues).for_each(|(number, entry)| entry.number = number);
        let mut copies: Vec<QueueCopy> =
            manifest.queues.iter().map(|entry| QueueCopy::new(self.directory, entry)).collect();
        let copied = self.copy_in_turns(&mut copies).and_then(|()| {
            manifest.queues.iter_mut().zip(&mut copies).try_for_each(|(entry, copy)| self.finish(entry, copy))
        });
        for copy in copies {
            copy.cursor.into_iter().for_each(|cursor| drop(self.link.ask(Operation::Close(cursor))));
            manifest.warnings.extend(copy.warnings);
        }
        copied?;
        manifest.warnings.iter().for_each(|warning| self.progress.warn(warning.clone()));
        manifest.finished = now();
        let text = serde_json::to_vec_pretty(manifest).map_err(warren_management::Error::internal)?;
        self.write_durably(MANIFEST, &text)?;
        self.write_durably(CHECKSUM, manifest::checksum(&text).as_bytes())
    }

    fn copy_metadata(&self, mut definitions: File, manifest: &mut Manifest) -> Result<()> {
        let (path, mut records) = (self.directory.join(DEFINITIONS), PageFile::new(self.directory.join(RECORDS)));
        self.link.scan(Operation::Catalog, &mut |reply| {
            if reply.stale && !self.options.skip_unavailable {
                return Err(Error::Unavailable(Error::StaleMetadata.into()));
            }
            manifest.warnings.extend(reply.stale.then(|| Error::StaleMetadata.to_string()));
            definitions.write_all(reply.definitions.as_bytes()).map_err(at(&path))?;
            manifest.definitions_crc32c =
                crc32c::crc32c_append(manifest.definitions_crc32c, reply.definitions.as_bytes());
            manifest.queues.extend(reply.queues);
            records.append(&reply.page)
        })?;
        manifest.records = records.finish()?;
        definitions.sync_all().map_err(at(&path))
    }

    /// Leaves a copy incomplete if its queue cannot be read, so that the others do not wait for it.
    fn copy_in_turns(&self, copies: &mut [QueueCopy]) -> Result<()> {
        let mut turns: VecDeque<&mut QueueCopy> = copies.iter_mut().collect();
        while let Some(copy) = turns.pop_front() {
            match self.copy_page(copy) {
                Ok(()) if !copy.is_complete => turns.push_back(copy),
                Err(error) if !error.is_transient() && error.code() != Code::NotFound => {
                    return Err(error.of(&copy.queue));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    fn copy_page(&self, copy: &mut QueueCopy) -> Result<()> {
        let operation = copy.cursor.take().map(Operation::Read).unwrap_or_else(|| {
            copy.moment = now();
            Operation::Scan { queue: copy.queue.clone(), purpose: Purpose::Backup }
        });
        let reply = self.link.ask(operation)?;
        (copy.cursor, copy.is_complete) = (reply.cursor, reply.cursor.is_none());
        copy.file.append(&reply.page)?;
        copy.messages += reply.messages;
        copy.warnings.extend(reply.notices.iter().map(|notice| format!("{}: {notice}", copy.queue)));
        self.progress.update(|status| status.queues_done += usize::from(copy.is_complete));
        self.progress.add(reply.messages, reply.page.len())
    }

    /// Enters a copy in the manifest. One that is incomplete starts anew, as of a later moment.
    fn finish(&self, entry: &mut QueueEntry, copy: &mut QueueCopy) -> Result<()> {
        // A node that is down may have thousands of queues, and pauses for each would add up.
        let is_patient = !self.options.skip_unavailable || copy.messages > 0;
        let mut attempt = || {
            self.discard_incomplete(entry, copy);
            while !copy.is_complete {
                self.copy_page(copy)?;
            }
            Ok(())
        };
        match if is_patient { retry(attempt) } else { attempt() } {
            Ok(()) => {}
            // It was deleted, so it has no messages at this moment.
            Err(error) if error.code() == Code::NotFound => self.progress.update(|status| status.queues_done += 1),
            Err(error) if !error.is_transient() => return Err(error.of(&copy.queue)),
            Err(error) if !self.options.skip_unavailable => {
                return Err(Error::Unavailable(error.of(&copy.queue).into()));
            }
            Err(error) => {
                // If the node itself is gone, all queues would be skipped.
                self.link.ask(Operation::Survey)?;
                self.progress.warn(format!("the backup lacks the messages of {}: {error}", copy.queue));
                entry.skipped = Some(error.to_string());
            }
        }
        self.discard_incomplete(entry, copy);
        (entry.file, entry.messages, entry.copied) = (copy.file.finish()?, copy.messages, copy.moment.clone());
        Ok(())
    }

    fn discard_incomplete(&self, entry: &QueueEntry, copy: &mut QueueCopy) {
        if !copy.is_complete {
            let _ = fs::remove_file(&copy.file.path);
            self.progress.update(|status| status.messages -= copy.messages);
            *copy = QueueCopy::new(self.directory, entry);
        }
    }

    fn write_durably(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.directory.join(name);
        let mut file = create_private(&path)?;
        file.write_all(content).and_then(|()| file.sync_all()).map_err(at(&path))?;
        warren_files::sync_dir(self.directory).map_err(at(self.directory))
    }
}

/// One queue while it is copied.
#[derive(Default)]
struct QueueCopy {
    queue: QueueName,
    file: PageFile,
    moment: String,
    cursor: Option<Cursor>,
    messages: u64,
    warnings: Vec<String>,
    is_complete: bool,
}

impl QueueCopy {
    fn new(directory: &Path, entry: &QueueEntry) -> Self {
        QueueCopy { queue: entry.into(), file: PageFile::new(directory.join(entry.file_name())), ..Self::default() }
    }
}

/// A file that is created with its first page. It is closed between pages, since there may be more queues than descriptors.
#[derive(Default)]
struct PageFile {
    path: PathBuf,
    summary: Summary,
}

impl PageFile {
    fn new(path: PathBuf) -> Self {
        PageFile { path, summary: Summary::default() }
    }

    fn open(&self) -> Result<File> {
        match self.summary.pages {
            0 => create_private(&self.path),
            _ => File::options().append(true).open(&self.path).map_err(at(&self.path)),
        }
    }

    fn append(&mut self, page: &[u8]) -> Result<()> {
        if page.is_empty() {
            return Ok(());
        }
        let mut file = self.open()?;
        // Some network file systems report no size at all.
        if warren_files::free_space(&self.path).is_ok_and(|free| (1..RESERVE_BYTES + page.len() as u64).contains(&free))
        {
            return Err(Error::DiskFull { path: self.path.clone() });
        }
        let steps = self.summary.bytes / SYNC_BYTES;
        self.summary.write(&mut file, page).map_err(at(&self.path))?;
        if self.summary.bytes / SYNC_BYTES > steps { file.sync_data().map_err(at(&self.path)) } else { Ok(()) }
    }

    fn finish(&self) -> Result<Summary> {
        if self.summary.pages > 0 {
            self.open()?.sync_all().map_err(at(&self.path))?;
        }
        Ok(self.summary)
    }
}
