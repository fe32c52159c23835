//! Checks that the target keeps what the links bring before the drain.
//!
//! The links run while the command does not. So each look settles the time since the last one, and begins a new receipt
//! with those of the messages that the queue may still have. The drain's accounts take the last receipts over.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_client::{Loss, Receipt};
use warren_metastore::records::{DropCounts, QueueMark};

use super::Cutover;
use crate::api::Name;
use crate::transfer::{ask_for_mark, show};

/// What a queue's link has given its counterpart.
#[derive(Serialize, Deserialize)]
pub struct LinkReceipt {
    pub source: Name,
    pub receipt: Receipt,
    /// Such a queue goes with its last consumer, by its owner's rule.
    pub is_auto_delete: bool,
    counters: Counters,
}

/// As of one look.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Counters {
    /// By the link.
    forwarded: u64,
    /// By the source queue, to the link and to its own consumers.
    delivered: u64,
    /// In the source queue.
    ready: u64,
}

impl LinkReceipt {
    /// Clients may have declared the queue since the last look, so the receipt goes back to its declaration.
    fn new(source: Name, is_auto_delete: bool, mark: QueueMark, counters: Counters) -> Self {
        let before = QueueMark { purge: None, depth: 0, drops: Some(DropCounts::default()), ..mark };
        let receipt = Receipt { before, confirmed: counters.forwarded, ..Receipt::default() };
        LinkReceipt { source, receipt, is_auto_delete, counters }
    }

    fn record(&mut self, now: Counters) {
        let last = std::mem::replace(&mut self.counters, now);
        let growth = |now: u64, last: u64| now.checked_sub(last).unwrap_or(now);
        let forwarded = growth(now.forwarded, last.forwarded);
        self.receipt.confirmed += forwarded;

        // A link's count is lost with its queue or its node, so it may have brought all that has left the source.
        let left = growth(now.delivered, last.delivered).max(last.ready.saturating_sub(now.ready));
        self.receipt.uncounted += left.saturating_sub(forwarded);
        // It does not tell whether they were persistent.
        self.receipt.has_transient = self.receipt.given() > 0;
    }

    /// Begins the next receipt.
    fn carry_over(&mut self, mark: QueueMark) {
        let confirmed = self.receipt.confirmed.min(mark.depth);
        let uncounted = self.receipt.uncounted.min(mark.depth - confirmed);
        let before = QueueMark { depth: mark.depth - confirmed, ..mark };
        self.receipt = Receipt { before, confirmed, uncounted, has_transient: confirmed + uncounted > 0 };
    }
}

impl Cutover<'_, '_> {
    /// Notes a loss for each queue of the target that may not have kept what its link brought. `links` has their counts
    /// by the target's queue, and the backlogs must be those of this look.
    pub(super) fn check_link_receipts(&mut self, sources: &BTreeMap<Name, Value>, links: &BTreeMap<Name, u64>) {
        let ready: BTreeMap<Name, u64> =
            self.state.backlogs.iter().map(|count| (count.queue.clone(), count.ready)).collect();
        let mut known: BTreeMap<Name, LinkReceipt> =
            self.state.linked.drain(..).map(|link| (link.source.clone(), link)).collect();
        let names: BTreeSet<Name> = sources.keys().chain(known.keys()).cloned().collect();

        for name in names {
            let to = self.counterpart(&name);
            let queue = sources.get(&name).unwrap_or(&Value::Null);
            let counters = Counters {
                forwarded: links.get(&to).copied().unwrap_or(0),
                delivered: queue["message_stats"]["deliver_get"].as_u64().unwrap_or(0),
                ready: ready.get(&name).copied().unwrap_or(0),
            };

            let mark = self.target.amqp.with(&to.0, |channel| ask_for_mark(channel, &to.1));
            let mut link = match (known.remove(&name), &mark) {
                (Some(link), _) => link,
                (None, Ok(Some(mark))) => LinkReceipt::new(name, queue["auto_delete"] == true, *mark, counters),
                (None, _) => continue,
            };
            link.record(counters);
            match mark {
                Ok(mark) => self.settle_link(link, mark),
                // A later look checks it, or else the drain.
                Err(_) => self.state.linked.push(link),
            }
        }
        self.target.amqp.disconnect();
    }

    /// Without a mark, the queue is gone.
    fn settle_link(&mut self, mut link: LinkReceipt, mark: Option<QueueMark>) {
        if let Err(loss) = link.receipt.check(mark.as_ref(), 0) {
            let count = std::mem::take(&mut link.receipt).unverified(loss);
            if loss != Loss::Deleted || !link.is_auto_delete {
                let queue = show(&self.counterpart(&link.source));
                self.lose(format!("the target may have dropped {count} messages of a link: queue {queue} {loss}"));
            }
        }

        if let Some(mark) = mark {
            self.state.removed = self.state.removed + link.receipt.removed(&mark);
            link.carry_over(mark);
            self.state.linked.push(link);
        }
    }
}
