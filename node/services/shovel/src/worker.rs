//! The task that runs one job, and reconnects until it is stopped.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use warren_broker::Broker;
use warren_broker::events::EventKind;
use warren_broker::extension::SHOVEL;
use warren_metastore::records::{Cluster, LinkName, Parameter};
use warren_proto::ids::Reference;

use crate::Settings;
use crate::error::{Error, Result};
use crate::federation::moving::signals::Signals;
use crate::federation::{self, Upstream};
use crate::fields::Parsed;
use crate::former::{self, Owner};
use crate::job::{Job, JobId, Key, Kind};
use crate::lease::Lease;
use crate::pump::Pump;
use crate::shovel::stream::Tracker;
use crate::shovel::{self, Shovel};
use crate::status::{Report, State};

const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a finished shovel tries again to delete its parameter.
const DELETE_RETRY: Duration = Duration::from_secs(1);

/// Why a worker is stopped.
#[derive(Clone, Copy, PartialEq)]
pub enum Stop {
    /// The job goes on, here or on another node.
    Restart,
    Removed,
}

/// How a worker's connections have ended, if not with an error.
pub enum Ended {
    /// The shovel has reached its `src-delete-after`, or the end of its lifetime.
    Finished,
    /// The worker connects again at once: its queue is another one, or has become free after a long wait.
    QueueChanged,
}

enum Task {
    Shovel(Box<Shovel>, Arc<Tracker>),
    Exchange(Upstream),
    Queue(Upstream),
}

/// A worker's open pumps. The second pump moves a cutover's messages back, or drains a former queue.
#[derive(Default)]
pub struct Pumps {
    pub forward: Option<Pump>,
    pub second: Option<Pump>,
}

pub struct Worker {
    pub broker: Arc<Broker>,
    pub settings: Arc<Settings>,
    pub key: Key,
    /// The id under which the queues of its shovel or link are recorded.
    pub owner: JobId,
    /// Whether it only retires the queues of a shovel or link that no longer exists.
    pub is_removed: bool,
    pub report: Arc<Report>,
    pub signals: Arc<Signals>,
    /// A queue link has none: it can confirm messages only where its queue has a majority.
    pub lease: Option<Arc<Lease>>,
}

impl Worker {
    pub fn cluster_name(&self) -> String {
        Cluster::name(&self.broker.metadata().tree()).ok().flatten().unwrap_or_default()
    }

    /// The cluster name in the names of the worker's upstream queues.
    pub fn link_name(&self) -> String {
        LinkName::of(&self.broker.metadata().tree(), &self.key.vhost)
    }

    /// How long the ends of a pump may take to close.
    pub fn close_timeout(&self) -> Duration {
        self.settings.shutdown(self.key.kind).close_timeout
    }

    fn emit(&self, of_shovel: EventKind, of_link: EventKind) {
        let kind = if self.key.kind.is_shovel() { of_shovel } else { of_link };
        let status = self.report.get();
        self.broker.metadata().events().emit(kind, || status.event_fields());
    }

    /// Returns whether this is a change.
    fn enter(&self, state: State, reason: Option<String>) -> bool {
        let changed = self.report.set(state, reason);
        if changed {
            self.emit(EventKind::ShovelWorkerStatus, EventKind::FederationLinkStatus);
        }
        changed
    }

    /// Reports that both ends are set up.
    pub fn started(&self, details: impl IntoIterator<Item = (String, String)>) {
        self.report.describe(details);
        self.report_running();
        self.log_start();
    }

    /// Shows the worker as `running` in listings and events.
    pub fn report_running(&self) {
        self.enter(State::Running, None);
    }

    /// Call this before forwarding the first message, so that the log explains the duplicates that follow a reconnect.
    pub fn log_start(&self) {
        tracing::info!(worker = %self.key, "forwarding started");
    }

    /// An error is logged once, however often it repeats.
    pub fn failed(&self, state: State, error: &dyn Display) {
        if self.enter(state, Some(error.to_string())) {
            tracing::warn!(worker = %self.key, error = error.to_string(), "forwarding failed");
        }
    }

    /// Reports a pump's counts. While the pump cannot forward some message, the worker is reported as failed.
    pub fn follow(&self, pump: &Pump) {
        self.report.progress(pump.progress());
        match pump.problem() {
            Some(problem) => self.failed(State::Failed, &problem),
            None if self.report.state() == State::Failed => self.started([]),
            None => {}
        }
    }

