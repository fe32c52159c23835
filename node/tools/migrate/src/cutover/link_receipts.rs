//! Checks that the target's queues keep the messages that federation links forward to them.
//!
//! Each [look](super::backlog_tracking) checks the period since the previous one. It then starts a new receipt, which covers the
//! forwarded messages that may still be in the queue.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_client::{Loss, Receipt, Removed};
use warren_metastore::records::{DropCounts, QueueMark};

use super::backlog_tracking::Backlogs;
use super::tallies::{Carried, LinkCounts, Tallies};
use super::{Cutover, Step};
use crate::api::Name;
use crate::report::some_of;
use crate::transfer::{Moved, ask_for_mark, show};

/// The messages that a link has forwarded from one source queue to its target queue.
#[derive(Default, Serialize, Deserialize)]
pub struct LinkReceipt {
    source: Name,
    receipt: Receipt,
    /// An auto-delete queue is meant to vanish with its last consumer, so its deletion is not a loss.
    is_auto_delete: bool,
    counters: Counters,
    #[serde(default)]
    tallies: Tallies,
    /// How many of the receipt's messages are known to outlast a restart. A target before 0.11 loses transient ones.
    #[serde(default)]
    persistent: u64,
    /// The target queue may hold messages that the link forwarded, but did not answer the latest poll.
    #[serde(skip)]
    is_unchecked: bool,
}

/// What the federation links have forwarded since the cutover last polled both clusters.
#[derive(Default)]
pub(super) struct Brought {
    /// By source queue.
    pub moved: BTreeMap<Name, Moved>,
    /// The number of forwarded messages, from any period, that the target may have lost since the last poll.
    pub unverified: u64,
}

/// The counters of one federation link and its source queue, as of one poll of both clusters.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Counters {
    /// Messages that the link has forwarded. The count is reset if the target queue is redeclared or the link's node
    /// restarts.
    forwarded: u64,
    /// Messages that the source queue has delivered, to the link and to its own consumers.
    delivered: u64,
    /// Ready messages in the source queue.
    ready: u64,
}

impl LinkReceipt {
    /// A receipt that ignores the link's first `forwarded` messages, which are accounted for elsewhere.
    pub fn after(source: Name, forwarded: u64) -> Self {
        LinkReceipt { source, counters: Counters { forwarded, ..Counters::default() }, ..LinkReceipt::default() }
    }

    /// Stops tracking the messages that the link has forwarded so far.
    pub fn close(&mut self) {
        self.receipt = Receipt { before: self.receipt.before, ..Receipt::default() };
        self.persistent = 0;
    }

    /// Expects the link to count from zero, because its upstream was removed.
    pub fn reset_counts(&mut self) {
        self.counters.forwarded = 0;
        self.tallies = Tallies::default();
    }

    /// Enters the counters and the queue's mark of a look. The mark is `None` if the queue is gone. Returns what the
    /// link has counted since the last look.
    fn record(&mut self, now: Counters, counts: &LinkCounts, mark: Option<QueueMark>) -> Carried {
        let last = std::mem::replace(&mut self.counters, now);
        if let Some(mark) = mark.filter(|_| self.receipt.before.queue.is_none()) {
            // For a queue that is seen for the first time, start from its state when it was declared: empty, with no
            // purges or drops.
            self.receipt.before = QueueMark { purge: None, depth: 0, drops: Some(DropCounts::default()), ..mark };
        }

        let before = self.receipt.before.queue;
        let is_reset =
            before.is_some() && mark.is_none_or(|mark| mark.queue != before || self.receipt.spans_restart(&mark));
        let growth = |now: u64, last: u64| now.checked_sub(last).unwrap_or(now);
        let has_tallies = !counts.tallies.is_empty() && (!self.tallies.is_empty() || last.forwarded == 0);
        let mut carried = self.tallies.advance(&counts.tallies);
        if !has_tallies {
            // The worker's count does not tell which messages were persistent, so assume that none was.
            carried.forwarded = growth(now.forwarded, last.forwarded);
            carried.transient = carried.forwarded;
        }
        let counted = carried.forwarded;

        // If the link's counts were lost, assume that it may have forwarded every message that left the source queue.
        let left = growth(now.delivered, last.delivered).max(last.ready.saturating_sub(now.ready));
        let uncounted = if is_reset && !carried.is_forwarded_exact { left.saturating_sub(counted) } else { 0 };
        self.receipt.confirmed += counted;
        self.receipt.uncounted += uncounted;
        self.persistent += counted.saturating_sub(carried.transient);
        carried
    }

