//! Nodes join the cluster and are forgotten, queues gain and lose copies: one change at a time, and no removal before
//! the one before it is through, so that no two copies are ever on their way out together.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use warren_proto::test_service::Group;

use super::action::{Action, Seen};
use super::fault::Change;
use super::field::{Field, Held, Stop};
use super::relocation;
use super::service::ask;
use crate::cluster::{Node, PEER_PORT};
use crate::host::NodeIndex;

/// A cluster, and a queue, is never made smaller than this.
const FEWEST: usize = 3;
/// Pause between two attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What is known of changes under way.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// The node whose removal was asked for and is not confirmed yet.
    leaving: Option<NodeIndex>,
    /// The same for a decommission.
    pub decommissioning: Option<NodeIndex>,
}

/// A change that is possible now, for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Possible {
    change: Change,
    node: NodeIndex,
}

/// The first change that is possible: `members` of the cluster, `copies` of the queue, `nodes` in order of preference.
fn choose(candidates: &[Change], nodes: &[NodeIndex], members: &[NodeIndex], copies: &[NodeIndex]) -> Option<Possible> {
    let first = |fits: &dyn Fn(&NodeIndex) -> bool| nodes.iter().copied().find(|node| fits(node));
    let node_for = |change: Change| match change {
        Change::Join | Change::Expand => first(&|node| !members.contains(node)),
        Change::Forget | Change::Decommission if members.len() > FEWEST => first(&|node| members.contains(node)),
        Change::Add => first(&|node| members.contains(node) && !copies.contains(node)),
        Change::Remove if copies.len() > FEWEST => first(&|node| copies.contains(node)),
        Change::Forget | Change::Decommission | Change::Remove => None,
    };
    candidates.iter().find_map(|change| Some(Possible { change: *change, node: node_for(*change)? }))
}

/// The queue under test as its leader sees it.
async fn queue(field: &Field) -> Option<Group> {
    let states = field.context.cluster.groups(false).await;
    let all = states.into_iter().flat_map(|(_, groups)| groups);
    let led = all.filter(|group| group.name == field.group && group.role == "leader");
    led.max_by_key(|group| group.term)
}

async fn copies(field: &Field) -> Vec<NodeIndex> {
    let members = queue(field).await.map(|group| group.members).unwrap_or_default();
    members.iter().filter_map(|name| field.context.cluster.index_of(name)).collect()
}

pub(super) async fn member(action: &mut Action, candidates: &[Change], order: &[NodeIndex]) -> Result<(), Stop> {
    let field = action.field.clone();
    let mut membership = field.membership.lock().await;
    let possible = match (membership.leaving, membership.decommissioning) {
        (Some(node), _) => Some(Possible { change: Change::Forget, node }),
        (None, Some(node)) => Some(Possible { change: Change::Decommission, node }),
        (None, None) => {
            let known: Vec<_> =
                order.iter().copied().filter(|node| *node < field.context.cluster.nodes.len()).collect();
            let mut candidates = candidates.to_vec();
            // The metadata has a member on every node.
            candidates.retain(|change| field.queue().is_some() || !matches!(change, Change::Add | Change::Remove));
            choose(&candidates, &known, &field.context.cluster.members(), &copies(&field).await)
        }
    };
    let Some(Possible { change, node }) = possible else {
        return Err(Stop::Left("no change of members is possible".to_owned()));
    };
    let held = field.take_one(node)?;
    let mut start = Seen::well();
    start.found("change", json!(change));
    action.started(&[node], start)?;
    action.now();
    let (done, responds) = match change {
        Change::Join | Change::Expand => join(action, &held, change).await?,
        Change::Decommission => {
            membership.decommissioning = Some(node);
            let (is_out, replies) = relocation::decommission(&field, node, || action.is_over()).await;
            membership.decommissioning.take_if(|_| is_out);
            (is_out, replies)
        }
        Change::Forget => forget(action, &held, &mut membership).await?,
        Change::Add => add(action, node).await,
        Change::Remove => remove(action, node).await,
    };
    let mut seen = Seen::well();
    // A change may be refused while something else is broken.
    let alone = field.active.load(Ordering::Relaxed) <= 1 && !field.context.stop.is_cancelled();
    seen.expect(done || !alone, || format!("refused though nothing else is broken: {}", json!(responds)));
    seen.found("change", json!(change));
    seen.found("done", json!(done));
    seen.found("answers", json!(responds));
    action.stopped(seen)
}

/// Another member that works, to be asked.
pub(super) fn other(field: &Field, node: NodeIndex) -> Option<&Node> {
    let members = field.context.cluster.members();
    let other = members.into_iter().find(|other| *other != node && field.node(*other).is_working());
    other.map(|other| field.node(other).as_ref())
}