    pub async fn run(self, job: Arc<Job>, stop: oneshot::Receiver<Stop>) {
        if self.is_removed {
            return self.retire(stop).await;
        }
        self.emit(EventKind::ShovelWorkerStatus, EventKind::FederationLinkStatus);
        self.work(job, stop).await;
        self.emit(EventKind::ShovelWorkerRemoved, EventKind::FederationLinkRemoved);
    }

    async fn retire(&self, mut stop: oneshot::Receiver<Stop>) {
        let mut slot = None;
        let retire = async {
            // The job ends with its last record, unless this node's metadata is about to show another one.
            loop {
                former::retire_all(self, Owner::Removed, &mut slot).await;
                sleep(DELETE_RETRY).await;
            }
        };
        tokio::select! {
            biased;
            () = self.lease_expired() => {}
            _ = &mut stop => {}
            () = retire => {}
        }
        if let Some(mut pump) = slot {
            pump.drain().await;
            pump.close(self.close_timeout()).await;
        }
    }

    async fn work(&self, job: Arc<Job>, mut stop: oneshot::Receiver<Stop>) {
        let task = match self.parse(&job) {
            Ok(task) => task,
            Err(invalid) => {
                self.failed(State::Failed, &Error::Definition(invalid));
                let _ = stop.await;
                return;
            }
        };
        if let Task::Exchange(upstream) | Task::Queue(upstream) = &task {
            self.report.describe(upstream.uris.first().map(|uri| ("uri".into(), uri.to_string())));
        }
        self.warn_of_adjustments(&task);

        // Keep the pumps outside the future that a stop cancels, so that they can still be drained afterwards.
        let mut pumps = Pumps::default();
        let stop = tokio::select! {
            biased;
            () = self.lease_expired() => Ok(Stop::Restart),
            stop = &mut stop => stop,
            never = self.keep_position(&task) => match never {},
            () = self.keep_running(&job, &task, &mut pumps) => stop.await,
        };
        for mut pump in [pumps.forward, pumps.second].into_iter().flatten() {
            pump.drain().await;
            pump.close(self.close_timeout()).await;
        }
        match (&task, stop) {
            // Save the position only with a valid lease. Otherwise a successor may already have advanced further.
            (Task::Shovel(_, tracker), Ok(Stop::Restart)) if self.lease.as_deref().is_some_and(Lease::is_valid) => {
                tracker.flush(self).await;
            }
            (Task::Exchange(upstream), Ok(Stop::Removed)) => {
                let cleaned = timeout(CLEAN_UP_TIMEOUT, federation::removal::clean_up(self, upstream)).await;
                if let Err(error) = cleaned.unwrap_or_else(|elapsed| Err(Error::Io(elapsed.into()))) {
                    tracing::warn!(worker = %self.key, error = error.to_string(), "failed to delete the upstream queue");
                }
            }
            _ => {}
        }
        tracing::info!(worker = %self.key, "forwarding stopped");
    }

    fn warn_of_adjustments(&self, task: &Task) {
        let adjustments = match task {
            Task::Shovel(shovel, _) => &shovel.adjustments,
            Task::Exchange(upstream) | Task::Queue(upstream) => &upstream.adjustments,
        };
        if !adjustments.is_empty() {
            let changes = adjustments.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            tracing::warn!(worker = %self.key, changes, "definition does not apply as written");
        }
    }

    async fn keep_position(&self, task: &Task) -> ! {
        match task {
            Task::Shovel(_, tracker) => tracker.keep_saved(self).await,
            Task::Exchange(_) | Task::Queue(_) => std::future::pending().await,
        }
    }

    async fn lease_expired(&self) {
        let Some(lease) = &self.lease else { return std::future::pending().await };
        lease.expired().await;
        tracing::warn!(worker = %self.key, "lease expired: no reply from the metadata leader");
    }

    fn parse(&self, job: &Job) -> Parsed<Task> {
        let of_shovel = |shovel: Shovel| {
            let tracker = Tracker::load(self, &shovel, job.created);
            Task::Shovel(Box::new(shovel), Arc::new(tracker))
        };
        Ok(match self.key.kind {
            Kind::Static => of_shovel(self.settings.statics[&self.key.name].parse()?),
            Kind::Dynamic => of_shovel(Shovel::parse(&job.definition)?),
            Kind::Exchange => Task::Exchange(Upstream::parse(&job.definition, &self.key.vhost)?),
            Kind::Queue => Task::Queue(Upstream::parse(&job.definition, &self.key.vhost)?),
        })
    }

