//! The recovery gate: when everything is healed, all must be well again within a limit, and what is not is named.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;
use warren_proto::test_service::Group;

use super::stalls::Limit;
use super::{progress, remains};
use crate::context::Context;
use crate::host::NodeIndex;
use crate::workload::Workload;

/// Pause between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A group as its members see it.
#[derive(Default)]
struct Seen<'a> {
    members: BTreeMap<NodeIndex, &'a Group>,
}

/// The groups of the cluster. A node that asked to join in vain is a cluster of its own, and not looked at.
fn by_group<'a>(states: &'a [(NodeIndex, Vec<Group>)], members: &[NodeIndex]) -> BTreeMap<&'a str, Seen<'a>> {
    let mut all: BTreeMap<&str, Seen<'_>> = BTreeMap::new();
    for (node, groups) in states {
        for group in groups.iter().filter(|group| members.contains(node) || group.members.len() > 1) {
            all.entry(&group.name).or_default().members.insert(*node, group);
        }
    }
    all
}

/// What is not well with the groups; nothing where all are.
fn trouble(context: &Context, states: &[(NodeIndex, Vec<Group>)], digests: bool) -> Option<String> {
    let members = context.cluster.members();
    let replying: BTreeSet<NodeIndex> = states.iter().map(|(node, _)| *node).collect();
    if let Some(silent) = members.iter().find(|node| !replying.contains(node)) {
        return Some(format!("node {} does not say how its groups are", silent + 1));
    }
    for (name, seen) in by_group(states, &members) {
        let leaders: Vec<_> = seen.members.iter().filter(|(_, group)| group.role == "leader").collect();
        let [(at, leader)] = leaders[..] else {
            return Some(format!("{name} has {} leaders", leaders.len()));
        };
        for member in &leader.members {
            let index = context.cluster.index_of(member);
            let Some(own) = index.and_then(|index| seen.members.get(&index)) else {
                return Some(format!("{name}: its member on {member} is not there"));
            };
            if digests && (own.applied_index != leader.commit_index || own.commit_index != leader.commit_index) {
                return Some(format!("{name}: {member} has applied {} of {}", own.applied_index, leader.commit_index));
            }
            if digests && own.digest != leader.digest {
                let own = &own.digest;
                let its = &leader.digest;
                return Some(format!(
                    "{name} at {}: {member} has state {own}, node {} has {its}",
                    leader.applied_index,
                    at + 1
                ));
            }
        }
    }
    None
}

/// Whether two members of a group have different states at the same index, which no stall of the host excuses.
fn has_diverged(context: &Context, states: &[(NodeIndex, Vec<Group>)]) -> bool {
    let differ = |a: &Group, b: &Group| a.applied_index == b.applied_index && a.digest != b.digest;
    let groups = by_group(states, &context.cluster.members());
    groups.values().any(|seen| seen.members.values().any(|a| seen.members.values().any(|b| differ(a, b))))
}

/// Not every group had a leader in time.
#[derive(Debug, thiserror::Error)]
#[error("the cluster did not start: {finding}")]
pub(super) struct NotStarted {
    /// What [`trouble`] found last.
    finding: String,
}

/// Waits until every group has a leader.
pub(super) async fn leaders(context: &Arc<Context>, limit: Duration) -> Result<(), NotStarted> {
    let deadline = Instant::now() + limit;
    loop {
        match trouble(context, &context.cluster.groups(false).await, false) {
            None => return Ok(()),
            Some(finding) if Instant::now() > deadline => return Err(NotStarted { finding }),
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits until all is well, and records how long that took or what was not well at the end.
pub(super) async fn pass(context: &Arc<Context>, workloads: &[Arc<dyn Workload>]) -> bool {
    let began = Instant::now();
    let mut limit = Limit::for_recovery(context);
    let mut is_stalled = false;
    let why = loop {
        let states = context.cluster.groups(true).await;
        let what = match trouble(context, &states, true) {
            None => probes(context, workloads).await,
            what => what,
        };
        match what {
            None => break None,
            Some(what) if limit.has_passed().await => {
                is_stalled = limit.is_stalled() && !has_diverged(context, &states);
                break Some(what);
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    };
    let seconds = began.elapsed().as_secs_f64();
    match &why {
        None => progress::say(context, &format!("all was well after {seconds:.1} s")),
        Some(why) => progress::say(context, &format!("not well after {seconds:.1} s: {why}")),
    }
    context.note("gate", json!({"passed": why.is_none(), "seconds": seconds, "why": why, "stalled": is_stalled}));
    why.is_none()
}

async fn probes(context: &Arc<Context>, workloads: &[Arc<dyn Workload>]) -> Option<String> {
    for node in context.cluster.members() {
        for workload in workloads {
            if let Err(what) = workload.probe(context, node).await {
                return Some(format!("{} by way of node {}: {what}", workload.name(), node + 1));
            }
        }
    }
    None
}

/// Keeps the state of all groups beside the nodes' logs.
pub(super) async fn save_state(context: &Context, name: &str) {
    for (node, groups) in context.cluster.groups(true).await {
        let rows: Vec<Value> = groups.iter().map(remains::row).collect();
        let path = context.cluster.node(node).directory().join(format!("groups-{name}.json"));
        let _ = std::fs::write(path, serde_json::to_vec_pretty(&rows).unwrap_or_default());
    }
}