    /// How many of the receipt's messages may be transient.
    fn transient(&self) -> u64 {
        self.receipt.given().saturating_sub(self.persistent)
    }

    /// What the queue's limits have removed since the last look, beyond the forwarded messages that the receipt covers.
    fn removed_beyond_receipt(&self, mark: &QueueMark) -> Removed {
        let before = &self.receipt.before;
        let Some((old, new)) = before.drops.zip(mark.drops) else { return Removed::default() };
        // A queue counts from zero if it was declared anew, or is not replicated and has restarted.
        let is_reset = mark.queue != before.queue
            || (!mark.is_replicated && !before.is_replicated && self.receipt.spans_restart(mark));
        let old = if is_reset { DropCounts::default() } else { old };

        let covered = self.receipt.removed(mark);
        Removed {
            evicted: new.evicted.saturating_sub(old.evicted) - covered.evicted,
            expired: new.expired.saturating_sub(old.expired) - covered.expired,
        }
    }

    /// Begins the next receipt, without the messages that were just named as `unverified`.
    fn carry_over(&mut self, mark: Option<QueueMark>, unverified: u64) {
        let mark = mark.unwrap_or_default();
        let is_same = mark.queue == self.receipt.before.queue;
        let confirmed = if is_same { self.receipt.confirmed.saturating_sub(unverified).min(mark.depth) } else { 0 };
        let before = QueueMark { depth: mark.depth - confirmed, ..mark };
        // The queue does not tell which messages it still has, so assume that the transient ones are among them.
        let has_restarted = self.receipt.spans_restart(&mark);
        let transient = self.transient().saturating_sub(if has_restarted { unverified } else { 0 });
        self.persistent = confirmed.saturating_sub(transient);
        self.receipt = Receipt { before, confirmed, ..Receipt::default() };
    }
}

impl Cutover<'_, '_> {
    /// Notes a loss for each queue of the target that may not have kept what its link brought.
    pub(super) fn check_link_receipts(
        &mut self,
        sources: &BTreeMap<Name, Value>,
        backlogs: &Backlogs,
        links: &BTreeMap<Name, LinkCounts>,
    ) -> Brought {
        let mut known: BTreeMap<Name, LinkReceipt> =
            self.state.linked.drain(..).map(|link| (link.source.clone(), link)).collect();
        let names: BTreeSet<Name> = sources.keys().chain(known.keys()).cloned().collect();

        // Leave out the looks of the federation step, which would count what a queue had removed before the cutover.
        let has_way_back = self.is_two_way() && self.state.done > Step::Federation as usize;
        let mut limited = Vec::new();
        let mut brought = Brought::default();
        for name in names {
            let to = self.counterpart(&name);
            let queue = sources.get(&name).unwrap_or(&Value::Null);
            let mut link = known.remove(&name).unwrap_or_else(|| LinkReceipt::after(name.clone(), 0));
            link.is_auto_delete |= queue["auto_delete"] == true;
            let counts = links.get(&to).cloned().unwrap_or_default();
            let counters = Counters {
                forwarded: counts.forwarded,
                delivered: queue["message_stats"]["deliver_get"].as_u64().unwrap_or(link.counters.delivered),
                ready: backlogs.get(&name).and_then(Option::as_ref).map_or(link.counters.ready, |now| now.found),
            };

            // If the queue does not answer, keep its old counters, so that the next poll covers this period too.
            let Ok(mark) = self.target.amqp.with(&to.0, |channel| ask_for_mark(channel, &to.1)) else {
                link.is_unchecked = link.receipt.given() > 0 || counters != link.counters;
                self.state.linked.push(link);
                continue;
            };
            link.is_unchecked = false;

            let carried = link.record(counters, &counts, mark);
            self.state.returned_by_links += carried.returned;
            let unverified = self.check_link_receipt(&link, &carried, mark, &to);
            let counted = carried.forwarded + unverified.saturating_sub(link.receipt.confirmed);
            brought.moved.insert(name, Moved { counted, uncounted: 0 });
            brought.unverified += unverified;

            if let Some(mark) = mark.filter(|_| has_way_back) {
                let removed = link.removed_beyond_receipt(&mark);
                self.state.ledger.note_removed_since(removed);
                let count = removed.evicted + removed.expired;
                limited.extend((count > 0).then(|| format!("{count} from {}", show(&to))));
            }

            link.carry_over(mark, unverified);
            if !queue.is_null() || mark.is_some() || links.contains_key(&to) {
                self.state.linked.push(link);
            }
        }
        self.target.amqp.disconnect();

        if let Some(queues) = some_of(&limited) {
            let notice = "length limits or times to live have removed messages that were published to the target";
            self.console.note(&format!("Notice: {notice}: {queues}"));
        }
        brought
    }

