//! Fixes the list of messages of every queue, and reports where that is not consistent.
//!
//! The backup is a *consistent cut*: it misses no message that moves between queues while it runs. Two measures ensure
//! that. A *hold* stops shovels, jobs and atomic commits from removing messages from their sources. A *lease* makes a
//! queue keep the messages that it *passes on*, which means dead-letters or releases to other queues. Once the messages
//! in transit have arrived, a scan of each queue is opened, which fixes its list of messages. The contents are read
//! afterwards, one page of each queue in turn.
//!
//! Reply queues come and go all the time, and a lease ends with its queue. But such a queue is an *origin*: no other
//! queue passes messages to it. Origins are opened first, so a message that has left one is found in a queue that is
//! opened later.
//!
//! The cut is not assured in the following cases, so the backup then ends with a warning. The *first round* is the time
//! until all scans are open.
//!
//! - During the first round, a durable queue gains a dead-letter exchange, or a durable queue that both gets and passes
//!   on dead letters is deleted.
//! - The backup stalls for more than ten seconds in the first round.
//! - A shovel or link with the `ack-mode` `on-publish` or `no-ack` has taken messages that its destination does not
//!   confirm within `TRANSIT_TIMEOUT`.
//! - A shovel or link fails or is stopped, and cannot wait for the end of the round to acknowledge what it has moved.
//! - An earlier atomic commit is not decided in time, which includes any queue with such commits that has no leader. Or
//!   a later commit cannot wait for the end of the round.
//! - The results of an earlier atomic commit do not reach their targets in time, and cannot be [saved](super::results).
//! - The outbox of a queue that was deleted earlier does not drain within `DRAIN_TIMEOUT`.
//! - The only node or most nodes of a deleted durable queue are down, and no earlier backup or standby has seen that
//!   queue drained. This ends when those nodes return or are forgotten. A node that stops in order reports its drained
//!   classic queues.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use warren_broker::moves::ATOMIC_COMMITS;
use warren_management::Code;

use super::Backup;
use super::queue_copy::QueueCopy;
use super::results::Late;
use super::spool::Spool;
use crate::format::manifest::{Manifest, QueueEntry};
use crate::leases::{Gap, OutboxLeases, holding};
use crate::protocol::Suspension;
use crate::protocol::answers::Moves;
use crate::{QueueName, Result};

/// The most times that the catalog is read. It is read again if it shows a new queue that needs a lease.
const CATALOG_ATTEMPTS: usize = 16;
/// How long a backup waits for deleted queues that still pass messages on.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
const DRAIN_PAUSE: Duration = Duration::from_millis(250);
/// An origin with at most this many messages is read as soon as it is opened, since a reply queue may be deleted before
/// the main copy reaches it.
const FEW_MESSAGES: u64 = 8;
/// How long a backup waits for messages in transit. It is short, because all shovels are held meanwhile, and a stuck
/// shovel's messages may never arrive.
const TRANSIT_TIMEOUT: Duration = Duration::from_secs(5);
const TRANSIT_POLL: Duration = Duration::from_millis(20);

