//! What setting a policy would do to the queues of its virtual host.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::operations::admin::AdminError;
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::{EffectiveSettings, Kind};
use warren_env::time::Instant;
use warren_metastore::projections::{Applied, QueueTarget};
use warren_metastore::records::Policy;

use crate::queues::impact::{self, Impact};
use crate::{Code, Error, Process, Result};

/// Time for matching all names.
const TIMEOUT: Duration = Duration::from_secs(5);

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

/// A queue with its policies before and after the change.
struct Affected {
    queue: Arc<QueueTarget>,
    before: Applied,
    after: Applied,
}

/// Lists the queues that `spec` would change, those that would lose the most messages first. It changes nothing, and
/// refuses what setting the policy would refuse.
#[warren_env::boxed]
pub async fn list(process: &dyn Process, kind: Kind, spec: PolicySpec) -> Result<Vec<QueueChange>> {
    let broker = process.broker()?;
    let (draft, _) = broker.parameters().draft_policy(kind, spec)?;
    let affected = warren_env::blocking::in_place(|| affected(broker, kind, draft))?;
    let backlogs = impact::backlogs(process, affected.iter().map(|one| one.queue.group).collect()).await?;

    let describe = |Affected { queue, before, after }| {
        let [old, new] = [&before, &after].map(|applied| EffectiveSettings::new(&queue.record(), applied));
        let loses_policy = winner(&before, kind).filter(|name| Some(*name) != winner(&after, kind));
        (old != new || loses_policy.is_some()).then(|| QueueChange {
            name: queue.name.to_string(),
            kind: queue.kind.name(),
            loses_policy: loses_policy.map(str::to_owned),
            impact: Impact::new(&old, &new, backlogs.get(&queue.group).copied()),
        })
    };
    let mut changes: Vec<QueueChange> =
        warren_env::blocking::in_place(|| affected.into_iter().filter_map(describe).collect());
    changes.sort_by(|a, b| rank(a).cmp(&rank(b)));
    Ok(changes)
}

/// Checks every queue, and not only those that `draft` matches, since the policy that it replaces may match others.
fn affected(broker: &Broker, kind: Kind, draft: Policy) -> Result<Vec<Affected>> {
    let view = broker.metadata().projections().load();
    let vhost = view.vhost(&draft.vhost).ok_or_else(|| AdminError::NoSuchVhost(draft.vhost.to_string()))?;
    let name = Arc::clone(&draft.name);
    let drafted = match kind {
        Kind::Policy => vhost.policies().with_draft(draft),
        Kind::Operator => vhost.policies().with_operator_draft(draft),
    };

    let mut affected = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    for queue in vhost.queues() {
        if Instant::now() > deadline {
            return Err(Error::new(Code::Invalid, "pattern takes too long to match"));
        }
        let before = vhost.policies().of_queue(&queue.name, queue.kind);
        let after = drafted.of_queue(&queue.name, queue.kind);
        if [winner(&before, kind), winner(&after, kind)].contains(&Some(&*name)) {
            affected.push(Affected { queue: Arc::clone(queue), before, after });
        }
    }
    Ok(affected)
}

/// The name of the policy of this kind that applies.
fn winner(applied: &Applied, kind: Kind) -> Option<&str> {
    let policy = if kind == Kind::Policy { &applied.policy } else { &applied.operator_policy };
    policy.as_ref().map(|policy| &*policy.name)
}

fn rank(change: &QueueChange) -> impl Ord {
    (change.impact.warning.is_none(), Reverse(change.impact.dropped), &change.name)
}
