//! The findings about atomic commits: results that are held up, commits that are refused, and queues that cannot give
//! the atomicity that their policy asks for.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::Broker;
use warren_broker::policy::ATOMIC_COMMIT_KEY;
use warren_broker::symptoms::{self, AtomicCommits};
use warren_env::time::wall_ms;
use warren_metastore::records::{Definition, Policy, QueueKind};
use warren_queues::outbox::OutboxKind;

use super::node::OUTBOX_STALL;
use super::rules::quoted;
use super::{Finding, GroupName, Health, MAX_NAMED, Node, Problem};

/// How long a refusal is reported. A refused job can reach its delivery limit within seconds, and the finding has to last
/// until a monitor has seen it.
const REFUSAL_MINUTES: u64 = 5;

/// What one node knows of trouble with atomic commits. Queues are given by their group ids.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CommitSigns {
    /// Each queue whose results make no progress, with the target that holds them up, if that is known.
    pub stalled: Vec<(u64, Option<u64>)>,
    /// Each queue on which a commit of this node's clients was lately refused, with the last reason.
    pub refused: Vec<(u64, String)>,
}

impl CommitSigns {
    pub fn read(broker: &Broker) -> Self {
        let mut stalled = broker.dead_letters().stalled(OUTBOX_STALL);
        stalled.retain(|outbox| outbox.kind == OutboxKind::Results);
        let mut refusals = broker.stats().totals::<AtomicCommits>().refusals();
        refusals.retain(|refusal| wall_ms().abs_diff(refusal.last_at_ms) < REFUSAL_MINUTES * 60_000);

        CommitSigns {
            stalled: stalled.iter().map(|outbox| (outbox.group.0, outbox.target.map(|target| target.0))).collect(),
            refused: refusals.into_iter().map(|refusal| (refusal.group, refusal.reason)).collect(),
        }
    }
}

/// The classic queues and streams whose policy asks for atomic commits, by virtual host and name.
pub(super) fn of_other_types(broker: &Broker) -> Vec<GroupName> {
    let view = broker.metadata().projections().load();
    let asks = |definition: &Definition| definition.get(ATOMIC_COMMIT_KEY) == Some(&Value::Bool(true));

    let mut found = Vec::new();
    for record in view.vhosts() {
        // Match names against patterns only in the virtual hosts that have such a policy.
        let has_policy =
            Policy::list(view.tree(), &record.name).iter().flatten().any(|policy| asks(&policy.definition));
        let Some(vhost) = view.vhost(&record.name).filter(|_| has_policy) else { continue };

        let others = vhost.queues().filter(|queue| queue.kind != QueueKind::Quorum);
        let matching =
            others.filter(|queue| vhost.policies().of_queue(&queue.name, queue.kind).definition().is_some_and(asks));
        warren_env::blocking::in_place(|| found.extend(matching.map(|queue| GroupName::of(queue))));
    }
    found.sort_by(|a: &GroupName, b: &GroupName| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    found
}

impl Health {
    /// The findings about atomic commits, in the virtual hosts that `is_visible` accepts.
    pub(super) fn commit_findings(&self, is_visible: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        let mut by_target: BTreeMap<Option<u64>, BTreeSet<u64>> = BTreeMap::new();
        let mut by_reason: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
        for signs in self.running().filter_map(Node::signs) {
            for (source, target) in &signs.commits.stalled {
                by_target.entry(*target).or_default().insert(*source);
            }
            for (source, reason) in &signs.commits.refused {
                by_reason.entry(reason.as_str()).or_default().insert(*source);
            }
        }

        let may_see = |queue: &&GroupName| queue.vhost.as_deref().is_some_and(is_visible);
        let replicated = self.groups.iter().map(|group| (group.group.0, &group.id));
        let all = replicated.chain(self.unreplicated.iter().map(|queue| (queue.group.0, &queue.id)));
        let visible: BTreeMap<u64, &GroupName> = all.filter(|(_, queue)| may_see(queue)).collect();
        let named = |ids: BTreeSet<u64>| Vec::from_iter(ids.iter().filter_map(|id| visible.get(id).copied()));

        let stalls = by_target
            .into_iter()
            .filter_map(|(target, sources)| stalled(&named(sources), target.and_then(|id| visible.get(&id).copied())));
        let refusals = by_reason.into_iter().filter_map(|(reason, sources)| refused(&named(sources), reason));
        let others: Vec<&GroupName> = self.not_atomic.iter().filter(may_see).collect();
        stalls.take(MAX_NAMED).chain(refusals.take(MAX_NAMED)).chain(not_atomic(&others)).collect()
    }
}

/// `sources` is empty if they have been deleted, and still pass on their last results.
fn stalled(sources: &[&GroupName], target: Option<&GroupName>) -> Option<Finding> {
    let vhost = target.or(sources.first().copied())?.vhost.as_deref()?;
    let holder = target
        .map_or_else(|| "A target".to_owned(), |queue| format!("Queue {}", symptoms::quoted(queue.name.as_bytes())));
    let reason = if sources.is_empty() {
        format!("{holder} does not take the last results of a deleted queue, which will drop them.")
    } else {
        format!("{holder} does not take the results of these queues, which stop delivering if too many wait.")
    };

    let remedy = "Bring the target back, make room in it, or raise its limit. This shows how many results wait:";
    let command = list_queues(vhost, "state messages results_waiting");
    Some(finding(Problem::ResultsStalled, sources, reason, remedy, command))
}

fn refused(queues: &[&GroupName], why: &str) -> Option<Finding> {
    let vhost = queues.first()?.vhost.as_deref()?;
    let reason = format!(
        "In the last {REFUSAL_MINUTES} minutes, a commit on these queues was refused because {why}. Each refusal \
         requeues the job, and counts towards its delivery limit."
    );
    let remedy = "Correct the workers, or turn atomic-commit off for these queues. This lists the workers:";
    let command = format!("warren ctl list_consumers -p {}", quoted(vhost));
    Some(finding(Problem::CommitsRefused, queues, reason, remedy, command))
}

fn not_atomic(queues: &[&GroupName]) -> Option<Finding> {
    let vhost = queues.first()?.vhost.as_deref()?;
    let reason = "The policy of these queues sets atomic-commit, but only quorum queues commit atomically.";
    let remedy = "Use quorum queues, or set the policy with --apply-to quorum_queues. This shows the policies:";
    Some(finding(Problem::NotAtomic, queues, reason.to_owned(), remedy, list_queues(vhost, "type policy")))
}

fn list_queues(vhost: &str, columns: &str) -> String {
    format!("warren ctl list_queues -p {} name {columns}", quoted(vhost))
}

/// These findings name no node, since no node is at fault.
fn finding(problem: Problem, queues: &[&GroupName], reason: String, remedy: &'static str, command: String) -> Finding {
    Finding {
        problem,
        severity: problem.severity(),
        nodes: Vec::new(),
        queues: queues.iter().copied().take(MAX_NAMED).cloned().collect(),
        queue_count: queues.len(),
        reason,
        remedy,
        command,
    }
}
