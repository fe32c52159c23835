//! Tracks the source's backlogs from the first link to the last verification, and computes the cutover's final message
//! counts.
//!
//! Federation links keep moving messages between runs of the command. So each *look* reads both clusters, and enters in
//! the ledger what has happened since the last one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_client::Ledger;

use super::checks::by_name;
use super::link_receipts::Brought;
use super::plan::Count;
use super::tallies::LinkCounts;
use super::{Cutover, Step};
use crate::api::{Name, text};
use crate::error::Result;
use crate::transfer::{Finding, Moved, Nodes, Queue, SourceBacklog, show};

/// The source's queues; `None` for one that is unavailable.
pub(super) type Backlogs = BTreeMap<Name, Option<SourceBacklog>>;

impl Cutover<'_, '_> {
    /// Takes a look if the cutover is between its federation and verification steps, when links may be moving messages.
    pub(super) fn watch(&mut self) -> Result<()> {
        let is_watched = (Step::Federation as usize..=Step::Verify as usize).contains(&self.state.done);
        if is_watched { self.look().map(drop) } else { Ok(()) }
    }

    /// Reads both clusters and updates the ledger. Returns the source's queues that have lost messages.
    pub(super) fn look(&mut self) -> Result<BTreeSet<Name>> {
        // The links are read before the depths, so whatever is then ready in the source arrives afterwards.
        let links = self.forwarded()?;
        let sources = by_name(&self.source.api)?;
        let nodes = Nodes::read(&self.source.api)?;
        let backlogs = self.read_backlogs(&sources, &nodes);

        let Brought { mut moved, unverified } = self.check_link_receipts(&sources, &backlogs, &links);
        for account in &mut self.state.drained {
            let Moved { counted, uncounted } = account.take_moved();
            let moved = moved.entry(account.source.clone()).or_default();
            moved.counted += counted;
            moved.uncounted += uncounted;
        }
        let losers = self.settle_backlogs(backlogs, moved, &nodes);
        self.state.ledger.unverify(unverified);
        Ok(losers)
    }

    /// Reads the backlog of each source queue over AMQP. Falls back to the HTTP statistics if that fails, since an
    /// operator may have locked all clients out.
    fn read_backlogs(&mut self, sources: &BTreeMap<Name, Value>, nodes: &Nodes) -> Backlogs {
        let mut backlogs = Backlogs::new();
        let mut is_refused = false;
        for (name, queue) in sources {
            let queue = Queue::read(queue);
            let backlog =
                match (!is_refused).then(|| SourceBacklog::read(&mut self.source.amqp, name, &queue, nodes, 0)) {
                    Some(Ok(Some(backlog))) => Some(backlog),
                    // Treat "not found" as unavailable, because RabbitMQ also gives that reply for a queue whose node
                    // is down.
                    Some(Ok(None)) => None,
                    Some(Err(_)) | None => {
                        is_refused = true;
                        queue.messages.map(|_| SourceBacklog::estimate(&queue, nodes))
                    }
                };
            backlogs.insert(name.clone(), backlog);
        }
        self.source.amqp.disconnect();
        backlogs
    }

    /// Records in the ledger the messages that have `moved` since the last look, and what became of the other messages
    /// that the last look found. Returns the queues with losses.
    fn settle_backlogs(&mut self, now: Backlogs, mut moved: BTreeMap<Name, Moved>, nodes: &Nodes) -> BTreeSet<Name> {
        let mut losers = BTreeSet::new();
        for mut count in std::mem::take(&mut self.state.backlogs) {
            let before = count.backlog.get_or_insert_default();
            before.found = count.ready;
            let later = now.get(&count.queue).map(Option::as_ref);

            // Count possibly moved messages as moved, but no more than are missing from the source queue.
            let moved = moved.entry(count.queue.clone()).or_default();
            let lacking = count.ready.saturating_sub(moved.counted + later.flatten().map_or(0, SourceBacklog::depth));
            moved.counted += moved.uncounted.min(lacking);

            if matches!(later, Some(None)) {
                count.ready = count.ready.saturating_sub(moved.counted);
                self.state.backlogs.push(count);
                continue;
            }
            match before.settle(&count.queue, later.flatten(), moved.counted, nodes, &mut self.state.ledger) {
                Some(Finding::Notice(line)) => self.console.note(&format!("Notice: the source's {line}")),
                Some(Finding::Loss(loss)) => {
                    self.state.ledger.lose(loss.missing);
                    self.lose(format!("the source's {}", loss.line));
                    losers.insert(loss.queue);
                }
                None => {}
            }
        }

        moved.values().for_each(|moved| self.state.ledger.arrive(moved.counted));
        for count in self.state.counts.iter_mut().flatten() {
            count.received += moved.get(&count.queue).map_or(0, |moved| moved.counted);
        }
        self.state.backlogs.extend(now.into_iter().filter_map(|(queue, backlog)| Some(Count::new(queue, backlog?))));
        losers
    }

    /// How many messages each link has carried, by the target's queue.
    fn forwarded(&self) -> Result<BTreeMap<Name, LinkCounts>> {
        let mut forwarded = BTreeMap::new();
        for link in self.links()? {
            let queue = (text(&link, "vhost").to_owned(), text(&link, "queue").to_owned());
            forwarded.insert(queue, serde_json::from_value(link).unwrap_or_default());
        }
        Ok(forwarded)
    }

    /// Discards the results of all earlier looks.
    pub(super) fn forget_looks(&mut self) {
        self.state.backlogs.clear();
        self.state.linked.clear();
        self.state.returned_by_links = 0;
        self.state.ledger = Ledger::default();
    }

    /// A copy of the ledger that also counts the drained messages that are unverified, or that the target's limits have
    /// removed.
    pub(super) fn ledger_with_doubts(&self) -> Ledger {
        let mut ledger = self.state.ledger.clone();
        for account in &self.state.drained {
            ledger.unverify(account.unverified);
            ledger.note_removed_since(account.removed);
        }
        ledger
    }

    /// What had become of all messages by the last look.
    pub(super) fn balance(&self) -> Ledger {
        let mut ledger = self.ledger_with_doubts();
        for count in &self.state.backlogs {
            let delayed = count.backlog.as_ref().map_or(0, |backlog| backlog.delayed);
            ledger.find(count.ready + delayed);
        }
        ledger
    }

    /// Prints a line for each queue that had messages when the drain began.
    pub(super) fn print_counts(&mut self) {
        let unverified: BTreeMap<&Name, u64> =
            self.state.drained.iter().map(|account| (&account.source, account.unverified)).collect();
        for Count { queue, ready, received, .. } in self.state.counts.iter().flatten() {
            let received = received.saturating_sub(unverified.get(queue).copied().unwrap_or(0));
            self.console
                .print(&format!("  queue {}: the source had {ready}, the target received {received}", show(queue)));
        }
    }
}