impl Backup<'_> {
    /// Copies the metadata and all queues.
    pub(super) fn copy_all(&self, manifest: &mut Manifest, copies: &mut Vec<QueueCopy>) -> Result<()> {
        let mut spool =
            Spool::new(self.writer.store.directory().map_or_else(|| self.link.spool_directory(), Path::to_owned));

        // Count how often shovels and jobs have moved messages, before and after the queues are opened. A difference
        // shows that their suspension expired in between.
        let mut before = Moves::default();
        let mut after = Moves::default();
        let mut carriers = Vec::new();
        let mut late = Late::default();
        self.writer.deferring(|| {
            holding(self.link, Suspension::Moves(manifest.id), || {
                before = self.moves();
                carriers = self.await_arrivals(&before)?;
                // A queue's scan lists no waiting results of atomic commits, so wait for them before any list is fixed.
                // The hold keeps further ones from being committed.
                late = self.await_results()?;
                self.cut(&mut spool, &mut late, manifest, copies)?;
                after = self.moves();
                Ok(())
            })
        })?;
        spool.store(&self.writer, manifest)?;
        let gaps = self.finish_all(&mut manifest.queues, copies, &mut after)?;

        manifest.warnings.extend(gaps);
        manifest.warnings.extend(late.warnings);
        manifest.warnings.extend(carriers.into_iter().map(transit_warning));
        if may_have_moved(&before, &after, copies.len()) {
            manifest.warnings.push(format!(
                "a shovel, a link or the backup was interrupted, so messages that were moved meanwhile may be \
                 missing{}: repeat the backup",
                name_latest_movers(&before.moves.unwrap_or_default(), &after)
            ));
        }
        Ok(())
    }

    /// Reads the open queues to their ends, and returns a warning for each gap in the cut. If a queue has to be
    /// reopened, `after` is updated with the current count of moves.
    fn finish_all(&self, queues: &mut [QueueEntry], copies: &[QueueCopy], after: &mut Moves) -> Result<Vec<String>> {
        self.copy_in_turns(copies)?;

        let mut gaps = Vec::new();
        let mut has_reopened = false;
        for (entry, copy) in queues.iter_mut().zip(copies) {
            let was_complete = copy.scan.lock().is_complete;
            self.finish(entry, copy)?;

            let scan = copy.scan.lock();
            let is_reopened = scan.is_complete && !was_complete;
            has_reopened |= is_reopened;

            // Do not warn of missing messages for a transient queue, whose messages a backup does not guarantee.
            if entry.passes_on && !entry.is_transient && entry.skipped.is_none() {
                let gap = match copy.gap {
                    _ if is_reopened && !copy.was_deleted => Some(Gap::Interrupted),
                    Some(_) if !scan.is_complete => Some(Gap::Deleted),
                    gap => gap,
                };
                gaps.extend(gap.map(|gap| format!("{} {gap}", copy.queue)));
            }
            entry.is_transient = false;
            entry.is_origin = false;
        }
        if has_reopened {
            *after = self.moves();
        }
        Ok(gaps)
    }

    /// How often shovels and jobs have moved messages on each node, if the cluster can tell.
    fn moves(&self) -> Moves {
        self.link.moves().unwrap_or_default()
    }

    /// Waits for the messages that were in transit at the `start` of the hold. Names the movers whose messages may
    /// not have arrived.
    fn await_arrivals(&self, start: &Moves) -> Result<Vec<String>> {
        if start.in_transit == 0 {
            return Ok(Vec::new());
        }

        let deadline = Instant::now() + TRANSIT_TIMEOUT;
        let mut carriers = start.carriers.clone();
        while Instant::now() < deadline {
            std::thread::sleep(TRANSIT_POLL);
            let latest = self.link.moves()?;
            // Trust the reply only if its counts of moves are unchanged. Otherwise the node with the messages in
            // transit may be missing from it.
            if latest.moves == start.moves {
                if latest.in_transit == 0 {
                    return Ok(Vec::new());
                }
                carriers = latest.carriers;
            }
        }
        Ok(names_or(carriers, "a shovel or link"))
    }

    /// Lists and opens all queues while those that pass messages on are leased.
    fn cut(
        &self,
        spool: &mut Spool,
        late: &mut Late,
        manifest: &mut Manifest,
        copies: &mut Vec<QueueCopy>,
    ) -> Result<()> {
        // The catalog must be newer than every lease. Otherwise a message could leave a queue before its lease, for one
        // that was declared after the catalog. A queue that still lacks its lease after the last attempt gets a
        // warning.
        let mut leases = OutboxLeases::new(self.link, manifest.id);
        for _ in 0..CATALOG_ATTEMPTS {
            leases.take(self.list_queues()?.iter().filter(|entry| entry.passes_on).map(QueueName::from).collect());
            self.copy_metadata(spool, manifest)?;

            // Read the catalog again if a deleted queue has passed messages on meanwhile: they may be in a queue that
            // this catalog lacks.
            let has_arrivals = self.await_drains(&mut manifest.warnings)?;
            if !has_arrivals && leases.cover(&manifest.queues) {
                break;
            }
        }

        *copies = self.plan_copies(manifest);
        self.open_results(late, copies)?;
        let (mut origins, mut others): (Vec<_>, Vec<_>) =
            manifest.queues.iter().zip(copies.iter_mut()).partition(|(entry, _)| entry.is_origin && entry.passes_on);
        for (_, copy) in &mut origins {
            self.open_in_cut(copy, &mut leases)?;
            // Read a small origin (a queue that no other queue passes messages to) at once, but not under a rate limit,
            // which would keep the shovels suspended for longer.
            if self.options.rate.is_none() && self.writer.has_room() && copy.scan.lock().found <= Some(FEW_MESSAGES) {
                self.copy_page(copy).or_else(|error| copy.postpone(error))?;
            }
        }
        if origins.iter().any(|(_, copy)| copy.gap.is_some()) {
            self.await_drains(&mut manifest.warnings)?;
        }
        others.iter_mut().try_for_each(|(_, copy)| self.open_in_cut(copy, &mut leases))?;

        self.review_routes(manifest, copies)
    }

    fn open_in_cut(&self, copy: &mut QueueCopy, leases: &mut OutboxLeases<'_>) -> Result<()> {
        let opened = self.start(copy);
        let is_open = opened.is_ok();
        copy.was_deleted = opened.as_ref().is_err_and(|error| error.code() == Code::NotFound);
        opened.or_else(|error| copy.postpone(error))?;

        // End the lease, since the open scan now keeps the queue's messages.
        copy.gap = match leases.end(&copy.queue) {
            _ if copy.was_deleted => Some(Gap::Deleted),
            _ if !is_open => Some(Gap::Interrupted),
            Some(Gap::Deleted) => None,
            gap => gap,
        };
        leases.renew_if_due();
        Ok(())
    }

    /// Waits until deleted queues have passed on their remaining messages, ignoring nodes that are down. Returns true
    /// if there were such messages and they have now arrived.
    fn await_drains(&self, warnings: &mut Vec<String>) -> Result<bool> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut drains = self.link.drains()?;
        let was_draining = drains.is_draining;
        while drains.is_draining && Instant::now() < deadline {
            std::thread::sleep(DRAIN_PAUSE);
            drains = self.link.drains()?;
        }

        if drains.is_draining {
            for queue in names_or(drains.draining, "a queue or exchange") {
                drains.notices.push(format!(
                    "{queue} was deleted and still had messages to forward, which may be missing: repeat the backup \
                     once the queues behind it take messages"
                ));
            }
        }
        drains.notices.retain(|notice| !warnings.contains(notice));
        warnings.append(&mut drains.notices);
        Ok(was_draining && !drains.is_draining)
    }

    /// Updates the gaps for dead-letter routes that have changed since the catalog was read. The catalog's routes
    /// decided which queues were leased and which were opened first.
    fn review_routes(&self, manifest: &mut Manifest, copies: &mut [QueueCopy]) -> Result<()> {
        let listed = self.list_queues()?;
        let mut later: BTreeMap<QueueName, &QueueEntry> = listed.iter().map(|entry| (entry.into(), entry)).collect();
        let mut has_new_destination = false;
        for (entry, copy) in manifest.queues.iter_mut().zip(copies.iter()) {
            if let Some(now) = later.remove(&copy.queue) {
                has_new_destination |= entry.is_origin && !now.is_origin;
                // A policy may have given a dead-letter exchange to a queue that was neither leased nor opened first.
                entry.is_origin &= entry.passes_on || !now.passes_on;
                entry.passes_on |= now.passes_on;
            }
        }
        has_new_destination |= later.values().any(|entry| !entry.is_origin && !entry.is_transient);

        // Drop the warning of missing messages for an origin (a queue that no other queue passes messages to). If every
        // queue that it can reach was opened after it, those scans include whatever it passed on.
        for (entry, copy) in manifest.queues.iter().zip(copies) {
            if entry.is_origin && !has_new_destination {
                copy.gap = None;
            }
        }
        Ok(())
    }
}

