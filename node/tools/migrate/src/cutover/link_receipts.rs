//! Checks that the target keeps what the links bring.
//!
//! Each look settles the time since the last one, and begins a new receipt with those of the messages that the queue
//! may still have.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_client::{Loss, Receipt};
use warren_metastore::records::{DropCounts, QueueMark};

use super::Cutover;
use super::looks::Backlogs;
use crate::api::Name;
use crate::transfer::{Moved, ask_for_mark, show};

/// What a queue's link has given its counterpart.
#[derive(Default, Serialize, Deserialize)]
pub struct LinkReceipt {
    source: Name,
    receipt: Receipt,
    /// Such a queue goes with its last consumer, by its owner's rule.
    is_auto_delete: bool,
    counters: Counters,
    /// The queue may have messages of the link, and did not answer the latest look.
    #[serde(skip)]
    is_unchecked: bool,
}

/// What the links have brought since the last look.
#[derive(Default)]
pub(super) struct Brought {
    /// By source queue.
    pub moved: BTreeMap<Name, Moved>,
    /// Those of all their messages so far that the target may have lost since.
    pub unverified: u64,
}

/// As of one look.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Counters {
    /// By the link. It starts again with the target's queue, and with the link's node.
    forwarded: u64,
    /// By the source queue, to the link and to its own consumers.
    delivered: u64,
    /// In the source queue.
    ready: u64,
}

impl LinkReceipt {
    /// For a link whose first messages are accounted for elsewhere.
    pub fn after(source: Name, forwarded: u64) -> Self {
        LinkReceipt { source, counters: Counters { forwarded, ..Counters::default() }, ..LinkReceipt::default() }
    }

    /// From here on, the messages that the link has brought are like any others of the target.
    pub fn close(&mut self) {
        self.receipt = Receipt { before: self.receipt.before, ..Receipt::default() };
    }

    /// Enters the counters and the queue's mark of a look. The mark is `None` if the queue is gone. Returns what the
    /// link has counted since the last look.
    fn record(&mut self, now: Counters, mark: Option<QueueMark>) -> u64 {
        let last = std::mem::replace(&mut self.counters, now);
        if let Some(mark) = mark.filter(|_| self.receipt.before.queue.is_none()) {
            // The receipt of a new queue goes back to its declaration.
            self.receipt.before = QueueMark { purge: None, depth: 0, drops: Some(DropCounts::default()), ..mark };
        }

        let before = self.receipt.before.queue;
        let is_reset =
            before.is_some() && mark.is_none_or(|mark| mark.queue != before || self.receipt.spans_restart(&mark));
        let growth = |now: u64, last: u64| now.checked_sub(last).unwrap_or(now);
        let counted = growth(now.forwarded, last.forwarded);

        // A link that has lost its count may have brought all that has left the source.
        let left = growth(now.delivered, last.delivered).max(last.ready.saturating_sub(now.ready));
        let uncounted = if is_reset { left.saturating_sub(counted) } else { 0 };
        self.receipt.confirmed += counted;
        self.receipt.uncounted += uncounted;
        // It does not tell whether they were persistent.
        self.receipt.has_transient = self.receipt.given() > 0;
        counted
    }

    /// Begins the next receipt, without the messages that were just named as `unverified`.
    fn carry_over(&mut self, mark: Option<QueueMark>, unverified: u64) {
        let mark = mark.unwrap_or_default();
        let is_same = mark.queue == self.receipt.before.queue;
        let confirmed = if is_same { self.receipt.confirmed.saturating_sub(unverified).min(mark.depth) } else { 0 };
        let before = QueueMark { depth: mark.depth - confirmed, ..mark };
        self.receipt = Receipt { before, confirmed, ..Receipt::default() };
    }
}

impl Cutover<'_, '_> {
    /// Notes a loss for each queue of the target that may not have kept what its link brought.
    pub(super) fn check_link_receipts(
        &mut self,
        sources: &BTreeMap<Name, Value>,
        backlogs: &Backlogs,
        links: &BTreeMap<Name, u64>,
    ) -> Brought {
        let mut known: BTreeMap<Name, LinkReceipt> =
            self.state.linked.drain(..).map(|link| (link.source.clone(), link)).collect();
        let names: BTreeSet<Name> = sources.keys().chain(known.keys()).cloned().collect();

        let mut brought = Brought::default();
        for name in names {
            let to = self.counterpart(&name);
            let queue = sources.get(&name).unwrap_or(&Value::Null);
            let mut link = known.remove(&name).unwrap_or_else(|| LinkReceipt::after(name.clone(), 0));
            link.is_auto_delete |= queue["auto_delete"] == true;
            let counters = Counters {
                forwarded: links.get(&to).copied().unwrap_or(0),
                delivered: queue["message_stats"]["deliver_get"].as_u64().unwrap_or(link.counters.delivered),
                ready: backlogs.get(&name).and_then(Option::as_ref).map_or(link.counters.ready, |now| now.found),
            };

            // The next look catches up on a queue that does not answer.
            let Ok(mark) = self.target.amqp.with(&to.0, |channel| ask_for_mark(channel, &to.1)) else {
                link.is_unchecked = link.receipt.given() > 0 || counters != link.counters;
                self.state.linked.push(link);
                continue;
            };
            link.is_unchecked = false;

            let counted = link.record(counters, mark);
            let unverified = self.check_link_receipt(&link, mark, &to);
            let counted = counted + unverified.saturating_sub(link.receipt.confirmed);
            brought.moved.insert(name, Moved { counted, uncounted: 0 });
            brought.unverified += unverified;

            link.carry_over(mark, unverified);
            if !queue.is_null() || mark.is_some() || links.contains_key(&to) {
                self.state.linked.push(link);
            }
        }
        self.target.amqp.disconnect();
        brought
    }

    /// Returns how many messages the queue `to` may have lost.
    fn check_link_receipt(&mut self, link: &LinkReceipt, mark: Option<QueueMark>, to: &Name) -> u64 {
        // The target has no marks, or has not had the queue yet.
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
