//! `warren transfer`: drains queues into another cluster, with shovels that the source runs.
//!
//! A shovel is a consumer, and would make a federated queue refill from its upstreams, so those are disabled first. All
//! that a new run needs is in the source cluster: each round reads it, and takes the next steps.

mod history;
mod options;
mod report;
mod snapshot;
mod target;
mod upstreams;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::amqp::Amqp;
use crate::api::{Api, Name, SHOVEL, name_of, parameter, text};
use crate::cli::Console;
use crate::error::{Error, Result, Status};
use history::History;
use options::Format;
pub use options::{Options, Pace, TransferCommand};
use report::Round;
pub use report::show;
pub use snapshot::{Skip, depth};
use snapshot::{Snapshot, shovel_definition, shovel_name};

/// How long deleted shovels and links may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_POLL: Duration = Duration::from_millis(200);

pub struct Transfer<'a, 'c> {
    api: &'a Api,
    options: &'a Options,
    stop: &'a Receiver<()>,
    console: &'a mut Console<'c>,
    history: History,
    same_cluster: Option<bool>,
    /// The target's queues that were checked, and their depths then.
    target_depths: BTreeMap<Name, u64>,
    /// Whether the source may be left with shovels or disabled upstreams.
    under_way: bool,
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
            target_depths: BTreeMap::new(),
            under_way: false,
        }
    }

    pub fn run(&mut self, target: &mut Amqp) -> Result<Status> {
        let vhosts = self.api.list("vhosts")?;
        if let Some(missing) =
            self.options.vhost.iter().find(|name| !vhosts.iter().any(|vhost| vhost["name"] == **name))
        {
            return Err(Error::usage("--vhost", format!("the source has no virtual host {missing:?}")));
        }
        let outcome = self.rounds(target);
        if self.under_way && !self.options.dry_run {
            self.console
                .note("Federation stays disabled. Repeat the command to go on, or run `warren transfer restore`.");
        }
        outcome
    }

    fn rounds(&mut self, target: &mut Amqp) -> Result<Status> {
        let (pace, started, mut stuck) = (&self.options.pace, Instant::now(), 0);
        loop {
            let mut snapshot = self.read()?;
            self.avoid_loops(&mut snapshot, target)?;
            self.history.record(&snapshot);
            self.round(&snapshot, target)?;
            target.disconnect();
            if self.options.dry_run {
                return Ok(self.skipped(&snapshot));
            }
            if snapshot.queues.keys().all(|name| self.history.is_drained(name, pace.settle)) {
                self.clean_up(&snapshot)?;
                self.summarise(target);
                return Ok(self.skipped(&snapshot));
            }
            stuck = if self.is_stuck(&snapshot) { stuck + 1 } else { 0 };
            if stuck >= pace.attempts || pace.deadline.is_some_and(|deadline| started.elapsed() >= deadline) {
                return Err(Error::GaveUp(snapshot.remaining()));
            }
            if self.options.once && snapshot.queues.values().any(|queue| queue.messages != Some(0)) {
                return Ok(Status::Unfinished);
            }
            pause(self.stop, pace.interval)?;
        }
    }

    fn read(&mut self) -> Result<Snapshot> {
        let snapshot = Snapshot::read(self.api, self.options)?;
        self.under_way =
            !snapshot.shovels.is_empty() || snapshot.upstreams.values().any(|upstream| upstream.copy().is_some());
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

    /// Whether the queues that are left are all failing, or wait for the place of a failing shovel.
    fn is_stuck(&self, snapshot: &Snapshot) -> bool {
        let failing = |name: &Name| self.history.queues.get(name).is_some_and(|trend| trend.failure().is_some());
        let full = snapshot.shovels.len() >= self.options.pace.max_active();
        snapshot.queues.keys().any(failing)
            && snapshot.shovels.keys().all(failing)
            && (full || snapshot.orphaned().all(|(name, _)| failing(name)))
    }

    fn round(&mut self, snapshot: &Snapshot, target: &mut Amqp) -> Result<()> {
        let (api, options) = (self.api, self.options);
        self.prepare(snapshot, target)?;
        if snapshot.remaining() > 0 {
            self.disable(snapshot)?;
        }
        let definition = |name: &Name| {
            let (vhost, queue) = options.target_of(name);
            shovel_definition(name, &target.uri_of(&vhost), &queue)
        };
        let mut deleted = Vec::new();
        for (name, shovel) in &snapshot.shovels {
            let outdated = ["dest-uri", "dest-queue"].iter().any(|key| shovel.definition[key] != definition(name)[key]);
            if outdated || self.history.is_drained(name, options.pace.settle) {
                self.change(format!("delete shovel {}", show(&shovel_name(name))), || {
                    api.delete(&parameter(SHOVEL, &shovel_name(name)))
                })?;
                deleted.push(name.clone());
            }
        }
        let mut created: Vec<_> = snapshot
            .orphaned()
            .map(|(name, _)| name.clone())
            .filter(|name| !snapshot.shovels.contains_key(name))
            .collect();
        created.sort_by_key(|name| Reverse(snapshot.queues[name].messages));
        created.truncate(options.pace.max_active().saturating_sub(snapshot.shovels.len() - deleted.len()));
        for name in &created {
            self.change(format!("create shovel {}", show(&shovel_name(name))), || {
                api.set(&parameter(SHOVEL, &shovel_name(name)), &definition(name))
            })?;
        }
        self.report(snapshot, &created, &deleted);
        Ok(())
    }

    fn disable(&mut self, snapshot: &Snapshot) -> Result<()> {
        let (api, options) = (self.api, self.options);
        let upstream_of = |link: &Value| (text(link, "vhost").to_owned(), text(link, "upstream").to_owned());
        let live: BTreeMap<_, _> = snapshot
            .upstreams
            .iter()
            .filter(|(name, upstream)| snapshot.feeding.contains(name) && !upstream.is_disabled())
            .collect();
        if !live.is_empty() && !options.interrupt_exchanges {
            // Deleting an upstream deletes the queue in which an exchange's messages would wait.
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
        self.under_way = true;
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

    /// Deletes the shovels, and restores the upstreams once no shovel can create demand.
    fn clean_up(&mut self, snapshot: &Snapshot) -> Result<()> {
        let (api, options) = (self.api, self.options);
        if !options.dry_run {
            snapshot.shovels.keys().try_for_each(|name| api.delete(&parameter(SHOVEL, &shovel_name(name))))?;
        }
        let ours: BTreeSet<_> = snapshot.queues.keys().chain(snapshot.shovels.keys()).map(shovel_name).collect();
        self.await_none("shovels", |status| status["state"] != "terminated" && ours.contains(&name_of(status)))?;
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
        self.report(&snapshot, &[], &[]);
        self.skipped(&snapshot);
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

    fn report(&mut self, snapshot: &Snapshot, created: &[Name], deleted: &[Name]) {
        let round = Round { snapshot, history: &self.history, created, deleted };
        match self.options.pace.progress {
            Format::Text => round.lines().iter().for_each(|line| self.console.print(line)),
            Format::Json => self.console.print(&round.json().to_string()),
            Format::None => {}
        }
    }

    fn summarise(&mut self, target: &mut Amqp) {
        let (total, growth) = (self.history.total(), self.growth(target));
        let forwarded = self.history.forwarded.map_or(String::new(), |count| format!("; shovels forwarded {count}"));
        let growth = growth.map_or("an unknown number".to_owned(), |count| {
            format!("{count}, of which {} may be duplicates", (count - total as i64).max(0))
        });
        self.console.note(&format!(
            "Drained {total} messages in this run, none left{forwarded}; the target's queues grew by {growth}"
        ));
    }

    /// Lists the skipped queues, and returns the exit status.
    fn skipped(&mut self, snapshot: &Snapshot) -> Status {
        for (name, skip) in &snapshot.skipped {
            self.console.note(&format!("Skipped queue {}: {}", show(name), skip.reason()));
        }
        if snapshot.skipped.values().any(|skip| *skip == Skip::ForeignShovel) {
            Status::Refused
        } else if snapshot.skipped.is_empty() {
            Status::Ok
        } else {
            Status::Failed
        }
    }
}

/// Sleeps, unless a signal has arrived or does.
pub fn pause(stop: &Receiver<()>, time: Duration) -> Result<()> {
    if stop.recv_timeout(time).is_ok() { Err(Error::Interrupted) } else { Ok(()) }
}
