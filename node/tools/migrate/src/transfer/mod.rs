//! `warren transfer`: drains queues into another cluster.
//!
//! A federated queue's upstreams are disabled first, or it could refill for ever. All that a new run needs is in the
//! source cluster: each round reads it, and gives some queues a *turn*, in which the `mover` moves batches of that
//! queue's messages.

mod account;
mod backlog;
mod dead_letters;
mod delayed;
mod departures;
mod destination;
mod history;
mod journal;
mod lifetimes;
mod limits;
mod mover;
mod nodes;
mod options;
mod queue_marks;
mod report;
mod snapshot;
mod source;
mod take;
mod target;
mod turn;
mod upstreams;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use serde_json::Value;
use warren_client::Loss;

use crate::amqp::Amqp;
use crate::api::{Api, Name, text};
use crate::cli::Console;
use crate::error::{Error, Result, Status};
pub use account::{Moved, TargetAccount, check_all};
pub use backlog::{Finding, SourceBacklog, SourceLoss};
pub use delayed::Delayed;
pub use destination::has_exact_puts;
use history::{History, Trend};
pub use journal::{ACCOUNTS, Journal};
use limits::{Precautions, Unfit};
use mover::{Mover, TurnStats};
pub use nodes::Nodes;
use options::Format;
pub use options::{Options, Pace, TransferCommand};
pub use queue_marks::ask as ask_for_mark;
use report::Round;
pub use report::show;
use snapshot::Snapshot;
pub use snapshot::{Queue, Skip, depth, least, setting};
pub use target::create as create_queue;
pub use upstreams::SAVED;

/// How long deleted links may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The least time for which a round may move, however short the interval is.
const MIN_ROUND: Duration = Duration::from_secs(1);
const STOP_POLL: Duration = Duration::from_millis(200);

pub struct Transfer<'a, 'c> {
    api: &'a Api,
    options: &'a Options,
    stop: &'a Receiver<()>,
    console: &'a mut Console<'c>,
    history: History,
    same_cluster: Option<bool>,
    /// The target's HTTP API. It is used to check policies and bindings if the target may confirm a message and then
    /// drop it, as RabbitMQ may.
    pub target_api: Option<Api>,
    has_exact_puts: Option<bool>,
    /// The kinds and names of the source's objects that were looked for in the target.
    carried: BTreeSet<(&'static str, Name)>,
    /// The target's queues that were checked, and their depths then.
    target_depths: BTreeMap<Name, u64>,
    /// By queue of the target.
    accounts: BTreeMap<Name, TargetAccount>,
    pub journal: Journal<'a>,
    /// Whether the accounts also store the source's backlogs. It is false in a cutover, which tracks and reports them
    /// itself.
    pub remembers_sources: bool,
    /// Whether the source may be left with disabled upstreams.
    under_way: bool,
    warned_of_changes: bool,
}

impl<'a, 'c> Transfer<'a, 'c> {
    pub fn new(api: &'a Api, options: &'a Options, stop: &'a Receiver<()>, console: &'a mut Console<'c>) -> Self {
        Transfer {
            api,
            options,
            stop,
            console,
            history: History::default(),
            same_cluster: None,
            target_api: None,
            has_exact_puts: None,
            carried: BTreeSet::new(),
            target_depths: BTreeMap::new(),
            accounts: BTreeMap::new(),
            journal: Journal::Source,
            remembers_sources: true,
            under_way: false,
            warned_of_changes: false,
        }
    }

