//! Counts the messages that all runs of a transfer have given one target queue, and checks that it has kept them.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use warren_client::{Loss, Receipt, Removed};
use warren_metastore::records::QueueMark;

use super::departures::Sources;
use super::mover::TurnStats;
use super::queue_marks::{self, STATS_POLL, STATS_TIMEOUT, now_ms};
use super::report::show;
use super::snapshot::Queue;
use crate::amqp::Amqp;
use crate::api::{Api, Name};
use crate::error::Result;

/// Messages that have gone from a source queue to its counterpart.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Moved {
    pub counted: u64,
    /// Further messages that a run may have moved before it was killed.
    pub uncounted: u64,
}

/// The messages that one target queue was given, and how many of them it is known to have kept.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct TargetAccount {
    pub target: Name,
    /// The first source queue whose messages went to `target`.
    pub source: Name,
    #[serde(default)]
    pub sources: Sources,
    /// The target queue's earlier counters and the number of messages given to it since, by which losses are detected.
    /// It covers only the moved messages that have passed every check so far.
    pub receipt: Receipt,
    /// Messages that the target queue has confirmed.
    pub moved: u64,
    /// Further messages that a run may have moved before it was killed.
    pub uncounted: u64,
    /// Messages among `moved` and `uncounted` that the target queue may have lost.
    pub unverified: u64,
    /// The latest reason for `unverified`. `None` if the only reason is that a batch could not be checked.
    pub loss: Option<Loss>,
    /// What the queue's own limits had removed at the latest check.
    #[serde(default)]
    pub removed: Removed,
    /// The unverified messages that a cutover has listed among its losses.
    pub reported: u64,
    /// The counts that a cutover has already entered in its ledger.
    #[serde(default)]
    entered: Moved,
    /// Messages that the current round is about to move. Stored beforehand, since the command can be killed.
    pub pending: u64,
    /// An upper bound on the messages that earlier runs have moved.
    #[serde(skip)]
    pub earlier: u64,
    /// The latest check got no answer.
    #[serde(skip)]
    pub is_unchecked: bool,
    /// The number of moved messages that expire in each second, by Unix time. It explains missing messages in a target
    /// that is checked by its counts.
    #[serde(skip)]
    deadlines: BTreeMap<u64, u64>,
    /// Messages whose deadlines had passed at the latest check.
    expired: u64,
}

impl TargetAccount {
    pub fn new(source: &Name, target: &Name) -> Self {
        TargetAccount { source: source.clone(), target: target.clone(), ..TargetAccount::default() }
    }

    /// Whether a repeated run would find nothing to check in this account.
    pub fn is_blank(&self) -> bool {
        self.moved + self.uncounted + self.pending == 0 && self.sources.is_empty()
    }

    /// Continues the account of an earlier run, whose pending messages may or may not have arrived.
    pub fn resume(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        self.uncounted += pending;
        self.receipt.uncounted += pending;
        // If Warren 0.4 began the cutover, the receipt also counts messages that a federation link has moved.
        self.earlier = (self.moved + self.uncounted).max(self.unverified + self.receipt.given());
    }

    /// Begins a new receipt, for the messages of this source.
    pub fn open(&mut self, mut before: QueueMark, source: &Queue) {
        // The messages that the queue already has will all have expired one TTL from now.
        let older = before.message_ttl_ms.map(|ttl_ms| (now_ms().saturating_add(ttl_ms) / 1000, before.depth));
        self.deadlines = older.into_iter().collect();
        self.expired = 0;
        if !source.is_holding {
            before.message_ttl_ms = source.message_ttl_ms;
        }
        self.receipt = Receipt { before, ..Receipt::default() };
    }

    /// Adds the counts of one turn. `deadline` is when the first of its messages expires by the queue's TTL.
    pub fn record(&mut self, turn: &TurnStats, deadline: Option<u64>) {
        self.moved += turn.ledger.arrived();
        self.unverified += turn.unverified;
        self.receipt.confirmed += turn.ledger.arrived() - turn.unverified;
        for (second, count) in &turn.deadlines {
            *self.deadlines.entry(deadline.map_or(*second, |at| (at / 1000).min(*second))).or_default() += count;
        }
    }

    /// The messages that were moved since the last call.
    pub fn take_moved(&mut self) -> Moved {
        let now = Moved { counted: self.moved, uncounted: self.uncounted + self.pending };
        let last = std::mem::replace(&mut self.entered, now);
        Moved {
            counted: now.counted.saturating_sub(last.counted),
            uncounted: now.uncounted.saturating_sub(last.uncounted),
        }
    }

    fn check(&mut self, target: &mut Amqp, api: Option<&Api>, deadline: Instant) -> Result<()> {
        let mut after = queue_marks::read(target, api, &self.target)?;
        self.expired += self.deadlines.extract_if(..=now_ms() / 1000, |_, _| true).map(|(_, count)| count).sum::<u64>();

        while let Err(loss) = self.receipt.check(after.as_ref(), self.expired) {
            if !matches!(loss, Loss::Short(_)) || api.is_none() || Instant::now() >= deadline {
                self.unverified += self.receipt.unverified(loss);
                self.loss = Some(loss);
                self.receipt = Receipt::default();
                break;
            }

            // RabbitMQ's count of deliveries lags behind its depth. Keep the highest depth seen, or the two would
            // never add up while consumers drain the queue.
            std::thread::sleep(STATS_POLL);
            let depth = after.map_or(0, |mark| mark.depth);
            after = queue_marks::read(target, api, &self.target)?
                .map(|mark| QueueMark { depth: mark.depth.max(depth), ..mark });
        }
        self.removed = after.map(|after| self.receipt.removed(&after)).unwrap_or_default();
        Ok(())
    }

    /// The number of messages that the target has confirmed, but that no check has found in its queue.
    pub fn in_doubt(&self) -> u64 {
        self.unverified + if self.is_unchecked { self.receipt.given() } else { 0 }
    }

    /// Names the queue, and why messages are unverified.
    pub fn finding(&self) -> String {
        let unwatched = "may drop duplicates, or have a policy that only --target-api would show";
        format!("queue {} {}", show(&self.target), self.loss.map_or(unwatched.to_owned(), |loss| loss.to_string()))
    }
}

/// Compares the open receipts with their queues. Returns a line for each queue that could not be asked.
pub fn check_all<'a>(
    accounts: impl Iterator<Item = &'a mut TargetAccount>,
    target: &mut Amqp,
    api: Option<&Api>,
) -> Vec<String> {
    // Reconnect, because the target's node may have restarted while the connection was idle.
    target.disconnect();
    let mut deadline = Instant::now() + STATS_TIMEOUT;
    let mut unchecked = Vec::new();
    for account in accounts.filter(|account| account.receipt.given() > 0) {
        let checked = account.check(target, api, deadline);
        account.is_unchecked = checked.is_err();
        match checked {
            Err(error) => unchecked.push(format!("queue {} could not be checked: {error}", show(&account.target))),
            // Renew the deadline only after a queue that passed, so that all queues with losses share one timeout.
            Ok(()) if account.receipt.given() > 0 => deadline = Instant::now() + STATS_TIMEOUT,
            Ok(()) => {}
        }
    }
    unchecked
}