    async fn keep_running(&self, job: &Job, task: &Task, pumps: &mut Pumps) {
        let delay = match task {
            Task::Shovel(shovel, _) => shovel.reconnect_delay,
            Task::Exchange(upstream) | Task::Queue(upstream) => upstream.reconnect_delay,
        };
        loop {
            let error = match self.attempt(task, pumps).await {
                Err(error) => error,
                Ok(Ended::Finished) => return self.finish(job).await,
                Ok(Ended::QueueChanged) => continue,
            };
            let connecting = self.key.kind.is_shovel() && matches!(error, Error::Connect { .. }) && !delay.is_zero();
            self.failed(if connecting { State::Starting } else { State::Failed }, &error);
            if delay.is_zero() {
                return;
            }
            sleep(delay).await;
        }
    }

    /// Deletes the parameter of a shovel that has reached its `src-delete-after`.
    async fn finish(&self, job: &Job) {
        tracing::info!(worker = %self.key, "shovel finished");
        self.enter(State::Failed, Some("finished".into()));

        // The parameter may be written again with the same value, also between the read and the deletion.
        while let Some(revision) = self.parameter_revision(job) {
            let delete = Parameter::clear_unchanged(&self.key.vhost, SHOVEL, &self.key.name, revision);
            if let Err(error) = self.broker.metadata().write(delete).await {
                self.failed(State::Failed, &error);
            }
            sleep(DELETE_RETRY).await;
        }
    }

    /// When the shovel's parameter was last written. `None` unless it still defines this job.
    fn parameter_revision(&self, job: &Job) -> Option<Reference> {
        let stored = Parameter::get(&self.broker.metadata().tree(), &self.key.vhost, SHOVEL, &self.key.name).ok()??;
        let definition = self.broker.parameters().uri_cipher().decrypt(stored.record.value);
        (stored.create_revision == job.created && definition == *job.definition).then_some(stored.mod_revision)
    }

    async fn attempt(&self, task: &Task, pumps: &mut Pumps) -> Result<Ended> {
        let again = |outcome: Result| outcome.map(|()| Ended::QueueChanged);
        let run = match task {
            Task::Shovel(definition, tracker) => shovel::run(self, definition, tracker, pumps).boxed(),
            Task::Exchange(upstream) => federation::exchange::run(self, upstream, pumps).map(again).boxed(),
            Task::Queue(upstream) if upstream.moves => {
                federation::moving::run(self, upstream, pumps).map(again).boxed()
            }
            Task::Queue(upstream) => federation::queue::run(self, upstream, &mut pumps.forward).map(again).boxed(),
        };
        let outcome = AssertUnwindSafe(run).catch_unwind().await.unwrap_or(Err(Error::Panicked));
        if let Some(mut pump) = pumps.second.take() {
            pump.drain().await;
            pump.close(self.close_timeout()).await;
        }
        if let (Task::Exchange(upstream) | Task::Queue(upstream), Some(pump)) = (task, &mut pumps.forward)
            && outcome.as_ref().is_err_and(|error| !matches!(error, Error::Panicked))
            && !upstream.moves
            && !upstream.reconnect_delay.is_zero()
        {
            self.forward_messages_at_risk(pump).await;
        }
        if let Some(mut pump) = pumps.forward.take() {
            if outcome.is_ok() {
                pump.drain().await;
            }
            self.report.closed(pump.progress());
            pump.close(self.close_timeout()).await;
        }
        outcome
    }

    /// Forwards what a link holds after its upstream has failed, if a few more subscriptions could make the upstream
    /// drop one of those messages at its delivery limit. The originals later arrive as duplicates.
    #[warren_env::boxed]
    async fn forward_messages_at_risk(&self, pump: &mut Pump) {
        if !pump.holds_message_at_risk() || pump.destination_failed() {
            return;
        }
        pump.detach_source().await;
        while pump.holds_messages() {
            self.follow(pump);
            if let Err(error) = pump.turn().await {
                return self.failed(State::Failed, &error);
            }
        }
    }
}