/// Returns `names`, or the placeholder `unknown` if there are none.
fn names_or(names: Vec<String>, unknown: &str) -> Vec<String> {
    if names.is_empty() { vec![unknown.to_owned()] } else { names }
}

/// A clause for a warning. For each node whose count of moves has changed, it names the shovel, link or job that moved
/// messages last. Empty if none is known.
fn name_latest_movers(before: &BTreeMap<String, u64>, after: &Moves) -> String {
    let changed = after.moves.iter().flatten().filter(|(node, count)| before.get(*node) != Some(*count));
    let names: Vec<&str> = changed.filter_map(|(node, _)| after.latest_movers.get(node)).map(String::as_str).collect();
    if names.is_empty() { String::new() } else { format!(", such as those of {}", names.join(" and ")) }
}

/// Whether messages may have moved between queues between the two readings. If the cluster reports no counts, assumes
/// so unless there is only one queue.
fn may_have_moved(before: &Moves, after: &Moves, queues: usize) -> bool {
    before.moves != after.moves || (before.moves.is_none() && queues > 1)
}

fn transit_warning(carrier: String) -> String {
    if carrier == ATOMIC_COMMITS {
        return "an atomic commit was waiting for its queue, so its message and its results may be missing: repeat the \
                backup once that queue has a leader"
            .to_owned();
    }
    format!(
        "{carrier} has the ack-mode on-publish or no-ack, and had taken messages that its destination had not \
         confirmed, which may be missing: repeat the backup once its destination takes messages"
    )
}
