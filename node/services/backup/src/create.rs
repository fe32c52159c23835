//! Copies a running cluster into a directory.

use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroU32;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use warren_management::Code;

use crate::error::at;
use crate::format::manifest::{self, CHECKSUM, DEFINITIONS, FORMAT, MANIFEST, Manifest, QueueEntry, RECORDS};
use crate::format::pages::Summary;
use crate::protocol::{Operation, Purpose, retry};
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
        for (number, entry) in (1..).zip(&mut manifest.queues) {
            entry.number = number;
            let queue = QueueName::from(&*entry);
            match retry(|| self.copy_queue(entry)) {
                Ok(()) => {}
                // It was deleted before its turn, so it had no messages at its moment.
                Err(error) if error.code() == Code::NotFound => {}
                Err(error) if !error.is_transient() => return Err(error.of(&queue)),
                Err(error) if !self.options.skip_unavailable => {
                    return Err(Error::Unavailable(error.of(&queue).into()));
                }
                Err(error) => {
                    // If the node itself is gone, all queues would be skipped.
                    self.link.ask(Operation::Survey)?;
                    self.progress.warn(format!("the backup lacks the messages of {queue}: {error}"));
                    entry.skipped = Some(error.to_string());
                }
            }
            self.progress.update(|status| status.queues_done += 1);
        }
        manifest.finished = now();
        let text = serde_json::to_vec_pretty(manifest).map_err(warren_management::Error::internal)?;
        self.write_durably(MANIFEST, &text)?;
        self.write_durably(CHECKSUM, manifest::checksum(&text).as_bytes())
    }

    fn copy_metadata(&self, mut definitions: File, manifest: &mut Manifest) -> Result<()> {
        let (path, mut records) = (self.directory.join(DEFINITIONS), PageFile::new(self.directory.join(RECORDS)));
        self.link.scan(Operation::Catalog, &mut |reply| {
            definitions.write_all(reply.definitions.as_bytes()).map_err(at(&path))?;
            manifest.definitions_crc32c =
                crc32c::crc32c_append(manifest.definitions_crc32c, reply.definitions.as_bytes());
            manifest.queues.extend(reply.queues);
            records.append(&reply.page)
        })?;
        manifest.records = records.finish()?;
        definitions.sync_all().map_err(at(&path))
    }

    /// A copy that is interrupted leaves nothing: the next attempt is as of another moment.
    fn copy_queue(&self, entry: &mut QueueEntry) -> Result<()> {
        let (mut file, mut messages) = (PageFile::new(self.directory.join(entry.file_name())), 0);
        entry.copied = now();
        let queue = QueueName::from(&*entry);
        let scan = Operation::Scan { queue: queue.clone(), purpose: Purpose::Backup };
        let copied = self.link.scan(scan, &mut |reply| {
            file.append(&reply.page)?;
            reply.notices.iter().for_each(|notice| self.progress.warn(format!("{queue}: {notice}")));
            messages += reply.messages;
            self.progress.add(reply.messages, reply.page.len())
        });
        if copied.is_err() {
            let _ = fs::remove_file(&file.path);
            self.progress.update(|status| status.messages -= messages);
            return copied;
        }
        (entry.file, entry.messages) = (file.finish()?, messages);
        Ok(())
    }

    fn write_durably(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.directory.join(name);
        let mut file = create_private(&path)?;
        file.write_all(content).and_then(|()| file.sync_all()).map_err(at(&path))?;
        warren_files::sync_dir(self.directory).map_err(at(self.directory))
    }
}

/// A file that is created with its first page.
struct PageFile {
    path: PathBuf,
    file: Option<File>,
    summary: Summary,
}

impl PageFile {
    fn new(path: PathBuf) -> Self {
        PageFile { path, file: None, summary: Summary::default() }
    }

    fn append(&mut self, page: &[u8]) -> Result<()> {
        let file = match &mut self.file {
            _ if page.is_empty() => return Ok(()),
            Some(file) => file,
            vacant => vacant.insert(create_private(&self.path)?),
        };
        // Some network file systems report no size at all.
        if warren_files::free_space(&self.path).is_ok_and(|free| (1..RESERVE_BYTES + page.len() as u64).contains(&free))
        {
            return Err(Error::DiskFull { path: self.path.clone() });
        }
        let steps = self.summary.bytes / SYNC_BYTES;
        self.summary.write(file, page).map_err(at(&self.path))?;
        if self.summary.bytes / SYNC_BYTES > steps { file.sync_data().map_err(at(&self.path)) } else { Ok(()) }
    }

    fn finish(self) -> Result<Summary> {
        self.file.as_ref().map_or(Ok(()), File::sync_all).map_err(at(&self.path))?;
        Ok(self.summary)
    }
}
