//! Changes the arguments of queues, and tells an operator the effect.

use serde::Serialize;
use serde_json::Value;
use warren_broker::changes::{Impact, Tense};
use warren_broker::operations::admin::arguments::{ArgumentChange, Override, Plan};
use warren_metastore::projections::QueueTarget;
use warren_proto::table::FieldTable;

use crate::{Actor, Process, Result};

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
    /// Why a dry run's change would be refused without `--force`, and with it.
    #[serde(skip)]
    refusals: [Option<crate::Error>; 2],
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
    let plan = process.broker()?.set_arguments(actor, queue, patch, mode).await?;
    Ok(Outcome::new(plan, mode))
}

impl Outcome {
    pub(crate) fn new(plan: Plan, mode: Mode) -> Self {
        let impact = Impact::new(&plan.effect, if mode == Mode::DryRun { Tense::Conditional } else { Tense::Past });
        let risk = plan.risk();

        let mut summary: Vec<String> = plan.changes.iter().map(describe).collect();
        summary.extend(impact.notice.iter().chain(&impact.warning).cloned());
        if plan.changes.is_empty() {
            summary.push("The queue has these arguments already.".to_owned());
        } else if mode == Mode::DryRun {
            summary.extend(risk.map(|risk| format!("The change {risk}, so it needs --force.")));
            summary.push("Nothing was changed.".to_owned());
        } else {
            summary.push("Declares with the previous arguments still succeed.".to_owned());
        }

        let refusals = [Mode::Safe, Mode::Force].map(|mode| Some(plan.check(mode).err()?.of(&plan.queue).into()));
        let Plan { queue, changes, .. } = plan;
        let needs_force = risk.is_some();
        Outcome {
            vhost: queue.vhost.to_string(),
            name: queue.name.to_string(),
            changes,
            impact,
            needs_force,
            refusals,
            summary,
        }
    }

    /// The error with which the change of a dry run would be refused.
    pub fn refusal(&self, is_forced: bool) -> Option<crate::Error> {
        self.refusals[usize::from(is_forced)].clone()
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
