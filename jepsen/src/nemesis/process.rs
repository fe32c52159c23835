//! Faults of processes and of power.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use super::action::{Action, Seen};
use super::fault::{Aim, Target};
use super::field::{Field, Held, Stop};
use super::network;
use crate::host::{DiskFault, NetworkState, NodeIndex};

/// All nodes lose their power within this time.
const POWER_SPAN: Duration = Duration::from_millis(50);
/// Time in which others elect a leader and clients go on with it.
const FAILOVER_DELAY: Duration = Duration::from_secs(4);
/// Time in which a node gets what it missed.
const CATCH_UP: Duration = Duration::from_secs(2);
/// How long syncs are slow before all nodes lose their power.
const SLOW_SPAN: Duration = Duration::from_secs(2);
/// Longest time that a node which lost its data may take until it serves clients again.
const WIPED_LIMIT: Duration = Duration::from_secs(60);

/// The state of a process: `R`, `S`, `T` for one that stands still ...; none where there is no process.
fn state(pid: u32) -> Option<char> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    text.rsplit_once(") ")?.1.chars().next()
}

fn pids(field: &Field, nodes: &[NodeIndex]) -> Vec<(NodeIndex, u32)> {
    nodes.iter().filter_map(|node| Some((*node, field.node(*node).pid()?))).collect()
}

/// Kills nodes at once. What is seen is whether their processes are gone.
async fn kill_all(field: &Field, nodes: &[NodeIndex]) -> Seen {
    let before = pids(field, nodes);
    join_all(nodes.iter().map(|node| field.node(*node).kill())).await;
    let mut seen = Seen::well();
    seen.expect(before.len() == nodes.len(), || "some had ended before".to_owned());
    for (node, pid) in before {
        seen.expect(state(pid).is_none_or(|state| state == 'Z'), || {
            format!("process {pid} of node {} lives", node + 1)
        });
    }
    seen
}

/// Starts nodes. What is seen is whether their processes run.
fn start_all(field: &Field, nodes: &[NodeIndex]) -> Result<Seen, Stop> {
    let mut seen = Seen::well();
    for node in nodes {
        field.node(*node).start()?;
        seen.expect(field.node(*node).is_running(), || format!("node {} does not run", node + 1));
    }
    Ok(seen)
}

pub(super) async fn kill(action: &mut Action, target: &Target) -> Result<(), Stop> {
    let held = action.field.take(target).await?;
    let seen = kill_all(&action.field, &held.nodes).await;
    action.started(&held.nodes, seen)?;
    action.hold().await;
    action.now();
    let seen = start_all(&action.field, &held.nodes)?;
    action.stopped(seen)
}

/// The leader is cut off first, so that logs end in a later term than they began with. Then all nodes are killed and
/// started again, and one hears nothing of what the others do next, until their leader is cut off in its place: whoever
/// leads then must have what the others confirmed, which a node that forgot its term and its vote does not see to.
pub(super) async fn outdated(action: &mut Action, order: &[NodeIndex]) -> Result<(), Stop> {
    let field = action.field.clone();
    let id = action.planned.id.clone();
    let order = field.members(order);
    let first = field.leader(&Aim::Leader).await?;
    let held = field.take_of(&order, order.len())?;
    let Some(other) = held.nodes.iter().copied().find(|node| *node != first) else {
        return Err(Stop::Left("there is no other node".to_owned()));
    };
    field.set_links(&id, Some(network::alone(&field, first)), false).await?;
    action.wait(FAILOVER_DELAY).await;
    field.set_links(&id, None, false).await?;
    action.wait(CATCH_UP).await;
    let mut seen = kill_all(&field, &held.nodes).await;
    field.set_links(&id, Some(network::alone(&field, first)), false).await?;
    seen.join(start_all(&field, &held.nodes)?);
    seen.found("outdated", json!(first));
    action.started(&held.nodes, seen)?;
    action.wait(FAILOVER_DELAY).await;
    let leader = field.context.cluster.leader(&field.group).await.filter(|leader| *leader != first);
    field.set_links(&id, Some(network::alone(&field, leader.unwrap_or(other))), false).await?;
    action.hold().await;
    action.now();
    let (_, probed) = field.set_links(&id, None, true).await?;
    action.stopped(network::seen(probed, &NetworkState::default()))
}