/// Whether every queue has a copy on the node is for `grow` to see to, which is asked once the node is in.
async fn join(action: &Action, held: &Held, change: Change) -> Result<(bool, Vec<Value>), Stop> {
    let field = &action.field;
    let index = held.nodes[0];
    let node = field.node(index);
    node.kill().await;
    node.disk.wipe().await?;
    node.start()?;
    let mut responds = Vec::new();
    while !node.responds().await && node.is_running() && !action.is_over() {
        sleep(RETRY_INTERVAL).await;
    }
    while !action.is_over() {
        let Some(other) = other(field, index) else { break };
        let port = field.context.cluster.network.between(index, other.index(), PEER_PORT).port();
        let (code, reply) = ask(node, "ctl", &["join_cluster", &format!("{}:{port}", other.name())]).await;
        responds.push(reply);
        if code == Some(0) {
            node.set_member(true);
            if change == Change::Expand {
                return Ok(relocation::rebalance(field, index, || action.is_over()).await);
            }
            let (_, reply) = ask(other, "queues", &["grow", node.name(), "all"]).await;
            responds.push(reply);
            return Ok((true, responds));
        }
        sleep(RETRY_INTERVAL).await;
    }
    // Nobody knows whether the cluster has taken it in; blank, it cannot do harm, and whoever was taken in is a member.
    node.kill().await;
    Ok((false, responds))
}

/// The node is killed and forgotten. Then it is started again with its data: it must find out by itself that it is out.
async fn forget(action: &Action, held: &Held, membership: &mut Membership) -> Result<(bool, Vec<Value>), Stop> {
    let field = &action.field;
    let index = held.nodes[0];
    let node = field.node(index);
    node.kill().await;
    membership.leaving = Some(index);
    let mut responds = Vec::new();
    while !action.is_over() {
        if forgotten(field, index, &mut responds).await {
            membership.leaving = None;
            node.start()?;
            return Ok((true, responds));
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok((false, responds))
}

/// Asks another member to forget a node that is down. Whether it is out.
async fn forgotten(field: &Field, index: NodeIndex, responds: &mut Vec<Value>) -> bool {
    let Some(other) = other(field, index) else { return false };
    field.context.note("forgetting", json!({"node": index}));
    let name = field.node(index).name();
    let (mut code, mut reply) = ask(other, "ctl", &["forget_cluster_node", name]).await;
    // The node's unreplicated queues go with it, which needs the option.
    if reply.to_string().contains("needs --force") {
        (code, reply) = ask(other, "ctl", &["forget_cluster_node", name, "--force"]).await;
    }
    // The reply to an earlier attempt may have been lost.
    let is_out = code == Some(0) || reply.to_string().contains("not_a_cluster_node");
    responds.push(reply);
    if is_out {
        field.context.note("forgotten", json!({"node": index}));
        field.node(index).set_member(false);
    }
    is_out
}

/// A copy counts once it votes; nothing else changes before.
async fn add(action: &Action, index: NodeIndex) -> (bool, Vec<Value>) {
    let field = &action.field;
    let (Some(asked), Some(queue)) = (other(field, index), field.queue()) else { return (false, Vec::new()) };
    let name = field.node(index).name();
    let (code, reply) = ask(asked, "queues", &["add_member", queue, name]).await;
    while code == Some(0) && !action.is_over() {
        let states = field.context.cluster.groups(false).await;
        let mut groups = states.iter().filter(|(node, _)| *node == index).flat_map(|(_, groups)| groups);
        let own = groups.find(|group| group.name == field.group);
        if own.is_some_and(|own| own.role != "learner") {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    (code == Some(0), vec![reply])
}

async fn remove(action: &Action, index: NodeIndex) -> (bool, Vec<Value>) {
    let field = &action.field;
    let (Some(asked), Some(queue)) = (other(field, index), field.queue()) else { return (false, Vec::new()) };
    let (code, reply) = ask(asked, "queues", &["delete_member", queue, field.node(index).name()]).await;
    (code == Some(0), vec![reply])
}

/// Ends a removal that is not through when everything is mended: the cluster is to agree about who is in it. What was
/// asked last, if it did not come about.
pub(super) async fn finish(field: &Field, deadline: Instant) -> Option<Value> {
    let mut membership = field.membership.lock().await;
    let index = membership.leaving?;
    let mut responds = Vec::new();
    while Instant::now() < deadline {
        field.node(index).kill().await;
        if forgotten(field, index, &mut responds).await {
            membership.leaving = None;
            return None;
        }
        sleep(RETRY_INTERVAL).await;
    }
    responds.pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_change_that_is_possible_is_chosen_and_nothing_gets_too_small() {
        let order = [4, 2, 0, 1, 3];
        let chosen = |change, members: &[usize], copies: &[usize]| {
            choose(&[change], &order, members, copies).map(|possible| possible.node)
        };
        assert_eq!(chosen(Change::Join, &[0, 1, 2], &[]), Some(4));
        assert_eq!(chosen(Change::Join, &[0, 1, 2, 3, 4], &[]), None);
        assert_eq!(chosen(Change::Forget, &[0, 1, 2], &[]), None);
        assert_eq!(chosen(Change::Forget, &[0, 1, 2, 3], &[]), Some(2));
        assert_eq!(chosen(Change::Add, &[0, 1, 2, 3], &[0, 1, 2]), Some(3));
        assert_eq!(chosen(Change::Remove, &[0, 1, 2, 3], &[0, 1, 2]), None);
        assert_eq!(chosen(Change::Remove, &[0, 1, 2, 3], &[0, 1, 2, 3]), Some(2));
        let candidates = [Change::Forget, Change::Remove, Change::Join];
        assert_eq!(choose(&candidates, &order, &[0, 1, 2], &[0]), Some(Possible { change: Change::Join, node: 4 }));
    }
}
