//! Changes the arguments of queues, and tells an operator the effect.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use warren_broker::definitions::{Document, queue_arguments};
use warren_broker::operations::admin::arguments::{ArgumentChange, Override, Plan, Refusal};
use warren_broker::policy::Backlog;
use warren_metastore::projections::QueueTarget;
use warren_proto::table::FieldTable;

use super::impact::{self, Impact};
use crate::{Actor, Code, Error, Process, Result};

pub use warren_broker::operations::admin::arguments::Mode;

/// What a change did to one queue, or would do.
#[derive(Debug, Serialize)]
pub struct Outcome {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// Empty if the queue had all the values already.
    pub changes: Vec<ArgumentChange>,
    /// The effect on the settings in force and on the messages, as estimated before the change.
    pub impact: Impact,
    /// Whether the change is refused unless it is forced.
    pub needs_force: bool,
    /// The same for people, line by line.
    pub summary: Vec<String>,
}

/// Sets the arguments in `patch`, and removes those that are void there.
#[warren_env::boxed]
pub async fn set(
    process: &dyn Process,
    actor: &Actor,
    queue: &QueueTarget,
    patch: &FieldTable,
    mode: Mode,
) -> Result<Outcome> {
    let backlog = impact::backlogs(process, vec![queue.group]).await?.remove(&queue.group);
    let plan = process.broker()?.set_arguments(actor, queue, patch, backlog, mode).await?;
    Ok(Outcome::new(plan, backlog, mode))
}

/// The changes that give existing queues the arguments in a definitions document.
pub struct Updates {
    patches: Vec<(Arc<QueueTarget>, FieldTable)>,
    mode: Mode,
}

impl Updates {
    /// Finds and checks all changes, so that one which is refused stops an import before it begins.
    #[warren_env::boxed]
    pub async fn check(process: &dyn Process, actor: &Actor, document: &Document, mode: Mode) -> Result<Updates> {
        let broker = process.broker()?;
        let patches = queue_arguments::differences(document, broker.metadata())
            .map_err(|error| Error::new(Code::Invalid, format!("a queue's arguments are invalid: {error}")))?;
        let backlogs = impact::backlogs(process, patches.iter().map(|(queue, _)| queue.group).collect()).await?;

        for (queue, patch) in &patches {
            let backlog = backlogs.get(&queue.group).copied();
            let plan = broker.set_arguments(actor, queue, patch, backlog, Mode::DryRun).await?;
            if let Some(risk) = plan.risk(backlog).filter(|_| mode == Mode::Safe) {
                return Err(Refusal::NeedsForce(risk).of(&plan.queue).into());
            }
        }
        Ok(Updates { patches, mode })
    }

    /// Changes one queue after the other. Each is checked again, since its backlog and its policies may have changed.
    #[warren_env::boxed]
    pub async fn apply(&self, process: &dyn Process, actor: &Actor) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for (queue, patch) in &self.patches {
            outcomes.push(set(process, actor, queue, patch, self.mode).await?);
        }
        Ok(outcomes)
    }
}

impl Outcome {
    fn new(plan: Plan, backlog: Option<Backlog>, mode: Mode) -> Self {
        let impact = Impact::new(&plan.old, &plan.new, backlog);
        let risk = plan.risk(backlog);

        let mut summary: Vec<String> = plan.changes.iter().map(describe).collect();
        if plan.changes.is_empty() {
            summary.push("The queue has these arguments already.".to_owned());
        } else if mode == Mode::DryRun {
            summary.extend(impact.warning.clone());
            summary.extend(risk.map(|risk| format!("The change {risk}, so it needs --force.")));
            summary.push("Nothing was changed.".to_owned());
        } else {
            summary.push("Declares with the former arguments still succeed.".to_owned());
        }

        let Plan { queue, changes, .. } = plan;
        let needs_force = risk.is_some();
        Outcome { vhost: queue.vhost.to_string(), name: queue.name.to_string(), changes, impact, needs_force, summary }
    }
}

fn describe(ArgumentChange { argument, from, to, overridden_by }: &ArgumentChange) -> String {
    let show = |value: &Value| if value.is_null() { "none".to_owned() } else { value.to_string() };
    let remark = match overridden_by {
        Some(Override { policy, value }) => format!(" (the policy {policy:?} overrides it with {value})"),
        None if argument == "x-message-ttl" => " (waiting messages keep their deadlines)".to_owned(),
        None => String::new(),
    };
    format!("{argument}: {} -> {}{remark}", show(from), show(to))
}