/// Lets nodes stand still. What is seen is whether their processes do.
fn pause_all(field: &Field, nodes: &[NodeIndex]) -> Seen {
    nodes.iter().for_each(|node| field.node(*node).pause());
    let mut seen = Seen::well();
    for node in nodes {
        let stands = field.node(*node).pid().is_some_and(|pid| comes_to(pid, |state| state == 'T'));
        seen.expect(stands, || format!("node {} does not stand still", node + 1));
    }
    seen
}

fn resume_all(field: &Field, nodes: &[NodeIndex]) -> Seen {
    nodes.iter().for_each(|node| field.node(*node).resume());
    let mut seen = Seen::well();
    for node in nodes {
        let goes = field.node(*node).pid().is_some_and(|pid| comes_to(pid, |state| state != 'T'));
        seen.expect(goes, || format!("node {} does not go on", node + 1));
    }
    seen
}

/// Whether a process comes to be in such a state; a signal is delivered at once, but not in the same moment.
fn comes_to(pid: u32, wanted: impl Fn(char) -> bool) -> bool {
    (0..50).any(|_| {
        let so = state(pid).is_some_and(&wanted);
        if !so {
            std::thread::sleep(Duration::from_millis(1));
        }
        so
    })
}

pub(super) async fn pause(action: &mut Action, target: &Target) -> Result<(), Stop> {
    let held = action.field.take(target).await?;
    let seen = pause_all(&action.field, &held.nodes);
    action.started(&held.nodes, seen)?;
    action.hold().await;
    action.now();
    let seen = resume_all(&action.field, &held.nodes);
    action.stopped(seen)
}

/// Takes the power of nodes away at once, and their processes with it. What is seen is whether nothing can be written
/// any more, and whether it went quickly enough to be one power cut.
async fn power_off_all(field: &Field, nodes: &[NodeIndex]) -> Result<Seen, Stop> {
    let began = Instant::now();
    for off in join_all(nodes.iter().map(|node| field.node(*node).disk.power_off())).await {
        off?;
    }
    let span = began.elapsed();
    let mut seen = kill_all(field, nodes).await;
    seen.expect(span <= POWER_SPAN, || format!("the power went within {span:?}, not at once"));
    seen.found("span_us", json!(span.as_micros() as u64));
    for node in nodes {
        let written = std::fs::write(field.node(*node).disk.directory().join("power"), "is there");
        seen.expect(written.is_err(), || format!("node {} still has its disk", node + 1));
    }
    Ok(seen)
}

async fn power_on_all(field: &Field, nodes: &[NodeIndex]) -> Result<Seen, Stop> {
    for on in join_all(nodes.iter().map(|node| field.node(*node).disk.power_on())).await {
        on?;
    }
    start_all(field, nodes)
}

pub(super) async fn power_loss(action: &mut Action, target: &Target) -> Result<(), Stop> {
    let held = action.field.take(target).await?;
    let seen = power_off_all(&action.field, &held.nodes).await?;
    action.started(&held.nodes, seen)?;
    action.hold().await;
    action.now();
    let seen = power_on_all(&action.field, &held.nodes).await?;
    action.stopped(seen)
}

/// The first node of the order loses its power; those outside the majority that the order begins with stand still, so
/// that the node that lost its tail has to be in the first quorum.
pub(super) async fn power_loss_then_pause(action: &mut Action, order: &[NodeIndex]) -> Result<(), Stop> {
    let order = action.field.members(order);
    let held = action.field.take_of(&order, order.len())?;
    let (majority, others) = held.nodes.split_at(held.nodes.len() / 2 + 1);
    let loser = &majority[..1];
    let mut seen = power_off_all(&action.field, loser).await?;
    seen.join(pause_all(&action.field, others));
    seen.join(power_on_all(&action.field, loser).await?);
    seen.found("lost_power", json!(loser));
    seen.found("paused", json!(others));
    action.started(&[loser, others].concat(), seen)?;
    action.hold().await;
    action.now();
    let seen = resume_all(&action.field, others);
    action.stopped(seen)
}

