//! Checks that the target keeps what the links bring before the drain.
//!
//! The links run while the command does not. So each look settles the time since the last one, and begins a new receipt
//! with those of the messages that the queue may still have. The drain's accounts take the last receipts over.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_client::{Loss, Receipt};
use warren_metastore::records::{DropCounts, QueueMark};

use super::Cutover;
use super::deletions::Deletions;
use crate::api::Name;
use crate::transfer::{Balance, ask_for_mark, show};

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
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Counters {
    /// By the link.
    forwarded: u64,
    /// By the source queue, to the link and to its own consumers.
    delivered: u64,
    /// In the source queue.
    ready: u64,
}

/// What one look has read of both clusters.
pub(super) struct Look {
    pub sources: BTreeMap<Name, Value>,
    pub targets: BTreeMap<Name, Value>,
    /// Their counts, by the target's queue.
    pub links: BTreeMap<Name, u64>,
    pub deletions: Deletions,
    /// What it has entered in the balance for each source queue's last backlog.
    pub departed: BTreeMap<Name, Balance>,
    /// Whether links have run since an earlier look.
    pub had_links: bool,
    /// It is that of the drain.
    pub is_last: bool,
}

impl LinkReceipt {
    /// Whether the receipt begins with a mark. It cannot while the target lacks the queue, or does not answer.
    pub fn is_marked(&self) -> bool {
        self.receipt.before.queue.is_some()
    }

    /// Returns what the link has counted since the last look.
    fn record(&mut self, now: Counters) -> u64 {
        let last = std::mem::replace(&mut self.counters, now);
        let growth = |now: u64, last: u64| now.checked_sub(last).unwrap_or(now);
        let forwarded = growth(now.forwarded, last.forwarded);
        self.receipt.confirmed += forwarded;

        // A link's count is lost with its queue or its node, so it may have brought all that has left the source.
        let left = growth(now.delivered, last.delivered).max(last.ready.saturating_sub(now.ready));
        self.receipt.uncounted += left.saturating_sub(forwarded);
        // It does not tell whether they were persistent.
        self.receipt.has_transient = self.receipt.given() > 0;
        forwarded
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
    /// Notes a loss for each queue of the target that may not have kept what its link brought. The backlogs must be
    /// those of this look.
    pub(super) fn check_link_receipts(&mut self, look: &Look) {
        let Look { ref sources, ref targets, ref links, had_links, is_last, .. } = *look;
        let ready: BTreeMap<Name, u64> =
            self.state.backlogs.iter().map(|count| (count.queue.clone(), count.ready)).collect();
        let mut known: BTreeMap<Name, LinkReceipt> =
            self.state.linked.drain(..).filter(|_| had_links).map(|link| (link.source.clone(), link)).collect();
        let names: BTreeSet<Name> = sources.keys().chain(known.keys()).cloned().collect();

        for name in names {
            let to = self.counterpart(&name);
            let queue = sources.get(&name).unwrap_or(&Value::Null);
            let counters = Counters {
                forwarded: links.get(&to).copied().unwrap_or(0),
                delivered: queue["message_stats"]["deliver_get"].as_u64().unwrap_or(0),
                ready: ready.get(&name).copied().unwrap_or(0),
            };
            let mut link = known.remove(&name).unwrap_or_else(|| LinkReceipt {
                source: name,
                // Links run before the first look if Warren 0.3 has started them, or the drain was undone.
                receipt: Receipt { confirmed: if had_links { 0 } else { counters.forwarded }, ..Receipt::default() },
                is_auto_delete: queue["auto_delete"] == true,
                // A queue that is new since the last look may have had a link all its life.
                counters: if had_links { Counters::default() } else { counters },
            });
            self.state.settled.moved += link.record(counters);

            if link.is_marked() || self.settle_unmarked(&mut link, look) {
                match self.target.amqp.with(&to.0, |channel| ask_for_mark(channel, &to.1)) {
                    Ok(mark) => self.settle_link(&mut link, mark, look),
                    // The drain takes over only receipts with marks.
                    Err(_) if is_last && !link.is_marked() && link.receipt.given() > 0 => {
                        self.lose_linked(&to, link.receipt.given(), "does not answer");
                    }
                    Err(_) => {}
                }
            }
            if !queue.is_null() || targets.contains_key(&to) {
                self.state.linked.push(link);
            }
        }
        self.target.amqp.disconnect();
    }

    /// Looks for an earlier queue of the same name, which may have got all that the present link has not counted.
    /// Returns false if only a later look can tell.
    fn settle_unmarked(&mut self, link: &mut LinkReceipt, look: &Look) -> bool {
        let Look { ref deletions, is_last, .. } = *look;
        let to = self.counterpart(&link.source);
        let present = link.counters.forwarded.min(link.receipt.confirmed);
        let others = link.receipt.given() - present;
        let is_deleted = deletions.queues.contains(&to);
        if others > 0 && (is_deleted || (deletions.is_incomplete && !link.is_auto_delete)) {
            if !is_deleted && !is_last {
                return false;
            }
            self.count_as_moved(link.receipt.uncounted, look.departed.get(&link.source));
            self.lose_linked(
                &to,
                others,
                if is_deleted { "was deleted" } else { "cannot be checked while a node is down" },
            );
            link.receipt.confirmed = present;
        }
        link.receipt.uncounted = 0;
        true
    }

    /// Without a mark, the queue is gone or the target has no marks.
    fn settle_link(&mut self, link: &mut LinkReceipt, mark: Option<QueueMark>, look: &Look) {
        if !link.is_marked() {
            // The receipt goes back to the queue's declaration.
            let Some(mark) = mark else { return };
            link.receipt.before = QueueMark { purge: None, depth: 0, drops: Some(DropCounts::default()), ..mark };
        }

        if let Err(loss) = link.receipt.check(mark.as_ref(), 0) {
            let receipt = std::mem::take(&mut link.receipt);
            // Such a queue's messages would have gone in the source too, unless it lives on there.
            if loss != Loss::Deleted || !link.is_auto_delete || look.sources.contains_key(&link.source) {
                let count = receipt.unverified(loss);
                self.count_as_moved(count.saturating_sub(receipt.confirmed), look.departed.get(&link.source));
                self.lose_linked(&self.counterpart(&link.source), count, loss);
            }
        }

        match mark {
            Some(mark) => {
                self.state.settled += Balance { removed_in_target: link.receipt.removed(&mark), ..Balance::default() };
                link.carry_over(mark);
            }
            None => link.receipt = Receipt::default(),
        }
    }

    /// Enters messages whose link has lost its count. Those of a backlog were taken to have `departed` otherwise.
    fn count_as_moved(&mut self, count: u64, departed: Option<&Balance>) {
        let Balance { consumed, missing, .. } = departed.copied().unwrap_or_default();
        let settled = &mut self.state.settled;
        settled.moved += count;
        settled.consumed -= consumed.min(count);
        settled.missing -= missing.min(count.saturating_sub(consumed));
    }

    fn lose_linked(&mut self, queue: &Name, count: u64, finding: impl Display) {
        self.state.settled.unverified += count;
        self.lose(format!("the target may have dropped {count} messages of a link: queue {} {finding}", show(queue)));
    }
}