    /// Runs the transfer. If `source` is `None`, the source's AMQP listener is found through its HTTP API.
    pub fn run(&mut self, source: Option<Amqp>, target: &mut Amqp) -> Result<Status> {
        let vhosts = self.api.list("vhosts")?;
        if let Some(missing) =
            self.options.vhost.iter().find(|name| !vhosts.iter().any(|vhost| vhost["name"] == **name))
        {
            return Err(Error::usage("--vhost", format!("the source has no virtual host {missing:?}")));
        }
        if matches!(self.journal, Journal::Source) && !self.options.dry_run {
            self.resume(self.stored_accounts()?);
        }

        let mut mover = source.map(|source| self.new_mover(source, target));
        let outcome = self.rounds(&mut mover, target);
        if outcome.as_ref().is_err_and(|error| !matches!(error, Error::GaveUp(_))) {
            if let Some(mover) = mover.as_mut().filter(|_| !matches!(outcome, Err(Error::Request { .. }))) {
                // Ignore a further error, since the run has already failed.
                let _ =
                    Snapshot::read(self.api, self.options).and_then(|now| self.settle_all_backlogs(&now, Some(mover)));
            }
            self.list_losses();
        }
        drop(mover);

        // Print the balance only for a failed or unfinished run. A finished run prints it in its summary.
        if matches!(outcome, Err(_) | Ok(Status::Unfinished)) && self.history.rounds > 0 && !self.options.dry_run {
            self.console.note(&self.history.balance(&self.accounts));
        }
        if self.under_way && !self.options.dry_run {
            self.console
                .note("Federation stays disabled. Repeat the command to continue, or run `warren transfer restore`.");
        }
        outcome
    }

    /// What the source has lost during the run.
    pub fn into_losses(self) -> Vec<SourceLoss> {
        self.history.losses
    }

    fn new_mover(&self, source: Amqp, target: &Amqp) -> Mover {
        Mover::new(self.api.clone(), source, target.clone(), self.options.pace.allow_changed_messages)
    }

    fn rounds(&mut self, mover: &mut Option<Mover>, target: &mut Amqp) -> Result<Status> {
        let pace = &self.options.pace;
        let started = Instant::now();
        let mut stuck = 0;
        loop {
            let mut snapshot = self.read()?;
            if mover.is_none() {
                *mover = self.look_for_source(&snapshot)?.map(|source| self.new_mover(source, target));
            }
            if let Some(mover) = mover.as_mut().filter(|_| snapshot.remaining() == 0) {
                recount(&mut snapshot, mover);
            }
            self.avoid_loops(&mut snapshot, target)?;
            self.history.record(&snapshot);
            if self.history.rounds == 1 {
                self.check_earlier_backlogs(&snapshot, mover.as_mut())?;
            }

            let forwarded = self.history.ledger.arrived();
            self.round(&snapshot, mover.as_mut(), target)?;
            if self.options.dry_run {
                return Ok(self.unaccounted(&snapshot));
            }

            stuck = if self.is_stuck(&snapshot) { stuck + 1 } else { 0 };
            let is_drained = snapshot.queues.keys().all(|name| self.history.is_drained(name, pace.settle));
            let gives_up =
                stuck >= pace.attempts || pace.deadline.is_some_and(|deadline| started.elapsed() >= deadline);
            let had_work = snapshot.queues.values().any(|queue| queue.messages != Some(0));
            if is_drained || gives_up || (self.options.once && had_work) {
                self.settle_all_backlogs(&snapshot, mover.as_mut())?;
                // Check the target before restoring the upstreams, whose links may take messages from it.
                self.audit(target)?;
                if is_drained {
                    return self.finish(&snapshot, target);
                }
                self.unaccounted(&snapshot);
                return if gives_up { Err(Error::GaveUp(snapshot.remaining())) } else { Ok(Status::Unfinished) };
            }

            let is_busy = self.history.ledger.arrived() > forwarded
                && self.history.queues.values().any(|trend| trend.left > 0 && trend.problem.is_none());
            pause(self.stop, if is_busy { Duration::ZERO } else { pace.interval })?;
        }
    }

    fn finish(&mut self, snapshot: &Snapshot, target: &mut Amqp) -> Result<Status> {
        self.clean_up(snapshot)?;
        self.summarise(target);
        let status = self.unaccounted(snapshot);
        self.close_accounts().map(|()| status)
    }

