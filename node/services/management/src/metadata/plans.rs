//! Shows the plan of a change to an operator.

use std::cmp::Reverse;

use serde::Serialize;
use warren_broker::changes::{Change, DisplacedLink, Impact, Mode, Plan, Tense};

use crate::{Error, Result};

/// What a dry run has found.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The queues and exchanges that policies would change, those that would lose the most messages first.
    pub queues: Vec<QueueChange>,
    /// The sums over those.
    #[serde(flatten)]
    pub totals: Totals,
    /// The objects that an import would leave out, each with its reason.
    pub skipped: Vec<String>,
    /// Whether the change is refused unless it is forced.
    pub needs_force: bool,
    /// Why the change would be refused with the options of the dry run.
    #[serde(serialize_with = "message")]
    pub refusal: Option<Error>,
}

/// A queue that would get other settings or lose its policy, or an exchange that would lose a federation link.
#[derive(Debug, Serialize)]
pub struct QueueChange {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The queue's type, or `exchange`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The policy that applies now and no longer would. It is the draft's own if that stops matching the queue.
    pub loses_policy: Option<String>,
    /// What would change, and what would be dropped.
    #[serde(flatten)]
    pub impact: Impact,
}

/// The sums over all queues of a plan.
#[derive(Debug, Serialize)]
pub struct Totals {
    /// The queues that have a warning.
    pub queues_at_risk: usize,
    /// The messages that would leave their queues at once, as far as their numbers are known.
    pub dropped_total: u64,
    /// The messages that may be dropped later.
    pub endangered_total: u64,
}

impl Report {
    /// Describes `plan`. `command` is the one that would apply it, without `--force`.
    pub(crate) fn new(plan: &Plan, is_forced: bool, command: &str) -> Self {
        let mut queues: Vec<QueueChange> = plan.queues.iter().filter_map(QueueChange::of_queue).collect();
        queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        let mut others = Vec::new();
        for link in &plan.links {
            let found = queues.binary_search_by_key(&(&link.vhost, &link.name), |queue| (&queue.vhost, &queue.name));
            match found.ok().filter(|_| !link.is_of_exchange()) {
                Some(at) => queues[at].add_warning(&link.warning(Tense::Conditional)),
                None => others.push(QueueChange::of_link(link)),
            }
        }
        queues.append(&mut others);
        queues.sort_by(|a, b| rank(a).cmp(&rank(b)));

        let impacts = || queues.iter().map(|queue| &queue.impact);
        let totals = Totals {
            queues_at_risk: impacts().filter(|impact| impact.warning.is_some()).count(),
            dropped_total: impacts().filter_map(|impact| impact.dropped).sum(),
            endangered_total: impacts().map(|impact| impact.endangered).sum(),
        };
        Report {
            queues,
            totals,
            skipped: plan.skipped.clone(),
            needs_force: plan.check(Mode::Safe).is_err(),
            refusal: check(plan, is_forced, command).err(),
        }
    }
}

/// Refuses a plan that is not allowed. `command` is the one that would apply it, without `--force`.
pub fn check(plan: &Plan, is_forced: bool, command: &str) -> Result<()> {
    plan.check(Mode::of(false, is_forced)).map_err(|refusal| Error::refused(&refusal, command))
}

impl QueueChange {
    fn of_queue(change: &Change) -> Option<Self> {
        let lost = change
            .before
            .names()
            .into_iter()
            .zip(change.after.names())
            .find_map(|(old, new)| old.filter(|_| old != new));
        (change.old != change.new || lost.is_some()).then(|| QueueChange {
            vhost: change.queue.vhost.to_string(),
            name: change.queue.name.to_string(),
            kind: change.queue.kind.name(),
            loses_policy: lost.map(str::to_owned),
            impact: Impact::new(change, Tense::Conditional),
        })
    }

    fn of_link(link: &DisplacedLink) -> Self {
        let warning = Some(link.warning(Tense::Conditional));
        QueueChange {
            vhost: link.vhost.clone(),
            name: link.name.clone(),
            kind: link.kind,
            loses_policy: Some(link.policy.clone()),
            impact: Impact { changes: Vec::new(), dropped: Some(0), endangered: 0, warning, notice: None },
        }
    }

    fn add_warning(&mut self, text: &str) {
        let earlier = self.impact.warning.take().map(|earlier| earlier + " ");
        self.impact.warning = Some(earlier.unwrap_or_default() + text);
    }
}

fn rank(QueueChange { name, impact, .. }: &QueueChange) -> impl Ord {
    let lost = impact.dropped.unwrap_or(0) + impact.endangered;
    (impact.warning.is_none(), Reverse(lost), impact.dropped.is_some(), name)
}

fn message<S: serde::Serializer>(error: &Option<Error>, serializer: S) -> Result<S::Ok, S::Error> {
    error.as_ref().map(|error| &error.message).serialize(serializer)
}