/// All nodes lose their power while their syncs are slow, so that much is on its way to disks. Whoever led comes back
/// last: what it confirmed is on the disks of the others, or lost.
pub(super) async fn power_loss_leader_last(action: &mut Action, order: &[NodeIndex], by: Duration) -> Result<(), Stop> {
    let field = action.field.clone();
    let order = field.members(order);
    let leader = field.leader(&Aim::Leader).await?;
    let held = field.take_of(&order, order.len())?;
    slow_syncs(&field, &held, Some(DiskFault::SlowSync(by))).await?;
    action.wait(SLOW_SPAN).await;
    let leader = field.context.cluster.leader(&field.group).await.unwrap_or(leader);
    let mut seen = power_off_all(&field, &held.nodes).await?;
    slow_syncs(&field, &held, None).await?;
    let others: Vec<NodeIndex> = held.nodes.iter().copied().filter(|node| *node != leader).collect();
    seen.join(power_on_all(&field, &others).await?);
    seen.found("last", json!(leader));
    action.started(&held.nodes, seen)?;
    action.hold().await;
    action.now();
    let seen = power_on_all(&field, &[leader]).await?;
    action.stopped(seen)
}

async fn slow_syncs(field: &Field, held: &Held, fault: Option<DiskFault>) -> Result<(), Stop> {
    for node in &held.nodes {
        field.node(*node).disk.set_fault(fault).await?;
    }
    Ok(())
}

/// A node is stopped, its data deleted, and it comes back with its name. Nobody else may be without a copy meanwhile,
/// so all other members have to be at work and up to date, and no other fault of processes or disks comes until it is,
/// too.
pub(super) async fn wipe(action: &mut Action, target: &Target) -> Result<(), Stop> {
    let field = action.field.clone();
    let (nodes, _) = field.choose(target).await?;
    let members = field.members(&nodes);
    let held: Held = field.take_of(&members, members.len())?;
    if let Some(why) = behind(&field, &members).await {
        return Err(Stop::Left(why));
    }
    let node = field.node(held.nodes[0]).clone();
    let mut seen = kill_all(&field, &held.nodes[..1]).await;
    node.disk.wipe().await?;
    let empty = std::fs::read_dir(node.disk.directory())?.next().is_none();
    seen.expect(empty, || "its data folder is not empty".to_owned());
    action.started(&held.nodes[..1], seen)?;
    action.hold().await;
    action.now();
    let mut seen = start_all(&field, &held.nodes[..1])?;
    let deadline = Instant::now() + WIPED_LIMIT;
    let mut why = Some("it was not looked at".to_owned());
    while why.is_some() && Instant::now() < deadline && !field.context.stop.is_cancelled() {
        tokio::time::sleep(Duration::from_millis(500)).await;
        why = behind(&field, &members).await;
    }
    // Whether it comes back is for the recovery gate to judge; that the next wipe does not come before is what matters
    // here.
    seen.found("caught_up", json!(why.is_none()));
    action.stopped(seen)
}

/// What keeps the cluster from losing one more copy of everything: a member whose copy is missing or behind, a group
/// without a leader or with too few members.
async fn behind(field: &Field, members: &[NodeIndex]) -> Option<String> {
    let states = field.context.cluster.groups(false).await;
    let of = |node: NodeIndex| states.iter().find(|(known, _)| *known == node).map(|(_, groups)| groups);
    if let Some(silent) = members.iter().find(|node| of(**node).is_none()) {
        return Some(format!("node {} does not say how its groups are", silent + 1));
    }
    let all = || states.iter().flat_map(|(_, groups)| groups);
    for group in all() {
        let Some(leader) = all().find(|other| other.name == group.name && other.role == "leader") else {
            return Some(format!("nobody leads {}", group.name));
        };
        let wanted = match group.name.as_str() {
            "metadata" => members.len(),
            name if name.contains(crate::workload::QUEUE_THREE) => field.context.options.few_replicas(),
            _ => field.context.options.replicas(),
        };
        if leader.members.len() < wanted {
            return Some(format!("{} has {} members", group.name, leader.members.len()));
        }
        for name in &leader.members {
            let own = field.context.cluster.index_of(name).and_then(of);
            let own = own.and_then(|groups| groups.iter().find(|own| own.name == group.name));
            if own.is_none_or(|own| own.role == "learner" || own.applied_index < leader.snapshot_index) {
                return Some(format!("{name} has no copy of {} that is up to date", group.name));
            }
        }
    }
    None
}