    /// Finds the source's AMQP listener. A failure is an error only if there are messages to move or to account for.
    fn look_for_source(&self, snapshot: &Snapshot) -> Result<Option<Amqp>> {
        let has_backlogs = self.accounts.values().any(|account| !account.sources.is_empty());
        match (snapshot.orphaned().next(), snapshot.queues.keys().next()) {
            (Some(((vhost, _), _)), _) => self.find_source(vhost).map(Some),
            (None, Some((vhost, _))) if has_backlogs => self.find_source(vhost).map(Some),
            (None, first) => Ok(first.and_then(|(vhost, _)| self.find_source(vhost).ok())),
        }
    }

    fn read(&mut self) -> Result<Snapshot> {
        let snapshot = Snapshot::read(self.api, self.options)?;
        self.under_way = snapshot.upstreams.values().any(|upstream| upstream.copy().is_some());
        snapshot.check_conflicts(self.options)?;
        for name in snapshot
            .upstreams
            .keys()
            .filter(|(_, name)| self.history.rounds == 0 && name.ends_with(upstreams::SCRIPT_COPY))
        {
            self.console
                .note(&format!("Warning: upstream {} may be a script's copy: see --adopt-script-copies", show(name)));
        }
        Ok(snapshot)
    }

    /// Whether the queues that are left are all failing.
    fn is_stuck(&self, snapshot: &Snapshot) -> bool {
        let is_blocked = |trend: &Trend| self.options.is_cutover && trend.is_blocked(self.options.pace.settle);
        let failing = |name: &Name| {
            self.history.queues.get(name).is_some_and(|trend| trend.failure().is_some() || is_blocked(trend))
        };
        snapshot.queues.keys().any(failing) && snapshot.orphaned().all(|(name, _)| failing(name))
    }

    fn round(&mut self, snapshot: &Snapshot, mover: Option<&mut Mover>, target: &mut Amqp) -> Result<()> {
        self.prepare(snapshot, target)?;
        target.disconnect();
        if snapshot.remaining() > 0 {
            self.disable(snapshot)?;
        }
        let mut active: Vec<_> = snapshot.orphaned().map(|(name, _)| name.clone()).collect();
        active.sort_by_key(|name| (self.history.queues[name].last_turn, Reverse(snapshot.queues[name].messages)));
        active.truncate(self.options.pace.max_active());
        // Sort by virtual host, so that consecutive turns share a connection.
        active.sort_by(|a, b| a.0.cmp(&b.0));
        let begun: Vec<_> = active.iter().filter(|name| self.history.queues[*name].last_turn == 0).cloned().collect();
        begun.iter().try_for_each(|name| self.change(format!("move queue {}", show(name)), || Ok(())))?;
        let mut emptied = Vec::new();
        if let Some(mover) = mover {
            let moved =
                if self.options.dry_run { Ok(Vec::new()) } else { self.take_turns(snapshot, &active, mover, target) };
            mover.rest();
            emptied = moved?;
        }
        self.report(snapshot, active.len(), &begun, &emptied);
        Ok(())
    }

