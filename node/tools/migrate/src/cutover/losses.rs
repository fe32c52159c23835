//! Notices source queues that lose their backlogs while the cutover waits for its clients.
//!
//! From the drain on, its counts show that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::checks::by_name;
use super::link_receipts::Look;
use super::plan::{Count, Loss};
use super::{Cutover, Step};
use crate::api::{Name, text};
use crate::error::Result;
use crate::transfer::{Account, Backlog, Balance, Queue, STATS_TIMEOUT, SourceLoss, check_all, pause, read_mark, show};

impl Cutover<'_, '_> {
    /// Looks at the source if its queues may have links, and the drain has not counted them.
    pub(super) fn watch(&mut self) -> Result<()> {
        let is_watched = (Step::Federation as usize..=Step::Drain as usize).contains(&self.state.done);
        if is_watched && self.state.counts.is_none() { self.look(false) } else { Ok(()) }
    }

    /// Notes each source queue's backlog, and settles the last ones. Unless it must be `exact`, the statistics will do
    /// for a source that refuses to be asked.
    ///
    /// The target is read before the depths, so whatever is then ready in the source arrives afterwards.
    pub(super) fn look(&mut self, exact: bool) -> Result<()> {
        // Until there are links, their receipts only begin anew.
        let had_links = self.state.last_deletion.is_some() && !self.state.federated.is_empty();
        let deletions = self.read_deletions()?;
        let mut sources = by_name(&self.source.api)?;
        if sources.keys().any(|name| deletions.queues.contains(&self.counterpart(name))) {
            // The link's count has gone with the queue, and the source's count of its deliveries lags.
            pause(self.stop, self.options.pace.settle)?;
            sources = by_name(&self.source.api)?;
        }
        let links = self.forwarded()?;
        let targets = by_name(&self.target.api)?;

        // `None` for a queue that is unavailable, or has just gone.
        let mut found = BTreeMap::new();
        let mut is_refused = false;
        for (name, queue) in &sources {
            let queue = Queue::read(queue);
            let read = || Backlog::read(&mut self.source.amqp, &self.source.api, name, &queue);
            let backlog = match (!is_refused).then(read) {
                Some(Ok(backlog)) => backlog,
                Some(Err(error)) if exact => return Err(error),
                Some(Err(_)) | None => {
                    is_refused = true;
                    queue.messages.map(|_| Backlog::estimate(&queue))
                }
            };
            found.insert(name.clone(), backlog);
        }
        self.source.amqp.disconnect();

        let departed = self.settle_backlogs(&mut found, &links)?;
        for (queue, backlog) in found {
            let Some(ready) = backlog.map(|backlog| backlog.found) else { continue };
            let (target_depth, target_published) = self.at_target(&targets, &queue);
            let forwarded = links.get(&self.counterpart(&queue)).copied().unwrap_or(0);
            self.state.backlogs.push(Count { queue, ready, target_depth, target_published, forwarded, backlog });
        }
        self.check_link_receipts(&Look { sources, targets, links, deletions, departed, had_links, is_last: exact });
        Ok(())
    }

    /// Explains what has become of the last look's backlogs, and keeps those that were not `found` again.
    fn settle_backlogs(
        &mut self,
        found: &mut BTreeMap<Name, Option<Backlog>>,
        links: &BTreeMap<Name, u64>,
    ) -> Result<BTreeMap<Name, Balance>> {
        let mut departed = BTreeMap::new();
        let deadline = Instant::now() + STATS_TIMEOUT;
        for count in std::mem::take(&mut self.state.backlogs) {
            // Not by the target's queue, to which clients publish too.
            let arrived = count.brought(links.get(&self.counterpart(&count.queue)));
            match (count.backlog, found.get_mut(&count.queue)) {
                (_, Some(None)) => self.state.backlogs.push(count),
                (_, None) if arrived < count.ready => {
                    departed
                        .insert(count.queue.clone(), Balance { missing: count.ready - arrived, ..Balance::default() });
                    self.lose(format!(
                        "queue {} has disappeared from the source: it had {} messages when last seen, and the target \
                         received {arrived}",
                        show(&count.queue),
                        count.ready
                    ));
                }
                (Some(before), Some(Some(now))) => {
                    let departures = before.settle(*now, arrived, &self.source.api, &count.queue, deadline)?;
                    departed.insert(count.queue.clone(), departures.balance);
                    now.follow(&before, &departures);
                    if let Some(loss) = departures.loss {
                        self.lose(format!("the source's {}", before.describe(&count.queue, loss, arrived)));
                    }
                }
                (_, None) | (None, _) => {}
            }
        }
        departed.values().for_each(|balance| self.state.settled += *balance);
        Ok(departed)
    }

    /// Has the next look begin anew.
    pub(super) fn forget_looks(&mut self) {
        self.state.backlogs.clear();
        self.state.linked.clear();
        self.state.last_deletion = None;
        self.state.settled = Balance::default();
    }