    /// Returns how many messages the queue `to` may have lost.
    fn check_link_receipt(&mut self, link: &LinkReceipt, carried: &Carried, mark: Option<QueueMark>, to: &Name) -> u64 {
        // There is nothing to compare with: the target reports no queue identities, or has not had this queue yet.
        if link.receipt.before.queue.is_none() {
            return 0;
        }

        match link.receipt.check(mark.as_ref(), 0) {
            Ok(()) => {
                self.state.ledger.note_removed_since(mark.map(|mark| link.receipt.removed(&mark)).unwrap_or_default())
            }
            Err(Loss::Deleted) if link.is_auto_delete => self.console.note(&format!(
                "Notice: the target's auto-delete queue {} has gone; its link had brought up to {} messages",
                show(to),
                link.receipt.given()
            )),
            // The node has kept its counts, so it has stopped in order, and has kept the persistent messages too.
            Err(Loss::Restarted) if carried.is_complete => {
                let count = link.transient();
                if count > 0 {
                    self.lose(format!(
                        "the target may have dropped {count} messages of a link: queue {} {}, and they were transient",
                        show(to),
                        Loss::Restarted
                    ));
                }
                return count;
            }
            Err(loss) => {
                let count = link.receipt.unverified(loss);
                self.lose(format!("the target may have dropped {count} messages of a link: queue {} {loss}", show(to)));
                return count;
            }
        }
        0
    }

    /// A line for each queue that the latest look could not ask.
    pub(super) fn unchecked_links(&self) -> Vec<String> {
        let line = |link: &LinkReceipt| {
            let queue = show(&self.counterpart(&link.source));
            format!("the target's queue {queue} does not answer, so what its link has brought cannot be checked")
        };
        self.state.linked.iter().filter(|link| link.is_unchecked).map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_removed_message_is_counted_once() {
        let mark = |evicted, expired| QueueMark {
            queue: Some(1),
            drops: Some(DropCounts { evicted, expired, ..DropCounts::default() }),
            ..QueueMark::default()
        };
        let mut link = LinkReceipt::default();
        link.receipt.before = mark(5, 1);
        assert_eq!(link.removed_beyond_receipt(&mark(9, 2)), Removed { evicted: 4, expired: 1 });
        for reset in [QueueMark { process: 2, ..mark(3, 2) }, QueueMark { queue: Some(2), ..mark(3, 2) }] {
            assert_eq!(link.removed_beyond_receipt(&reset), Removed { evicted: 3, expired: 2 });
        }

        link.receipt.confirmed = 3;
        assert_eq!(link.removed_beyond_receipt(&mark(9, 1)), Removed { evicted: 1, expired: 0 });
    }
}