    /// Gives each of the `active` queues a turn, and returns the queues that were emptied.
    fn take_turns(
        &mut self,
        snapshot: &Snapshot,
        active: &[Name],
        mover: &mut Mover,
        target: &mut Amqp,
    ) -> Result<Vec<Name>> {
        let found = self.update_backlogs(snapshot, mover)?;
        let mut changed = self.remember_sources(&found);

        // Definitions change during a long run, so they are compared anew in each round.
        let check = |name: &Name| {
            let queue = &snapshot.queues[name];
            self.precautions(name, queue, target)
                .and_then(|found| self.open_account(name, queue, target).map(|()| found))
        };
        let checks: Vec<Result<Precautions, Unfit>> = active.iter().map(check).collect();
        target.disconnect();
        let opened = self.accounts.values().filter(|account| account.pending > 0);
        let opened: Vec<Name> = opened.map(|account| account.target.clone()).collect();
        changed.extend(opened.iter().cloned());
        self.save_accounts(&Vec::from_iter(changed))?;

        let options = self.options;
        let stop = self.stop;
        let started = Instant::now();
        let mut emptied = Vec::new();
        let mut signalled = Ok(());
        for (name, check) in active.iter().zip(checks) {
            let mut go_on = || {
                signalled = pause(stop, Duration::ZERO);
                signalled.is_ok() && (options.once || started.elapsed() < options.pace.interval.max(MIN_ROUND))
            };
            let queue = &snapshot.queues[name];
            let deadline = queue.message_ttl_ms.map(|ttl_ms| queue_marks::now_ms().saturating_add(ttl_ms));
            let outcome = match check {
                Ok(precautions) => mover.drain(name, queue, &options.target_of(name), precautions, &mut go_on),
                Err(unfit) => TurnStats { problem: Some(unfit.to_string()), ..TurnStats::default() },
            };
            if outcome.without_puts && !std::mem::replace(&mut self.warned_of_changes, true) {
                self.console.note(
                    "Warning: messages keep their routing keys but not their exchanges: only an administrator of \
                     Warren 0.3 or later can put them as they are",
                );
            }
            emptied.extend((outcome.ledger.arrived() > 0 && outcome.left == Some(0)).then(|| name.clone()));
            if let Some(account) = self.accounts.get_mut(&options.target_of(name)) {
                account.record(&outcome, deadline);
            }
            self.history.record_turn(name, outcome);
            if signalled.is_err() {
                break;
            }
        }

        self.accounts.values_mut().for_each(|account| account.pending = 0);
        let closed = self.settle_backlogs(&emptied, snapshot, Some(mover));
        // Stop watching the emptied queues, whose depths may still include the messages that were just acknowledged.
        // The next round finds any new backlog.
        emptied.iter().for_each(|name| _ = self.history.watches.remove(name));
        self.remember_sources(active);
        self.save_accounts(&opened)?;
        signalled.and(closed).map(|()| emptied)
    }

    fn disable(&mut self, snapshot: &Snapshot) -> Result<()> {
        let api = self.api;
        let options = self.options;
        let upstream_of = |link: &Value| (text(link, "vhost").to_owned(), text(link, "upstream").to_owned());
        let live: BTreeMap<_, _> = snapshot
            .upstreams
            .iter()
            .filter(|(name, upstream)| snapshot.feeding.contains(name) && !upstream.is_disabled())
            .collect();
        if !live.is_empty() && !options.interrupt_exchanges {
            // Look for federated exchanges that would lose messages: deleting their upstream also deletes the queue
            // that buffers messages for the link.
            let loses = |name: &Name| {
                live.get(name)
                    .and_then(|upstream| upstream.live.as_ref())
                    .is_some_and(|value| value["resource-cleanup-mode"] != "never")
            };
            let links = api.list("federation-links")?;
            if let Some(name) = links.iter().filter(|link| link["type"] == "exchange").map(upstream_of).find(loses) {
                return Err(Error::FederatesExchanges(name));
            }
        }
        self.under_way |= !live.is_empty();
        for (name, upstream) in live {
            self.change(format!("disable upstream {}", show(name)), || upstream.disable(api, name, options.prefer))?;
        }
        if snapshot.feeding.is_empty() {
            return Ok(());
        }
        self.await_none("federation-links", |link| {
            link["status"] == "running" && snapshot.feeding.contains(&upstream_of(link))
        })
    }

    /// Restores the upstreams.
    fn clean_up(&mut self, snapshot: &Snapshot) -> Result<()> {
        let api = self.api;
        let options = self.options;
        for (name, upstream) in snapshot.upstreams.iter().filter(|(_, upstream)| upstream.copy().is_some()) {
            self.change(format!("restore upstream {}", show(name)), || upstream.restore(api, name, options.prefer))?;
        }
        self.under_way = false;
        Ok(())
    }

    pub fn restore(&mut self) -> Result<()> {
        let snapshot = self.read()?;
        self.clean_up(&snapshot)?;
        self.console.note(&format!("{} messages are left in the source", snapshot.remaining()));
        Ok(())
    }

