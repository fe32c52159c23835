//! Copies a running cluster into a directory or a bucket.
//!
//! A backup first makes a consistent [`cut`], which fixes each queue's list of messages. It then reads the contents in
//! a [`queue_copy`] for each queue, and writes the manifest last.

mod cut;
mod queue_copy;
mod results;
mod scans;
mod spool;
#[cfg(test)]
mod tests;
mod writer;

use std::num::NonZeroU32;

use self::queue_copy::QueueCopy;
use self::scans::OpenScans;
use self::spool::Spool;
use self::writer::Writer;
use crate::format::manifest::{self, CHECKSUM, FORMAT_OBJECTS, MANIFEST, Manifest, QueueEntry, Run, Scheduled};
use crate::protocol::Operation;
use crate::protocol::answers::CatalogPart;
use crate::store::Store;
use crate::window::PageWindow;
use crate::{Error, Link, Progress, Result, stored};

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
    /// Must be 2, the only format that is written
    #[arg(long, value_name = "NUMBER")]
    pub format: Option<u64>,
}

impl CreateOptions {
    /// Refuses a format that is not written.
    pub(crate) fn check(&self) -> Result<()> {
        if self.format.is_some_and(|format| format != FORMAT_OBJECTS) { Err(Error::InvalidFormat) } else { Ok(()) }
    }
}

/// Writes a backup into a new or empty store. After a failure the store is empty again, if it can be reached.
pub fn create(link: &dyn Link, store: &dyn Store, options: &CreateOptions, progress: &Progress) -> Result<()> {
    create_for(None, link, store, options, progress)
}

/// Like [`create`], and marks the backup as that of a schedule if one is given.
pub fn create_for(
    schedule: Option<Scheduled>,
    link: &dyn Link,
    store: &dyn Store,
    options: &CreateOptions,
    progress: &Progress,
) -> Result<()> {
    options.check()?;

    let run = Run { id: warren_env::random::id() >> 11, started: now(), schedule };
    link.logged("backup", &store.address().display(), progress, &mut || {
        let writer = Writer::reserve(store, &run)?;
        let mut manifest = Manifest {
            format: FORMAT_OBJECTS,
            id: run.id,
            warren_version: warren_broker::identity::VERSION.to_owned(),
            started: run.started.clone(),
            ..Manifest::default()
        };

        let scans = OpenScans::new(link, progress);
        let backup = Backup { link, writer, options, progress, scans, window: PageWindow::default() };
        backup.write(&mut manifest).inspect_err(|error| {
            // The deletion has a progress of its own, because a cancelled backup cleans up too.
            if error.is_store_unreachable() || stored::delete(store, &Progress::default()).is_err() {
                progress.notify(format!("an incomplete backup remains in {}", store.address().display()));
            }
        })
    })
}

fn now() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

struct Backup<'a> {
    link: &'a dyn Link,
    writer: Writer<'a>,
    options: &'a CreateOptions,
    progress: &'a Progress,
    scans: OpenScans<'a>,
    window: PageWindow,
}

impl Backup<'_> {
    fn write(&self, manifest: &mut Manifest) -> Result<()> {
        self.link.require_supported_cluster()?;
        manifest.cluster = self.link.survey()?.cluster;
        let mut copies = Vec::new();
        let copied = self.scans.keep_during(scans::RENEWAL, || self.copy_all(manifest, &mut copies));
        for copy in copies {
            let scan = copy.scan.into_inner();
            manifest.warnings.extend(scan.warnings);
            self.progress.account(|balance| {
                balance.find(scan.found.unwrap_or(scan.messages));
                // Count no message as arrived after a failure, because the backup's files are then deleted.
                balance.arrive(if copied.is_ok() { scan.messages } else { 0 });
            });
        }
        copied?;

        manifest.warnings.iter().for_each(|warning| self.progress.warn(warning.clone()));
        manifest.finished = now();
        let text = stored::to_json(manifest)?;
        self.writer.store.put(MANIFEST, &text)?;
        self.writer.store.put(CHECKSUM, manifest::checksum(&text).as_bytes())
    }

    /// Reads the catalog into the manifest and the spool, replacing the result of any earlier call.
    fn copy_metadata(&self, spool: &mut Spool, manifest: &mut Manifest) -> Result<()> {
        spool.clear();
        manifest.queues.clear();
        manifest.warnings.clear();

        self.link.scan_catalog(Operation::Catalog, &mut |part, page| {
            self.check_current(&part)?;
            manifest.warnings.extend(part.stale.then(|| Error::StaleMetadata.to_string()));
            manifest.queues.extend(part.queues);
            spool.append(&part.definitions, &page)
        })
    }

    fn check_current(&self, catalog: &CatalogPart) -> Result<()> {
        if catalog.stale && !self.options.skip_unavailable {
            return Err(Error::Unavailable(Error::StaleMetadata.into()));
        }
        Ok(())
    }

    /// The queues as they are now.
    fn list_queues(&self) -> Result<Vec<QueueEntry>> {
        let mut queues = Vec::new();
        self.link.scan_catalog(Operation::Queues, &mut |part, _| {
            self.check_current(&part)?;
            queues.extend(part.queues);
            Ok(())
        })?;
        Ok(queues)
    }

    fn plan_copies(&self, manifest: &mut Manifest) -> Vec<QueueCopy> {
        self.progress.begin("copying", manifest.queues.len(), self.options.rate);
        (1..).zip(&mut manifest.queues).for_each(|(number, entry)| entry.number = number);
        manifest.queues.iter().map(QueueCopy::new).collect()
    }
}
