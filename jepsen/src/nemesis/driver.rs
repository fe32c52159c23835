//! Carries a plan out.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::action::Action;
use super::disk::{self, What};
use super::fault::Fault;
use super::field::{Field, Stop};
use super::plan::Planned;
use super::{clock, heal, member, network, process, service, upgrade};
use crate::context::Context;
use crate::workload::Broken;

/// What became of a fault of the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    /// It had the effect that it was to have.
    Effective,
    /// It had not; this is what was seen.
    Without(String),
    /// It was not carried out, because what it needs was not there at that moment.
    Left(String),
    /// The harness or its host failed.
    Broken(String),
}

/// Carries a plan out.
pub struct Driver {
    field: Arc<Field>,
    plan: Vec<Planned>,
    effects: Vec<(Planned, Effect)>,
}

impl Driver {
    /// A driver that has not begun. The plan is written to `net.jsonl` first.
    pub fn new(plan: Vec<Planned>, context: Arc<Context>) -> io::Result<Self> {
        let field = Arc::new(Field::new(context)?);
        for planned in &plan {
            field.journal.write(&json!({"action": "plan", "id": planned.id, "planned": planned}))?;
        }
        Ok(Driver { field, plan, effects: Vec::new() })
    }

    /// Carries the plan out from now on, until all of it is done or the run's clients are told to stop.
    pub async fn run(&mut self) {
        let began = Instant::now();
        let mut tasks = JoinSet::new();
        for planned in std::mem::take(&mut self.plan) {
            let field = self.field.clone();
            tasks.spawn(async move {
                let stop = field.context.stop.clone();
                tokio::select! {
                    biased;
                    () = stop.cancelled() => None,
                    () = sleep_until(began + planned.at) => Some(carry_out(field, planned, began).await),
                }
            });
        }
        while let Some(ended) = tasks.join_next().await {
            match ended {
                Ok(Some(effect)) => self.effects.push(effect),
                Ok(None) => {}
                Err(error) => self.field.context.note("nemesis-broken", json!({"why": error.to_string()})),
            }
        }
    }

    /// Mends everything: the network, the disks, the clocks; starts what is dead and meant to run, and waits until it
    /// serves clients, for the time that a recovery may take. That a node does not come back is recorded, and for the
    /// recovery gate to judge. An error if the harness or its host failed, now or before.
    pub async fn heal(&mut self) -> Result<(), Broken> {
        heal::heal(&self.field).await?;
        match self.effects.iter().find_map(|(planned, effect)| match effect {
            Effect::Broken(why) => Some(Broken::Nemesis { action: planned.id.clone(), reason: why.clone() }),
            Effect::Effective | Effect::Without(_) | Effect::Left(_) => None,
        }) {
            Some(broken) => Err(broken),
            None => Ok(()),
        }
    }

    /// What became of each fault that had its turn, in the order in which they ended.
    pub fn effects(&self) -> &[(Planned, Effect)] {
        &self.effects
    }
}

async fn carry_out(field: Arc<Field>, planned: Planned, began: Instant) -> (Planned, Effect) {
    let mut action = Action::new(field.clone(), planned.clone(), began + planned.end());
    field.active.fetch_add(1, Ordering::Relaxed);
    let asked = Instant::now();
    let done = act(&mut action).await;
    let took_ms = asked.elapsed().as_millis() as u64;
    field.active.fetch_sub(1, Ordering::Relaxed);
    let effect = match done {
        Ok(()) if action.course.wrong.is_empty() => Effect::Effective,
        Ok(()) => Effect::Without(action.course.wrong.join("; ")),
        Err(Stop::Left(why)) => Effect::Left(why),
        Err(Stop::Broken(why)) => Effect::Broken(why),
    };
    let (what, why) = match &effect {
        Effect::Effective | Effect::Without(_) => return (planned, effect),
        Effect::Left(why) => ("left", why),
        Effect::Broken(why) => ("broken", why),
    };
    let line = json!({
        "id": planned.id, "nemesis": planned.nemesis, "action": what, "planned": planned, "why": why,
        "time": field.context.recorder.now(), "effective": false,
    });
    field
        .context
        .note(&format!("{}-{what}", planned.nemesis), json!({"id": planned.id, "why": why, "took_ms": took_ms}));
    match field.journal.write(&line) {
        Ok(()) => (planned, effect),
        Err(error) => (planned, Effect::Broken(error.to_string())),
    }
}

async fn act(action: &mut Action) -> Result<(), Stop> {
    let fault = action.planned.fault.clone();
    if let Some(lacking) = fault.needs().into_iter().find(|ability| !action.field.can(*ability)) {
        let why = format!("the host lacks {lacking:?}");
        return Err(if action.planned.optional { Stop::Left(why) } else { Stop::Broken(why) });
    }
    match &fault {
        Fault::Partition(partition) => network::partition(action, partition).await,
        Fault::Blips { partition, blips } => network::blips(action, partition, blips).await,
        Fault::Flushed(partition) => network::flushed(action, partition).await,
        Fault::Clients { target } => network::clients(action, target).await,
        Fault::Packets { target, shape } => network::shape(action, target, *shape).await,
        Fault::Bandwidth { target, bits } => network::bandwidth(action, target, *bits).await,
        Fault::Kill { target } => process::kill(action, target).await,
        Fault::Outdated { order } => process::outdated(action, order).await,
        Fault::Pause { target } => process::pause(action, target).await,
        Fault::PowerLoss { target } => process::power_loss(action, target).await,
        Fault::PowerLossThenPause { order } => process::power_loss_then_pause(action, order).await,
        Fault::PowerLossLeaderLast { order, by_ms } => {
            process::power_loss_leader_last(action, order, Duration::from_millis(*by_ms)).await
        }
        Fault::Clock { target, steps } => clock::clock(action, target, steps).await,
        Fault::DiskFull { target } => disk::disk(action, target, What::Full).await,
        Fault::DiskStall { target } => disk::disk(action, target, What::Stall).await,
        Fault::DiskSlow { target, by_ms } => {
            disk::disk(action, target, What::Slow(Duration::from_millis(*by_ms))).await
        }
        Fault::DiskFailure { target } => disk::disk(action, target, What::Failure).await,
        Fault::Member { candidates, order } => member::member(action, candidates, order).await,
        Fault::Wipe { target } => process::wipe(action, target).await,
        Fault::Transfer { order } => service::transfer(action, order).await,
        Fault::Drain { target } => service::drain(action, target).await,
        Fault::Rolling { order } => service::rolling(action, order).await,
        Fault::Upgrade { order } => upgrade::upgrade(action, order).await,
        Fault::Flags { order } => service::flags(action, order).await,
    }
}