    fn status(&mut self) -> Result<()> {
        let snapshot = Snapshot::read(self.api, self.options)?;
        self.history.record(&snapshot);
        self.report(&snapshot, 0, &[], &[]);
        self.unaccounted(&snapshot);
        Ok(())
    }

    fn await_none(&self, resource: &'static str, runs: impl Fn(&Value) -> bool) -> Result<()> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !self.options.dry_run && self.api.list(resource)?.iter().any(&runs) {
            if Instant::now() > deadline {
                return Err(Error::StillRunning(resource));
            }
            pause(self.stop, STOP_POLL)?;
        }
        Ok(())
    }

    /// Announces a change, and makes it unless this is a dry run.
    fn change(&mut self, what: String, make: impl FnOnce() -> Result<()>) -> Result<()> {
        pause(self.stop, Duration::ZERO)?;
        if self.options.pace.progress == Format::Text {
            self.console.print(&format!("  {}{what}", if self.options.dry_run { "would " } else { "" }));
        }
        if self.options.dry_run { Ok(()) } else { make() }
    }

    fn report(&mut self, snapshot: &Snapshot, active: usize, created: &[Name], deleted: &[Name]) {
        let round = Round { snapshot, history: &self.history, active, created, deleted };
        match self.options.pace.progress {
            Format::Text => round.lines().iter().for_each(|line| self.console.print(line)),
            Format::Json => self.console.print(&round.json().to_string()),
            Format::None => {}
        }
    }

    fn summarise(&mut self, target: &mut Amqp) {
        let forwarded = self.history.ledger.arrived();
        let total = self.history.total().max(forwarded);
        let growth = self.growth(target);
        let growth = growth.map_or("an unknown number".to_owned(), |count| {
            let duplicates = (count - forwarded as i64).max(0) + self.history.repeated as i64;
            format!("{count}, of which {duplicates} may be duplicates")
        });
        self.console.note(&format!(
            "Drained {total} messages in this run, none left; forwarded {forwarded}; the target's queues grew by {growth}. {}", self.history.balance(&self.accounts)
        ));
    }

    fn list_losses(&mut self) {
        for loss in &self.history.losses {
            self.console.note(&format!("Warning: the source's {}", loss.line));
        }
    }

    /// Lists what was not moved, and returns the exit status.
    fn unaccounted(&mut self, snapshot: &Snapshot) -> Status {
        for (name, skip) in &snapshot.skipped {
            self.console.note(&format!("Skipped queue {}: {}", show(name), skip.reason()));
        }
        self.list_losses();
        for (name, trend) in &self.history.queues {
            if let Some(problem) = &trend.problem {
                self.console.note(&format!("Queue {} keeps {} messages: {problem}", show(name), trend.left));
            }
        }

        for (name, queue) in &snapshot.queues {
            if let Some(delayed) = queue.delayed {
                self.console
                    .note(&format!("Queue {} keeps {delayed}: they can move only once they are due", show(name)));
            }
        }

        let losses = &self.history.losses;
        let has_vanished = losses.iter().any(|loss| loss.cause == Loss::Deleted);
        if !snapshot.skipped.is_empty() || has_vanished {
            Status::Failed
        } else if !losses.is_empty() || self.accounts.values().any(|account| account.in_doubt() > account.reported) {
            Status::Warnings
        } else {
            Status::Ok
        }
    }
}

/// Counts over AMQP the queues that the statistics show as empty, since the statistics may be seconds old.
fn recount(snapshot: &mut Snapshot, mover: &mut Mover) {
    for (name, queue) in snapshot.queues.iter_mut().filter(|(_, queue)| queue.messages == Some(0)) {
        queue.messages = mover.ready(name).or(queue.messages);
    }
    mover.rest();
}

/// Sleeps for `time`. Fails with `Interrupted` if a signal arrives before or during the sleep.
pub fn pause(stop: &Receiver<()>, time: Duration) -> Result<()> {
    if stop.recv_timeout(time).is_ok() { Err(Error::Interrupted) } else { Ok(()) }
}
