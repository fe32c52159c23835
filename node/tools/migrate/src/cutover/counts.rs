//! Compares what the source's queues had when the drain began with what has arrived, and draws the cutover's balance.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Cutover;
use super::checks::by_name;
use super::plan::Count;
use crate::api::Name;
use crate::error::Result;
use crate::transfer::{Backlog, Balance, Queue, depth, show};

/// What became of one queue's [`Count`].
pub(super) struct Outcome {
    pub queue: Name,
    /// All of it has arrived, or was removed by the queue's own rules.
    pub is_complete: bool,
    pub line: String,
    pub balance: Balance,
}

impl Cutover<'_, '_> {
    /// The depth of a source queue's counterpart, and how many messages were published to it.
    pub(super) fn at_target(&self, queues: &BTreeMap<Name, Value>, name: &Name) -> (u64, u64) {
        let queue = queues.get(&self.counterpart(name)).unwrap_or(&Value::Null);
        (depth(queue).unwrap_or(0), queue["message_stats"]["publish"].as_u64().unwrap_or(0))
    }

    /// One for each queue that had messages when the drain began.
    pub(super) fn outcomes(&self) -> Result<Vec<Outcome>> {
        let sources = by_name(&self.source.api)?;
        let targets = by_name(&self.target.api)?;
        let links = self.forwarded()?;
        let accounts: BTreeMap<_, _> = self.state.drained.iter().map(|account| (&account.source, account)).collect();
        let mut source = self.source.amqp.clone();

        let mut outcomes = Vec::new();
        for count in self.state.counts.iter().flatten() {
            // Consumers lower the depth, and a node's restart the counter.
            let (depth, published) = self.at_target(&targets, &count.queue);
            let mut moved =
                depth.saturating_sub(count.target_depth).max(published.saturating_sub(count.target_published));
            let mut unverified = 0;
            // A drain that Warren 0.3 has begun has no accounts.
            if let Some(account) = accounts.get(&count.queue) {
                // Clients raise both, so they stand only for what a killed run could not count.
                let counted = account.moved + count.brought(links.get(&account.target)).max(account.brought);
                moved = moved.clamp(counted, counted + account.uncounted);
                unverified = account.unverified;
            }

            let queue = sources.get(&count.queue).map(Queue::read);
            let short = queue.as_ref().filter(|queue| moved < count.ready && queue.messages.is_some());
            let now = short.and_then(|queue| {
                // An operator may have locked all clients out of the source.
                let read = Backlog::read(&mut source, &self.source.api, &count.queue, queue);
                read.unwrap_or_else(|_| Some(Backlog::estimate(queue)))
            });
            outcomes.push(outcome(count, moved, unverified, queue.as_ref(), now));
        }
        Ok(outcomes)
    }

    /// What became of all messages that the runs have found in the source, or that links have brought.
    pub(super) fn balance(&self) -> Result<Balance> {
        let mut balance = self.state.settled;
        let Some(counts) = &self.state.counts else {
            return Ok(Balance { left: self.state.backlogs.iter().map(|count| count.ready).sum(), ..balance });
        };

        self.outcomes()?.iter().for_each(|outcome| balance += outcome.balance);
        let counted: BTreeSet<&Name> = counts.iter().map(|count| &count.queue).collect();
        for account in &self.state.drained {
            balance += Balance {
                moved: if counted.contains(&account.source) { 0 } else { account.moved },
                unverified: account.unverified,
                removed_in_target: account.removed,
                ..Balance::default()
            };
        }

        let sources = by_name(&self.source.api)?;
        let late = sources.iter().filter(|(name, _)| !counted.contains(name));
        balance.left += late.filter_map(|(_, queue)| depth(queue)).sum::<u64>();
        Ok(balance)
    }
}

/// `now` is the source's `queue` as it is now, if fewer than its count were `moved`.
fn outcome(count: &Count, moved: u64, unverified: u64, queue: Option<&Queue>, now: Option<Backlog>) -> Outcome {
    let unmoved = count.ready.saturating_sub(moved);
    let left = queue.map_or(0, |queue| queue.messages.unwrap_or(unmoved));
    let gone = unmoved.saturating_sub(left);

    // The source has no consumers by now, so none explains a message.
    let before = count.backlog.unwrap_or_default();
    let removed = now.map(|now| before.removed_by_limits(&now, gone)).unwrap_or_default();
    let is_released = now.is_some_and(|now| now.is_holding && before.break_before(&now).is_none());
    let balance = Balance { moved, left, ..Balance::default() };
    let balance = if is_released {
        balance
    } else {
        Balance { removed_in_source: removed, missing: gone - removed.expired - removed.evicted, ..balance }
    };

    let arrived = moved.saturating_sub(unverified);
    let is_complete = arrived + (gone - balance.missing) >= count.ready;
    let reason = match queue {
        _ if arrived >= count.ready => "",
        None => "; the source's queue has disappeared",
        Some(_) if is_complete && is_released => "; its exchange has released the others",
        Some(_) if is_complete && before.is_exact() => "; its time to live or length limit has removed the others",
        Some(_) if is_complete => "; the others are taken to have expired under its message-ttl",
        // RabbitMQ does not tell a purge from the expiry of single messages.
        Some(queue) if queue.dead_letter_exchange.is_some() => {
            "; the others were removed, or dead-lettered in the source"
        }
        Some(_) => "",
    };
    let line =
        format!("queue {}: the source had {}, the target received {arrived}{reason}", show(&count.queue), count.ready);
    Outcome { queue: count.queue.clone(), is_complete, line, balance }
}