    /// How many messages each link has brought, by the target's queue.
    pub(super) fn forwarded(&self) -> Result<BTreeMap<Name, u64>> {
        let mut forwarded = BTreeMap::new();
        for link in self.links()? {
            let queue = (text(&link, "vhost").to_owned(), text(&link, "queue").to_owned());
            forwarded.insert(queue, link["forwarded"].as_u64().unwrap_or(0));
        }
        Ok(forwarded)
    }

    pub(super) fn lose(&mut self, line: String) {
        self.state.losses.push(Loss { line, accepted: false });
    }

    /// Gives each backlog an account before the drain, since a link may bring all of it before the transfer does.
    /// A queue that may still have messages of its link keeps their receipt.
    pub(super) fn open_accounts(&mut self) {
        // After an undo of the drain, the receipts begin anew.
        self.state.last_deletion = None;
        self.state.backlogs.retain(|count| count.ready > 0);

        let mut accounts = Vec::new();
        for link in std::mem::take(&mut self.state.linked) {
            if link.is_marked() && link.receipt.given() > 0 && !link.is_auto_delete {
                let mut account = Account::new(&link.source, &self.counterpart(&link.source));
                account.receipt = link.receipt;
                accounts.push(account);
            }
        }

        let opened: BTreeSet<Name> = accounts.iter().map(|account| account.source.clone()).collect();
        for count in self.state.backlogs.iter().filter(|count| !opened.contains(&count.queue)) {
            let mut account = Account::new(&count.queue, &self.counterpart(&count.queue));
            // The transfer names a queue that cannot be asked, and asks again before it moves anything.
            let mark = read_mark(&mut self.target.amqp, Some(&self.target.api), &account.target);
            account.receipt.before = mark.ok().flatten().unwrap_or_default();
            accounts.push(account);
        }
        self.state.drained = accounts;
    }

    /// Enters in the accounts what the links have brought since the drain began.
    pub(super) fn record_links(&mut self) -> Result<()> {
        let links = self.forwarded()?;
        let counts: BTreeMap<_, _> = self.state.counts.iter().flatten().map(|count| (&count.queue, count)).collect();
        for account in &mut self.state.drained {
            let brought = counts.get(&account.source).map_or(0, |count| count.brought(links.get(&account.target)));
            account.record_link(brought);
        }
        Ok(())
    }

    /// Checks that the target has kept what the drain gave it. Returns a line for each queue that could not be asked.
    pub(super) fn audit(&mut self) -> Vec<String> {
        self.state.drained.iter_mut().for_each(Account::resume);
        let unchecked = check_all(self.state.drained.iter_mut(), &mut self.target.amqp, Some(&self.target.api));
        self.target.amqp.disconnect();
        self.note_unverified();
        unchecked
    }

    /// Lists what the source has lost during the drain, except the shortfalls at which the next step stops anyway.
    pub(super) fn note_source_losses(&mut self, losses: Vec<SourceLoss>) {
        let outcomes = if losses.is_empty() { Vec::new() } else { self.outcomes().unwrap_or_default() };
        let missing: BTreeMap<&Name, u64> =
            outcomes.iter().map(|outcome| (&outcome.queue, outcome.balance.missing)).collect();
        for SourceLoss { queue, cause, line, .. } in losses {
            if !matches!(cause, warren_client::Loss::Short(count) if Some(&count) <= missing.get(&queue)) {
                self.lose(format!("the source's {line}"));
            }
        }
    }

    /// Lists what the transfers could not verify among the losses, once.
    pub(super) fn note_unverified(&mut self) {
        for (cluster, accounts) in [("target", &mut self.state.drained), ("source", &mut self.state.returned)] {
            for account in accounts.iter_mut().filter(|account| account.unverified > account.reported) {
                let count = account.unverified - account.reported;
                account.reported = account.unverified;
                let line =
                    format!("the {cluster} may have dropped {count} messages that it confirmed: {}", account.finding());
                self.state.losses.push(Loss { line, accepted: false });
            }
        }
    }

    /// Prints the losses that are not accepted yet, and returns whether there are any.
    pub(super) fn print_losses(&mut self) -> bool {
        let mut open = self.state.losses.iter().filter(|loss| !loss.accepted).peekable();
        let any = open.peek().is_some();
        open.for_each(|loss| self.console.print(&format!("  {}", loss.line)));
        any
    }

    /// Whether losses hold up this step. Those that it accepts hold up no later one.
    pub(super) fn has_losses(&mut self, step: Step) -> Result<bool> {
        let is_held = self.print_losses() && !self.options.accept.contains(&step);
        if is_held {
            self.console.note(&format!("These messages may be lost. Go on with --accept {}.", step.name()));
        } else {
            self.state.losses.iter_mut().for_each(|loss| loss.accepted = true);
        }
        self.save().map(|()| is_held)
    }
}
