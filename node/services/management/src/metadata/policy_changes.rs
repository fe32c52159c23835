//! What setting or removing a policy would do to the queues of its virtual host.

use std::cmp::Reverse;
use std::time::Duration;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::changes::{Change, Impact, Purpose, Tense};
use warren_broker::operations::admin::AdminError;
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::Kind;
use warren_env::time::Instant;
use warren_metastore::projections::{Applied, Policies, VhostView};

use crate::{Code, Error, Result};

/// Time for matching all names and comparing the settings.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A queue that would get other settings, or lose its policy.
#[derive(Debug, Serialize)]
pub struct QueueChange {
    /// The queue's name.
    pub name: String,
    /// The queue's type.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The policy that applies now and no longer would. It is the draft's own if that stops matching the queue.
    pub loses_policy: Option<String>,
    /// What would change, and what would be dropped.
    #[serde(flatten)]
    pub impact: Impact,
}

/// The sums over all queues of a preview.
#[derive(Debug, Serialize)]
pub struct Totals {
    /// The queues that have a warning.
    pub queues_at_risk: usize,
    /// The messages that would leave their queues at once, as far as their numbers are known.
    pub dropped_total: u64,
    /// The messages that may be dropped later.
    pub endangered_total: u64,
}

impl Totals {
    /// Sums the impacts on all queues of a preview.
    pub fn of(queues: &[QueueChange]) -> Self {
        let impacts = || queues.iter().map(|queue| &queue.impact);
        Totals {
            queues_at_risk: impacts().filter(|impact| impact.warning.is_some()).count(),
            dropped_total: impacts().filter_map(|impact| impact.dropped).sum(),
            endangered_total: impacts().map(|impact| impact.endangered).sum(),
        }
    }
}

/// Lists the queues that `spec` would change, those that would lose the most messages first. It changes nothing, and
/// refuses what setting the policy would refuse.
#[warren_env::boxed]
pub async fn of_setting(broker: &Broker, kind: Kind, spec: PolicySpec) -> Result<Vec<QueueChange>> {
    let (draft, _) = broker.parameters().draft_policy(kind, spec)?;
    let vhost = draft.vhost.clone();
    list(broker, kind, &vhost, |policies| match kind {
        Kind::Policy => policies.with_draft(draft),
        Kind::Operator => policies.with_operator_draft(draft),
    })
    .await
}

/// Previews the removal of a policy. Each of its queues would get the next policy that matches it.
#[warren_env::boxed]
pub async fn of_clearing(broker: &Broker, kind: Kind, vhost: &str, name: &str) -> Result<Vec<QueueChange>> {
    broker.parameters().check_policy_exists(kind, vhost, name)?;
    list(broker, kind, vhost, |policies| match kind {
        Kind::Policy => policies.without(name),
        Kind::Operator => policies.without_operator(name),
    })
    .await
}

async fn list(
    broker: &Broker,
    kind: Kind,
    vhost: &str,
    edit: impl FnOnce(&Policies) -> Policies,
) -> Result<Vec<QueueChange>> {
    let view = broker.metadata().projections().load();
    let vhost = view.vhost(vhost).ok_or_else(|| AdminError::NoSuchVhost(vhost.to_owned()))?;
    let mut changes = warren_env::blocking::in_place(|| affected(vhost, kind, &edit(vhost.policies())))?;
    broker.assess(changes.iter_mut().collect(), &view, Purpose::Report).await;

    let describe = |change: &Change| QueueChange {
        name: change.queue.name.to_string(),
        kind: change.queue.kind.name(),
        loses_policy: lost_policy(change, kind).map(str::to_owned),
        impact: Impact::new(change, Tense::Conditional),
    };
    let mut queues: Vec<QueueChange> = warren_env::blocking::in_place(|| changes.iter().map(describe).collect());
    queues.sort_by(|a, b| rank(a).cmp(&rank(b)));
    Ok(queues)
}

/// Checks every queue, and not only those that a draft matches, since the policy that it replaces may match others.
fn affected(vhost: &VhostView, kind: Kind, policies: &Policies) -> Result<Vec<Change>> {
    let mut affected = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    for queue in vhost.queues() {
        if Instant::now() > deadline {
            return Err(Error::new(Code::Invalid, "pattern takes too long to match"));
        }
        let change = Change::of_policies(queue, vhost.policies(), policies);
        affected.extend(change.filter(|change| change.old != change.new || lost_policy(change, kind).is_some()));
    }
    Ok(affected)
}

fn lost_policy(change: &Change, kind: Kind) -> Option<&str> {
    winner(&change.before, kind).filter(|name| Some(*name) != winner(&change.after, kind))
}

/// The name of the policy of this kind that applies.
fn winner(applied: &Applied, kind: Kind) -> Option<&str> {
    let policy = if kind == Kind::Policy { &applied.policy } else { &applied.operator_policy };
    policy.as_ref().map(|policy| &*policy.name)
}

fn rank(QueueChange { name, impact, .. }: &QueueChange) -> impl Ord {
    let lost = impact.dropped.unwrap_or(0) + impact.endangered;
    (impact.warning.is_none(), Reverse(lost), impact.dropped.is_some(), name)
}
