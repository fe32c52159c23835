//! Fills a cluster from a backup. Every step can be repeated, and all state is in the cluster.

use std::num::NonZeroU32;
use std::path::Path;

use parking_lot::Mutex;
use serde_json::Value;

use crate::definitions::Definitions;
use crate::format::manifest::{QueueEntry, RECORDS};
use crate::protocol::{Admission, Operation, Put, Start, retry};
use crate::{Archive, Error, Link, Progress, QueueName, Result};

/// Queues that are filled at a time.
const CONCURRENT_QUEUES: usize = 4;
/// Queues that one request names.
const QUEUES_PER_REQUEST: usize = 128;

/// What to restore, and how.
#[derive(Debug, Clone, Default, clap::Args, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreOptions {
    /// Restores only this virtual host
    #[arg(long, short = 'p')]
    pub vhost: Option<String>,
    /// Restores only this queue or stream, of --vhost or else of "/"
    #[arg(long)]
    pub queue: Option<String>,
    /// Also fills queues that already have messages
    #[arg(long)]
    pub append: bool,
    /// Starts from the beginning in queues that have had this backup before
    #[arg(long)]
    pub again: bool,
    /// Gives each message its whole time to live again
    #[arg(long)]
    pub restart_ttl: bool,
    /// Lets a queue drop or reject what exceeds its length limit
    #[arg(long)]
    pub allow_overflow: bool,
    /// Megabytes per second, at most
    #[arg(long, value_name = "MB")]
    pub rate: Option<NonZeroU32>,
}

/// Restores a backup. The cluster is not changed until the files are verified and all queues can take them.
pub fn restore(link: &dyn Link, directory: &Path, options: &RestoreOptions, progress: &Progress) -> Result<()> {
    let archive = Archive::open(directory)?;
    let restore = Restore { link, backup: archive.manifest.id, archive, options, progress, failure: Mutex::default() };
    link.logged("restore", &directory.display(), progress, &mut || restore.run())
}

struct Restore<'a> {
    link: &'a dyn Link,
    archive: Archive,
    backup: u64,
    options: &'a RestoreOptions,
    progress: &'a Progress,
    /// That of the first queue that could not be filled.
    failure: Mutex<Option<Error>>,
}

impl Restore<'_> {
    fn run(&self) -> Result<()> {
        let Restore { link, backup, options, progress, .. } = *self;
        let (definitions, queues) = self.select()?;
        self.archive.verify_queues(&queues, progress)?;
        for some in queues.chunks(QUEUES_PER_REQUEST) {
            link.ask(Operation::Check { backup, queues: some.to_vec(), append: options.append, again: options.again })?;
        }

        progress.begin("restoring", queues.len(), options.rate);
        let steps = definitions.into_steps();
        self.define(&steps.objects)?;
        for queue in steps.own_queues {
            link.ask(Operation::Declare(queue))?;
        }
        // All queues are noted before any is filled: a repeat must not refuse one for the dead letters of another.
        let mut work = Vec::new();
        for some in queues.chunks(QUEUES_PER_REQUEST) {
            work.extend(some.iter().zip(
                retry(|| link.ask(Operation::Begin { backup, again: options.again, queues: some.to_vec() }))?.starts,
            ));
        }
        // A stream must get nothing else before its own messages, so it is bound only afterwards.
        self.fill_all(work.extract_if(.., |(queue, _)| queue.is_stream()).collect())?;
        self.define(&steps.bindings)?;
        // What a holding queue releases belongs behind the messages that its targets had.
        self.fill_all(work.extract_if(.., |(queue, _)| queue.holds_for.is_none()).collect())?;
        self.fill_all(work)?;
        if options.queue.is_none() {
            let records = Operation::Records { vhost: options.vhost.clone() };
            self.archive.read(RECORDS, self.archive.manifest.records, &mut |_, page| {
                retry(|| link.send(&records, &page, progress)).map(drop)
            })?;
        }
        self.failure.lock().take().map_or_else(|| self.define(&steps.links), Err)
    }

    fn select(&self) -> Result<(Definitions, Vec<QueueEntry>)> {
        let (mut definitions, mut queues) =
            (Definitions(self.archive.definitions()?), self.archive.manifest.queues.clone());
        let RestoreOptions { vhost, queue, .. } = self.options;
        if let Some(vhost) = vhost.as_deref().or(queue.as_ref().map(|_| "/")) {
            let existing = self.link.ask(Operation::Survey)?;
            definitions.keep_vhost(vhost)?;
            queues.retain(|entry| entry.vhost == vhost && queue.as_ref().is_none_or(|name| *name == entry.name));
            match (queue, queues.first()) {
                (None, _) => definitions.keep_known_users(&existing, self.progress),
                (Some(_), Some(entry)) => definitions.keep_queue(entry, &existing),
                (Some(name), None) => {
                    return Err(Error::QueueNotInBackup(QueueName { vhost: vhost.to_owned(), name: name.clone() }));
                }
            }
        }
        Ok((definitions, queues))
    }

    fn define(&self, document: &Value) -> Result<()> {
        let reply = self.link.send(&Operation::Define, &document.to_string().into(), self.progress)?;
        reply.notices.into_iter().for_each(|notice| self.progress.warn(notice));
        Ok(())
    }

    /// Fills queues, each from the page that stands beside it. The last goes first, since a backup has the queues that
    /// dead-letter before their targets.
    fn fill_all(&self, work: Vec<(&QueueEntry, Start)>) -> Result<()> {
        let work = Mutex::new(work);
        let worker = |_| {
            std::iter::from_fn(|| work.lock().pop())
                .try_for_each(|(entry, from)| {
                    self.fill(entry, from).or_else(|error| self.go_on_after(error.of(&entry.into())))
                })
                .inspect_err(|_| work.lock().clear())
        };
        warren_env::blocking::map_in_parallel((0..CONCURRENT_QUEUES).collect(), worker).into_iter().collect()
    }

    /// One queue's failure keeps no other from being filled, unless the restore is cancelled or its node is gone.
    fn go_on_after(&self, error: Error) -> Result<()> {
        if self.progress.add(0, 0).is_err() || self.link.ask(Operation::Survey).is_err() {
            return Err(error);
        }
        match &mut *self.failure.lock() {
            Some(_) => self.progress.warn(error.to_string()),
            first => *first = Some(error),
        }
        Ok(())
    }

    fn fill(&self, entry: &QueueEntry, from: Start) -> Result<()> {
        let (queue, file, mut given) = (QueueName::from(entry), entry.file_name(), 0);
        let admission =
            Admission { restart_ttl: self.options.restart_ttl, allow_overflow: self.options.allow_overflow };
        if from.pages < entry.file.pages {
            self.archive.read(&file, entry.file, &mut |number, page| {
                if number < from.pages {
                    given += self.archive.decode(&file, page)?.messages.len() as u64;
                    return Ok(());
                }
                let put = Operation::Put(Put { queue: queue.clone(), backup: self.backup, number, admission });
                retry(|| self.link.send(&put, &page, self.progress)).map(drop)
            })?;
        } else if from.pages > 0 {
            given = entry.messages;
            self.progress.update(|status| status.queues_restored_before += 1);
        }
        if let Some(depth) = from.depth.filter(|depth| *depth < given) {
            self.progress.warn(format!("{queue} had {depth} of the {given} messages that were restored before: unless the others were consumed, purge it and use --again"));
        }
        self.progress.update(|status| status.queues_done += 1);
        Ok(())
    }
}
