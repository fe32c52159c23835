//! Fills a cluster from a backup. Every step can be repeated, and all state is in the cluster.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::Value;
use warren_client::Receipt;
use warren_metastore::records::QueueMark;

use crate::access::Target;
use crate::definitions::{Definitions, ExceededLimits, Steps};
use crate::format::manifest::{Limits, QueueEntry};
use crate::format::page::Page;
use crate::leases::holding;
use crate::link_state::LinkState;
use crate::protocol::answers::Start;
use crate::protocol::{Admission, Marking, Operation, Put, SourceLimits, Suspension, retry};
use crate::receipts::Filled;
use crate::routes::Routes;
use crate::store::Store;
use crate::{Archive, Error, Link, Progress, QueueName, Result};

/// Queues that are filled at a time.
const CONCURRENT_QUEUES: usize = 4;
/// Queues that one request names.
const QUEUES_PER_REQUEST: usize = 128;
/// The pages of a long file are joined into requests of about this size, because each request costs a metadata write
/// during which the queue is idle. Even with its last page a request stays below 8 MiB, the largest buffer that the
/// allocator reuses.
const JOINED_BYTES: usize = 5 << 20;
const LONG_FILE_PAGES: u64 = 32;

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
    /// Sets the backup's policies even if they drop waiting messages or end a federation link
    #[arg(long)]
    pub force: bool,
    /// Also restores users and permissions into a cluster that is not new, which brings deleted ones back
    #[arg(long)]
    pub users: bool,
    /// Also starts the shovels and upstreams that connect to other brokers, and take their messages
    #[arg(long, conflicts_with = "drill")]
    pub remote_links: bool,
    /// Rehearses: links that are left out are no failure, and a queue is filled without its dead-letter route
    #[arg(long)]
    pub drill: bool,
    /// Megabytes per second, at most
    #[arg(long, value_name = "MB")]
    pub rate: Option<NonZeroU32>,
}

/// Restores a backup. The cluster is not changed until the files are verified and all queues can take them.
pub fn restore(link: &dyn Link, store: &Arc<dyn Store>, options: &RestoreOptions, progress: &Progress) -> Result<()> {
    let archive = Archive::open(Arc::clone(store))?;
    let vhost = options.vhost.as_deref().or(options.queue.as_ref().map(|_| "/"));
    link.logged_in(vhost, "restore", &store.address().display(), progress, &mut || {
        let mut restore = Restore {
            link,
            backup: archive.manifest.id,
            archive: &archive,
            options,
            progress,
            declared_limits: BTreeMap::new(),
            filled: Mutex::default(),
            failure: Mutex::default(),
        };
        restore.run()
    })
}

struct Restore<'a> {
    link: &'a dyn Link,
    archive: &'a Archive,
    backup: u64,
    options: &'a RestoreOptions,
    progress: &'a Progress,
    declared_limits: BTreeMap<[String; 2], Limits>,
    /// The queues that have got all their messages, from this run or an earlier one.
    filled: Mutex<Vec<Filled>>,
    /// The error of the first queue that could not be filled.
    failure: Mutex<Option<Error>>,
}

