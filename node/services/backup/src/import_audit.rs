//! Counts a queue before and after an import. A confirm does not outlast everything: the queue can be replaced between
//! two pages, and a node that restarts loses its transient messages.

use warren_env::time::wall_ms;

use crate::balance::{CLOCK_SKEW_MS, TIME_TO_LIVE};
use crate::format::line;
use crate::format::page::Item;
use crate::protocol::{Start, retry};
use crate::{ImportOptions, Link, Progress, QueueName, Result};

/// What an import expects of its queue.
pub struct ImportAudit<'a> {
    link: &'a dyn Link,
    queue: &'a QueueName,
    options: &'a ImportOptions,
    /// `None` if the queue cannot be counted.
    before: Option<Start>,
    started_ms: u64,
    /// The messages of this run that have a deadline of their own.
    expiring: u64,
    first_deadline: u64,
    /// The messages without a deadline that an earlier run has imported.
    skipped: u64,
    has_skipped_transient: bool,
}

impl<'a> ImportAudit<'a> {
    pub fn begin(link: &'a dyn Link, queue: &'a QueueName, options: &'a ImportOptions) -> Result<Self> {
        Ok(ImportAudit {
            link,
            queue,
            options,
            before: link.count(queue)?,
            started_ms: wall_ms(),
            expiring: 0,
            first_deadline: u64::MAX,
            skipped: 0,
            has_skipped_transient: false,
        })
    }

    /// Notes a message that this run sends.
    pub fn add(&mut self, item: &Item) {
        if let Some(at) = self.deadline(item) {
            self.expiring += 1;
            self.first_deadline = self.first_deadline.min(at);
        }
    }

    /// Notes one that it leaves out.
    pub fn skip(&mut self, item: &Item) {
        if self.deadline(item).is_none() {
            self.skipped += 1;
            self.has_skipped_transient |= line::message(item).is_some_and(|message| !message.is_persistent());
        }
    }

    /// When a message expires, at the earliest.
    fn deadline(&self, item: &Item) -> Option<u64> {
        let kept = item.expires_at.filter(|_| !self.options.restart_ttl);
        kept.or_else(|| Some(self.started_ms.saturating_add(line::message(item)?.expiration_ms()?)))
    }

    /// Enters what the queue lacks in the balance, and warns of what no rule explains.
    pub fn finish(&self, progress: &Progress) {
        let Some(before) = self.before else { return };
        self.check_skipped(before, progress);

        let queue = self.queue;
        let status = progress.status();
        let arrived = status.balance.arrived;
        let Ok(Some(after @ Start { depth: Some(depth), .. })) = retry(|| self.link.count(queue)) else {
            progress.account(|balance| balance.remove(arrived, None));
            progress.warn(format!("{queue} confirmed {arrived} messages, but could not be counted at the end"));
            return;
        };

        // Where messages expire, the older ones may have done so meanwhile.
        let older = before.depth.filter(|_| self.expiring == 0 && after.message_ttl_ms.is_none()).unwrap_or(0);
        let short = arrived.saturating_sub(depth.saturating_sub(older));
        let now_ms = wall_ms();
        let expired = if after.message_ttl_ms.is_some_and(|ttl_ms| self.started_ms.saturating_add(ttl_ms) <= now_ms) {
            short
        } else if self.first_deadline <= now_ms + CLOCK_SKEW_MS {
            self.expiring.saturating_sub(status.expired).min(short)
        } else {
            0
        };

        let rule = [after, before].iter().find_map(|state| state.removal_rule(self.options.allow_overflow));
        progress.account(|balance| {
            balance.remove(expired, Some(TIME_TO_LIVE));
            balance.remove(short - expired, rule);
        });
        if short > expired && rule.is_none() {
            progress.warn(format!(
                "{queue} lacks {} of the messages that it confirmed: unless clients took them, a purge or a restart \
                 has dropped them",
                short - expired
            ));
        }
    }

    /// The crash that ended the earlier run may also have taken its transient messages.
    fn check_skipped(&self, before: Start, progress: &Progress) {
        let is_explained =
            before.message_ttl_ms.is_some() || before.removal_rule(self.options.allow_overflow).is_some();
        if let Some(depth) = before.depth.filter(|depth| *depth < self.skipped)
            && self.has_skipped_transient
            && !is_explained
        {
            progress.warn(format!(
                "{} had {depth} of the {} messages that were left out: unless clients took them, a restart has dropped \
                 the transient ones",
                self.queue, self.skipped
            ));
        }
    }
}
