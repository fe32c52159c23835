//! The task that runs one job, and reconnects until it is stopped.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use warren_broker::Broker;
use warren_broker::events::EventKind;
use warren_broker::extension::SHOVEL;
use warren_metastore::records::{Cluster, Parameter};

use crate::Settings;
use crate::error::{Error, Result};
use crate::federation::moving::signals::Signals;
use crate::federation::{self, Upstream};
use crate::fields::Parsed;
use crate::job::{Job, Key, Kind};
use crate::lease::Lease;
use crate::pump::Pump;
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

enum Task {
    Shovel(Box<Shovel>),
    Exchange(Upstream),
    Queue(Upstream),
}

/// A worker's open pumps. Only a cutover's link has one for the way back.
#[derive(Default)]
pub struct Pumps {
    pub forward: Option<Pump>,
    pub back: Option<Pump>,
}

pub struct Worker {
    pub broker: Arc<Broker>,
    pub settings: Arc<Settings>,
    pub key: Key,
    pub report: Arc<Report>,
    pub signals: Arc<Signals>,
    /// A queue link has none: it can confirm messages only where its queue has a majority.
    pub lease: Option<Arc<Lease>>,
}

impl Worker {
    pub fn cluster_name(&self) -> String {
        Cluster::name(&self.broker.metadata().tree()).ok().flatten().unwrap_or_default()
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
        self.enter(State::Running, None);
        tracing::info!(worker = %self.key, "forwarding started");
    }

    /// An error is logged once, however often it repeats.
    pub fn failed(&self, state: State, error: &Error) {
        if self.enter(state, Some(error.to_string())) {
            tracing::warn!(worker = %self.key, error = error.to_string(), "forwarding failed");
        }
    }

    pub async fn run(self, job: Arc<Job>, stop: oneshot::Receiver<Stop>) {
        self.emit(EventKind::ShovelWorkerStatus, EventKind::FederationLinkStatus);
        self.work(job, stop).await;
        self.emit(EventKind::ShovelWorkerRemoved, EventKind::FederationLinkRemoved);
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
            () = self.keep_running(&job, &task, &mut pumps) => stop.await,
        };
        for mut pump in [pumps.forward, pumps.back].into_iter().flatten() {
            pump.drain().await;
            pump.close(self.close_timeout()).await;
        }
        if let (Ok(Stop::Removed), Task::Exchange(upstream @ Upstream { clean_up: true, .. })) = (stop, &task) {
            let cleaned = timeout(CLEAN_UP_TIMEOUT, federation::exchange::clean_up(self, upstream)).await;
            if let Err(error) = cleaned.unwrap_or_else(|elapsed| Err(Error::Io(elapsed.into()))) {
                tracing::warn!(worker = %self.key, error = error.to_string(), "failed to delete the upstream queue");
            }
        }
        tracing::info!(worker = %self.key, "forwarding stopped");
    }

    fn warn_of_adjustments(&self, task: &Task) {
        let adjustments = match task {
            Task::Shovel(shovel) => &shovel.adjustments,
            Task::Exchange(upstream) | Task::Queue(upstream) => &upstream.adjustments,
        };
        if !adjustments.is_empty() {
            let changes = adjustments.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            tracing::warn!(worker = %self.key, changes, "definition does not apply as written");
        }
    }

    async fn lease_expired(&self) {
        let Some(lease) = &self.lease else { return std::future::pending().await };
        lease.expired().await;
        tracing::warn!(worker = %self.key, "lease expired: no reply from the metadata leader");
    }

    fn parse(&self, job: &Job) -> Parsed<Task> {
        Ok(match self.key.kind {
            Kind::Static => Task::Shovel(Box::new(self.settings.statics[&self.key.name].parse()?)),
            Kind::Dynamic => Task::Shovel(Box::new(Shovel::parse(&job.definition)?)),
            Kind::Exchange => Task::Exchange(Upstream::parse(&job.definition, &self.key.vhost)?),
            Kind::Queue => Task::Queue(Upstream::parse(&job.definition, &self.key.vhost)?),
        })
    }

    async fn keep_running(&self, job: &Job, task: &Task, pumps: &mut Pumps) {
        let delay = match task {
            Task::Shovel(shovel) => shovel.reconnect_delay,
            Task::Exchange(upstream) | Task::Queue(upstream) => upstream.reconnect_delay,
        };
        while let Err(error) = self.attempt(task, pumps).await {
            let connecting = self.key.kind.is_shovel() && matches!(error, Error::Connect { .. }) && !delay.is_zero();
            self.failed(if connecting { State::Starting } else { State::Failed }, &error);
            if delay.is_zero() {
                return;
            }
            sleep(delay).await;
        }
        tracing::info!(worker = %self.key, "shovel finished");
        self.enter(State::Failed, Some("finished".into()));
        let delete = || Parameter::clear_unchanged(&self.key.vhost, SHOVEL, &self.key.name, job.revision);
        while self.key.kind == Kind::Dynamic
            && let Err(error) = self.broker.metadata().write(delete()).await
        {
            self.failed(State::Failed, &error.into());
            sleep(DELETE_RETRY).await;
        }
    }

    async fn attempt(&self, task: &Task, pumps: &mut Pumps) -> Result {
        let run = match task {
            Task::Shovel(definition) => shovel::run(self, definition, &mut pumps.forward).boxed(),
            Task::Exchange(upstream) => federation::exchange::run(self, upstream, &mut pumps.forward).boxed(),
            Task::Queue(upstream) if upstream.moves => federation::moving::run(self, upstream, pumps).boxed(),
            Task::Queue(upstream) => federation::queue::run(self, upstream, &mut pumps.forward).boxed(),
        };
        let outcome = AssertUnwindSafe(run).catch_unwind().await.unwrap_or(Err(Error::Panicked));
        if let Some(mut pump) = pumps.back.take() {
            pump.drain().await;
            pump.close(self.close_timeout()).await;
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
}