impl Restore<'_> {
    fn run(&mut self) -> Result<()> {
        let Restore { link, backup, options, progress, .. } = *self;
        link.require_supported_cluster()?;
        let mut definitions = Definitions(self.archive.definitions()?);
        let origin = definitions.cluster_name();
        let queues = self.select(&mut definitions)?;
        self.declared_limits = definitions.declared_limits();
        progress.account(|balance| queues.iter().for_each(|entry| balance.find(entry.messages)));
        self.archive.verify_queues(&queues, None, progress)?;
        for some in queues.chunks(QUEUES_PER_REQUEST) {
            link.run(Operation::Check { backup, queues: some.to_vec(), append: options.append, again: options.again })?;
        }
        if options.queue.is_none() {
            self.leave_out_unasked(&mut definitions, &origin)?;
        }

        progress.begin("restoring", queues.len(), options.rate);
        holding(link, Suspension::Expiry, || {
            let changed = self.change_cluster(definitions, &queues);
            // Restart the expiry of all queues, so that clients have the full period to reconnect.
            let renew = |some: &[QueueEntry]| link.run(Operation::Renew(some.iter().map(QueueName::from).collect()));
            let renewed = queues.chunks(QUEUES_PER_REQUEST).try_for_each(renew);
            changed.and(renewed)
        })
    }

    /// Takes out the users, permissions and links that only an option restores. `origin` names the backup's cluster.
    fn leave_out_unasked(&self, definitions: &mut Definitions, origin: &str) -> Result<()> {
        let existing = self.link.survey()?;
        let target = Target::read(self.link, &existing)?;
        if !self.options.users && !target.is_new(self.archive.manifest.cluster.as_deref(), origin) {
            target.leave_alone(definitions).into_iter().for_each(|notice| self.progress.notify(notice));
        }
        if self.options.vhost.is_some() {
            definitions.keep_known_users(&existing, self.progress);
        }
        if self.options.drill || !self.options.remote_links {
            self.leave_out_remote_links(definitions, &target);
        }
        Ok(())
    }

    /// Such a link would take the live messages of another broker. A real recovery without it is incomplete, so only a
    /// drill ends without a warning.
    fn leave_out_remote_links(&self, definitions: &mut Definitions, target: &Target) {
        for link in definitions.remove_remote_links().iter().filter(|link| !target.has_parameter(link)) {
            let kind = link["component"].as_str().unwrap_or_default();
            let left_out = format!(
                "the {kind} {} in virtual host {} connects to another broker, and is left out",
                link["name"], link["vhost"]
            );
            match self.options.drill {
                true => self.progress.notify(left_out),
                false => self.progress.warn(format!("{left_out}; to start it, repeat the restore with --remote-links")),
            }
        }
    }

    fn change_cluster(&self, mut definitions: Definitions, queues: &[QueueEntry]) -> Result<()> {
        let Restore { link, options, progress, .. } = *self;
        let quotas = definitions.lift_quotas();
        let limits = definitions.take_exceeded_limits(queues);
        let steps = definitions.into_steps();
        let mut work = self.without_limits(limits, || self.declare(&steps, queues))?;

        // A stream must get nothing else before its own messages, so it is bound only afterwards.
        self.fill_all(work.extract_if(.., |(queue, _)| queue.is_stream()).collect())?;
        self.define(&steps.bindings)?;
        let mut work = self.keep_routed(work)?;
        // Fill holding queues last, so that the messages they release come after the restored messages of their
        // targets.
        self.fill_all(work.extract_if(.., |(queue, _)| queue.holds_for.is_none()).collect())?;
        self.fill_all(work)?;
        quotas.iter().try_for_each(|quotas| self.define(quotas))?;

        let mut link_state = LinkState::default();
        if options.queue.is_none() {
            let file = self.archive.manifest.record_pages();
            self.archive.read(&file, &mut |_, page| {
                let mut page = self.archive.decode(&file, page)?;
                link_state.take_from(&mut page);
                self.store_records(&page)
            })?;
        }

        // Check the queues before starting shovels and federation links, which would remove messages from them.
        let filled = std::mem::take(&mut *self.filled.lock());
        for queue in filled {
            queue.check(link, progress);
        }
        self.failure.lock().take().map_or(Ok(()), Err)?;
        self.store_records(&link_state.into_page(&steps))?;
        self.define(&steps.links)
    }

    fn store_records(&self, page: &Page) -> Result<()> {
        let page = Bytes::from(page.encode_to_vec());
        if page.is_empty() {
            return Ok(());
        }
        retry(|| self.link.store_records(self.options.vhost.clone(), &page, self.progress))
    }

    /// Runs `declare` while the exceeded `max-queues` limits are lifted, and then restores them. If the tool is killed
    /// in between, the queues are still empty, and the repeated restore that fills them also restores the limits.
    fn without_limits<T>(&self, limits: Option<ExceededLimits>, declare: impl FnOnce() -> Result<T>) -> Result<T> {
        let Some(limits) = limits else { return declare() };
        for vhost in &limits.vhosts {
            self.progress.notify(format!(
                "virtual host {vhost} had more queues than its max-queues, which is lifted until they are declared: if \
                 the restore is interrupted, repeat it"
            ));
        }
        let declared = declare();

        // Restore the limits even after a failure, or the virtual hosts would stay without their limits.
        let limited = self.define(&limits.original);
        declared.and_then(|declared| limited.map(|()| declared))
    }

    /// Creates the queues and what they need, and returns where the restore of each goes on.
    fn declare<'q>(&self, steps: &Steps, queues: &'q [QueueEntry]) -> Result<Vec<(&'q QueueEntry, Start)>> {
        let Restore { link, backup, options, .. } = *self;
        self.define(&steps.objects)?;
        for queue in &steps.own_queues {
            link.run(Operation::Declare(queue.clone()))?;
        }
        self.compare_retention(queues)?;

        // Mark all queues as being restored before filling any. Otherwise a repeated restore could refuse a queue as
        // not empty, because it has received another queue's dead letters.
        let mut work = Vec::new();
        for some in queues.chunks(QUEUES_PER_REQUEST) {
            work.extend(some.iter().zip(retry(|| link.begin(backup, some, options.again))?.starts));
        }
        Ok(work)
    }

    /// Warns of queues that would remove messages sooner than they did at the backup. That can happen because an
    /// existing queue keeps its arguments, and the cluster may have policies that the backup lacks.
    fn compare_retention(&self, queues: &[QueueEntry]) -> Result<()> {
        for some in queues.chunks(QUEUES_PER_REQUEST) {
            let notices = self.link.compare_retention(some)?.notices;
            notices.into_iter().for_each(|notice| self.progress.warn(notice));
        }
        Ok(())
    }

    /// Leaves out the queues that had a dead-letter route in the backup and have none now. A route can be lost because
    /// an existing queue keeps its arguments, a queue that is restored alone lacks its policy and targets, or the
    /// cluster has other policies.
    fn keep_routed<'q>(&self, work: Vec<(&'q QueueEntry, Start)>) -> Result<Vec<(&'q QueueEntry, Start)>> {
        let definitions = Definitions(self.archive.definitions()?);
        let routes = Routes::new(&definitions);
        let sources = work.iter().map(|(entry, _)| *entry).filter(|entry| routes.had_exchange(entry));
        let mut missing = self.missing_routes(&sources.map(QueueName::from).collect::<Vec<_>>())?;

        let mut kept = Vec::new();
        for (entry, from) in work {
            let queue = QueueName::from(entry);
            let gets_messages = entry.messages > 0 && from.pages < entry.file.pages;
            match missing.remove(&queue) {
                None => {}
                Some(reason) if !routes.had_route(entry) => {
                    self.progress.notify(format!("{queue} has no dead-letter route, as in the backup: {reason}"));
                }
                Some(reason) if entry.messages == 0 => {
                    self.progress.notify(format!("{queue} has lost its dead-letter route: {reason}"));
                }
                Some(reason) if gets_messages && !self.options.drill => {
                    self.go_on_after(Error::NoRoute(reason).of(&queue))?;
                    continue;
                }
                Some(reason) => self.progress.warn(format!("{queue} has lost its dead-letter route: {reason}")),
            }
            kept.push((entry, from));
        }
        Ok(kept)
    }

    fn missing_routes(&self, queues: &[QueueName]) -> Result<BTreeMap<QueueName, String>> {
        let mut missing = BTreeMap::new();
        for some in queues.chunks(QUEUES_PER_REQUEST) {
            missing.extend(self.link.check_routes(some.to_vec(), true)?.missing_routes);
        }
        Ok(missing)
    }

    /// Narrows the definitions to the virtual host or the queue that the options name, and returns the queues to fill.
    fn select(&self, definitions: &mut Definitions) -> Result<Vec<QueueEntry>> {
        let mut queues = self.archive.manifest.queues.clone();
        let RestoreOptions { vhost, queue, .. } = self.options;
        let Some(vhost) = vhost.as_deref().or(queue.as_ref().map(|_| "/")) else { return Ok(queues) };
        definitions.keep_vhost(vhost)?;
        queues.retain(|entry| entry.vhost == vhost && queue.as_ref().is_none_or(|name| *name == entry.name));

        if let Some(name) = queue {
            let missing = || Error::QueueNotInBackup(QueueName { vhost: vhost.to_owned(), name: name.clone() });
            definitions.keep_queue(queues.first().ok_or_else(missing)?, &self.link.survey()?);
            if self.options.users {
                self.progress.warn("a restore of one queue changes no users or permissions".to_owned());
            }
        }
        Ok(queues)
    }

    fn define(&self, document: &Value) -> Result<()> {
        let reply = self.link.define(&document.to_string().into(), self.options.force, self.progress)?;
        reply.notices.into_iter().for_each(|notice| self.progress.warn(notice));
        Ok(())
    }

    /// Fills each queue from its [`Start`]. The list is processed backwards, so that dead-letter targets are filled
    /// before their sources.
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

    /// Records a queue's failure so that the other queues can still be filled. Returns the error if the restore was
    /// cancelled, or its node or its store is gone.
    fn go_on_after(&self, error: Error) -> Result<()> {
        if error.is_store_down() || self.progress.step().is_err() || self.link.survey().is_err() {
            return Err(error);
        }
        match &mut *self.failure.lock() {
            Some(_) => self.progress.warn(error.to_string()),
            first => *first = Some(error),
        }
        Ok(())
    }

    fn admission(&self, entry: &QueueEntry) -> Admission {
        let RestoreOptions { restart_ttl, allow_overflow, append, .. } = *self.options;
        // An exchange's holding queue has no definition, and no limits of its own.
        let declared = self.declared_limits.get(&[entry.vhost.clone(), entry.name.clone()]).copied();
        let declared = SourceLimits::Declared(declared.unwrap_or(Limits { messages: None, bytes: None }));
        let limits = entry.limits.map_or(declared, SourceLimits::Effective);
        Admission {
            restart_ttl,
            allow_overflow,
            source_limits: (!append).then_some(limits),
            source_retention: entry.retention,
        }
    }

    fn fill(&self, entry: &QueueEntry, from: Start) -> Result<()> {
        let mut given = Given::default();
        let queue = QueueName::from(entry);
        let before = if entry.messages > 0 { self.first_mark(&queue, from)? } else { None };
        if from.pages < entry.file.pages {
            self.put_pages(entry, from.pages, &mut given)
                .inspect_err(|_| self.progress.account(|b| b.arrive(given.before)))?;
        } else if from.pages > 0 {
            given.before = entry.messages;
            self.progress.update(|status| status.queues_restored_before += 1);
        }
        // Count the messages that this run did not publish as arrived: an earlier or a concurrent run has restored
        // them.
        self.progress.account(|balance| balance.arrive(entry.messages.saturating_sub(given.now)));
        if let count @ 1.. = given.shortened {
            self.progress.warn(format!(
                "{count} messages of {queue} had longer to live than its message-ttl now gives them: to keep them, lift \
                 that limit, and restore the queue with --queue, --again and --append"
            ));
        }

        let mut arrived = entry.messages;
        if let Some(depth) = from.depth.filter(|depth| *depth < given.before) {
            arrived = arrived.saturating_sub(given.before - depth);
            self.progress.account(|balance| balance.remove(given.before - depth, None));
            self.progress.warn(format!("{queue} had {depth} of the {} messages that were restored before: unless the others were consumed, purge it and use --again", given.before));
        }
        if let Some(before) = before {
            let receipt = Receipt { before, confirmed: arrived, ..Receipt::default() };
            self.filled.lock().push(Filled { queue, receipt, arrived });
        }
        self.progress.update(|status| status.queues_done += 1);
        Ok(())
    }

    /// The queue's mark from before its first page was restored, by this run or an earlier one.
    fn first_mark(&self, queue: &QueueName, from: Start) -> Result<Option<QueueMark>> {
        let mark = match from.pages {
            0 => self.link.mark(queue, Marking::Begin)?,
            _ => match self.link.mark(queue, Marking::Earlier)? {
                None => {
                    self.progress
                        .warn(format!("{queue} has no mark of the earlier run, whose messages are only counted"));
                    self.link.mark(queue, Marking::Current)?
                }
                earlier => earlier,
            },
        };
        // Without `append`, count from a depth of 0: any messages at the time of the mark came from an interrupted page
        // of this backup.
        Ok(mark.map(|mark| QueueMark { depth: if self.options.append { mark.depth } else { 0 }, ..mark }))
    }

    fn put_pages(&self, entry: &QueueEntry, first: u64, given: &mut Given) -> Result<()> {
        let file = entry.pages();
        let admission = self.admission(entry);
        // Whether pages share a request must not depend on the options, so that a repeated restore resends all pages of
        // an interrupted request.
        let joins = entry.file.pages > LONG_FILE_PAGES;

        let mut pages: Vec<Bytes> = Vec::new();
        self.archive.read(&file, &mut |number, page| {
            if number < first {
                given.before += self.archive.decode(&file, page)?.messages.len() as u64;
                return Ok(());
            }
            pages.push(page);
            if joins && number + 1 < entry.file.pages && pages.iter().map(Bytes::len).sum::<usize>() < JOINED_BYTES {
                return Ok(());
            }

            // Concatenated protobuf pages decode as one page with all their items.
            let joined = pages.len() as u64 - 1;
            let page = if joined == 0 { pages.remove(0) } else { std::mem::take(&mut pages).concat().into() };
            let put = Put { queue: entry.into(), backup: self.backup, number: number - joined, joined, admission };
            let put = Operation::Put(put);
            let published = retry(|| self.link.publish(&put, &page, self.progress))?;
            given.now += published.messages;
            given.shortened += published.shortened;
            Ok(())
        })
    }
}

/// How many messages were restored into a queue by earlier runs (`before`) and by this run (`now`).
#[derive(Default)]
struct Given {
    before: u64,
    now: u64,
    /// The messages of this run that will expire before their saved deadline.
    shortened: u64,
}
