//! Counts what the queues have at the end of a restore. A confirm does not outlast everything: a node that restarts,
//! for one, loses its transient messages.

use super::{QUEUES_PER_REQUEST, Restore};
use crate::balance::{CLOCK_SKEW_MS, TIME_TO_LIVE};
use crate::format::line;
use crate::format::manifest::QueueEntry;
use crate::format::page::Item;
use crate::protocol::{Operation, Start, retry};
use crate::{QueueName, Result};

/// A queue that this run has given messages.
pub(super) struct Filled {
    pub entry: QueueEntry,
    /// How many messages of the backup it should have.
    pub expected: u64,
    /// The messages that it had before those, which must not hide a shortfall.
    pub older: u64,
}

impl Restore<'_> {
    /// What a queue has before its first page, as far as that is known and should stay.
    pub(super) fn count_older(&self, entry: &QueueEntry, from: Start) -> u64 {
        // An interrupted run may have left a part of its page, which would then count twice.
        if !self.options.append || from.has_begun {
            return 0;
        }
        let state = self.link.count(&entry.into()).ok().flatten();
        state.filter(|state| state.message_ttl_ms.is_none()).and_then(|state| state.depth).unwrap_or(0)
    }

    pub(super) fn audit(&self) -> Result<()> {
        let filled = std::mem::take(&mut *self.filled.lock());
        for some in filled.chunks(QUEUES_PER_REQUEST) {
            // For a queue whose restore has begun, this only asks.
            let queues: Vec<QueueEntry> = some.iter().map(|filled| filled.entry.clone()).collect();
            let ask = || self.link.ask(Operation::Begin { backup: self.backup, again: false, queues: queues.clone() });
            for (filled, state) in some.iter().zip(retry(ask)?.starts) {
                let depth = state.depth.map(|depth| depth.saturating_sub(filled.older));
                self.explain(&filled.entry, filled.expected, Start { depth, ..state })?;
            }
        }
        Ok(())
    }

    /// Enters what a queue lacks in the balance, and warns of what no rule explains.
    fn explain(&self, entry: &QueueEntry, expected: u64, state: Start) -> Result<()> {
        let queue = QueueName::from(entry);
        let Some(depth) = state.depth else {
            self.progress.account(|balance| balance.remove(expected, None));
            self.progress.warn(format!("{queue} could not be counted at the end: repeat the command"));
            return Ok(());
        };
        let Some(short @ 1..) = expected.checked_sub(depth) else { return Ok(()) };

        let expired = if entry.holds_for.is_some() { 0 } else { self.count_expirable(entry, state)?.min(short) };
        // A node of Warren 0.3 does not tell which queues hold.
        let rule = Start { is_holding: entry.holds_for.is_some(), ..state }.removal_rule(self.options.allow_overflow);
        self.progress.account(|balance| {
            balance.remove(expired, Some(TIME_TO_LIVE));
            balance.remove(short - expired, rule);
        });

        if short > expired && rule.is_none() {
            // A purge would also take what the queue had before.
            let remedy =
                if self.options.append { "--again appends all of them anew" } else { "purge it and use --again" };
            self.progress.warn(format!(
                "{queue} has {depth} of the {expected} messages that were restored: unless the others were consumed, \
                 {remedy}"
            ));
        }
        Ok(())
    }

    /// How many of a queue's messages can have expired by now.
    fn count_expirable(&self, entry: &QueueEntry, state: Start) -> Result<u64> {
        let now_ms = warren_env::time::wall_ms() + CLOCK_SKEW_MS;
        let elapsed_ms = self.started.elapsed().as_millis() as u64;
        let is_over = |ttl_ms: Option<u64>| ttl_ms.is_some_and(|ttl_ms| ttl_ms <= elapsed_ms);
        if is_over(state.message_ttl_ms) {
            return Ok(entry.messages);
        }

        let is_expirable = |item: &&Item| match item.expires_at.filter(|_| !self.options.restart_ttl) {
            Some(at) => at <= now_ms,
            None => is_over(line::message(item).and_then(|message| message.expiration_ms())),
        };
        let file = entry.file_name();
        let mut count = 0;
        self.archive.read(&file, entry.file, &mut |_, page| {
            count += self.archive.decode(&file, page)?.messages.iter().filter(is_expirable).count() as u64;
            Ok(())
        })?;
        Ok(count)
    }
}
