//! Removing a stopped node from the cluster for good.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use warren_broker::Broker;
use warren_broker::changes::{DeletedQueue, Plan, Tense};
use warren_broker::events::{Attributed, UNKNOWN_USER};
use warren_broker::forget::NodeRemoval;
use warren_broker::membership::ForgetError;
use warren_broker::replicas::MemberError;
use warren_metastore::records::{Queue, Stored};
use warren_proto::ids::NodeId;
use warren_raft::transport::CallTarget;

use crate::health::divergence_refusal;
use crate::peer_commands::{FORGET_NODE, LOCAL_SEES, LOCAL_VOTE};
use crate::progress::{CONCURRENT_QUEUES, concurrently};
use crate::wire::Request;
use crate::{Actor, Code, Error, Progress, Result, peers, plans};

/// The flag that stands for [`LastReplica::Delete`] in the admin protocol.
pub const RESETS: &str = "resets";
/// How long a node whose app is stopped keeps voting for its own removal after the latest request to do so.
pub const VOTE_LEASE: Duration = Duration::from_secs(15);
const VOTE_RENEWAL: Duration = Duration::from_secs(1);
/// How long the node that is being removed may take to open its databases for voting, and how often that is polled.
const VOTER_START_TIMEOUT: Duration = Duration::from_secs(120);
const VOTER_POLL: Duration = Duration::from_millis(100);
/// Most queues that an error message names.
const NAMED: usize = 100;
/// Most deleted queues that a command names, which keeps its reply below the transport's limit.
const MAX_DELETED: usize = 5_000;
/// How long a removal waits for current metadata before it lists what the node holds.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// Held during a removal. Removals run on the metadata leader, so there is one at a time in the cluster.
static REMOVING: Mutex<()> = Mutex::const_new(());

/// What happens to the durable queues of which the node has the only copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastReplica {
    /// The removal fails.
    Refuse,
    /// They are deleted: the removal or the reset is forced.
    Delete,
}

/// What a removal has done. One that fails may have deleted queues too.
#[derive(Debug)]
pub struct Forgotten {
    /// Names the durable queues that were deleted with the node.
    pub warnings: Vec<String>,
    /// Whether the node is removed.
    pub result: Result<()>,
}

/// Removes a node and its replicas. Repeating the call finishes an interrupted removal.
#[warren_env::boxed]
pub async fn forget(
    broker: &Arc<Broker>,
    actor: &Actor,
    name: &str,
    last: LastReplica,
    timeout: Duration,
    progress: &Progress,
) -> Result<Forgotten> {
    check_request(broker, actor, name)?;
    let mut held = only_on(broker, name).await;
    let result = remove_with_vote(broker, name, last, timeout, progress).await;

    // Report only the queues that are really gone. Even a successful removal spares a queue that has gained another
    // replica meanwhile.
    if !held.is_empty() && (catch_up(broker).await || result.is_err()) {
        held.retain(|queue| !broker.metadata().has_queue(queue.group));
    }
    Ok(Forgotten { warnings: name_deleted(&deletion_of(held.iter().map(|queue| &queue.record)), Tense::Past), result })
}

/// The dry run of [`forget`].
#[warren_env::boxed]
pub async fn plan(broker: &Broker, actor: &Actor, name: &str, last: LastReplica) -> Result<Forgotten> {
    check_request(broker, actor, name)?;
    // Without a leader the check would only time out, although the removed node's own vote may complete a majority.
    let lacks_vote = !broker.metadata().reaches_leader() && broker.node_removal().needs_vote_of(NodeId::of_name(name));
    let checked = if lacks_vote { check_not_diverged(broker) } else { checked_leader(broker, name).await.map(drop) };

    let plan = plan_of(broker, name);
    let mut warnings = name_deleted(&plan, Tense::Conditional);
    if lacks_vote {
        warnings.push(format!("the metadata has no leader, so the removal needs {name} to run with its app stopped"));
    }
    Ok(Forgotten { warnings, result: checked.and_then(|()| check_plan(&plan, name, last)) })
}

fn plan_of(broker: &Broker, name: &str) -> Plan {
    deletion_of(broker.node_removal().durable_queues_only_on(NodeId::of_name(name)).iter().map(|queue| &queue.record))
}

fn check_plan(plan: &Plan, name: &str, last: LastReplica) -> Result<()> {
    plans::check(plan, last == LastReplica::Delete, &format!("warren ctl forget_cluster_node {name}"))
}

/// Whether the queue is meant to outlast its node's process. An exclusive queue ends with its connection anyway.
pub fn is_lasting(queue: &Queue) -> bool {
    queue.durable && queue.exclusive_owner.is_none()
}

/// The plan that deletes a stopped node's queues, which cannot be asked for their messages.
pub fn deletion_of<'a>(queues: impl Iterator<Item = &'a Queue>) -> Plan {
    let lasting = queues.filter(|queue| is_lasting(queue));
    let mut deleted: Vec<_> = lasting.map(|queue| DeletedQueue { queue: queue.clone(), messages: None }).collect();
    deleted.sort_by(|a, b| (&a.queue.vhost, &a.queue.name).cmp(&(&b.queue.vhost, &b.queue.name)));
    Plan { deleted, ..Plan::default() }
}

/// A warning for each durable queue that is deleted with a node's data.
pub fn name_deleted(plan: &Plan, tense: Tense) -> Vec<String> {
    let mut warnings: Vec<String> = plan.deleted.iter().map(|queue| queue.describe(tense)).collect();
    warnings.sort();

    if warnings.len() > MAX_DELETED {
        let more = warnings.split_off(MAX_DELETED).len();
        warnings.push(format!("the same goes for {more} more queues"));
    }
    warnings
}

/// Names a queue for warnings and errors. The names are escaped, so the text stays on one line.
pub fn describe(queue: &Queue) -> String {
    format!("queue '{}' in vhost '{}'", queue.name.escape_debug(), queue.vhost.escape_debug())
}

fn check_request(broker: &Broker, actor: &Actor, name: &str) -> Result<()> {
    actor.require_administrator()?;
    if name == broker.name() {
        let why =
            format!("node {name} cannot remove itself: stop it, and run this command on another node of its cluster");
        return Err(Error::new(Code::Unavailable, why));
    }
    Ok(())
}

async fn only_on(broker: &Broker, name: &str) -> Vec<Arc<Stored<Queue>>> {
    catch_up(broker).await;
    broker.node_removal().durable_queues_only_on(NodeId::of_name(name))
}

/// Waits for this node's metadata to be current, and returns whether it is. This fails without a majority, as in a
/// cluster of two with one node stopped.
async fn catch_up(broker: &Broker) -> bool {
    broker.metadata().fence(LISTING_TIMEOUT).await.is_ok()
}

/// Removes the node. If a group has no majority without it, first asks the node to vote for its own removal.
async fn remove_with_vote(
    broker: &Arc<Broker>,
    name: &str,
    last: LastReplica,
    timeout: Duration,
    progress: &Progress,
) -> Result<()> {
    let node = NodeId::of_name(name);
    if !broker.node_removal().needs_vote_of(node) || !request_vote(broker, name).await {
        return remove_on_leader(broker, name, last, timeout, progress).await;
    }

    let removal = async {
        let started = tokio::time::timeout(VOTER_START_TIMEOUT, await_voter(broker, node)).await;
        started.map_err(|_| Error::new(Code::Timeout, format!("node {name} did not start to vote: see its log")))?;
        remove_on_leader(broker, name, last, timeout, progress).await
    };
    tokio::select! {
        removed = removal => removed,
        never = renew_vote(broker, name) => match never {},
    }
}

/// Asks a node to vote for its removal. Only one whose app is stopped agrees.
async fn request_vote(broker: &Broker, name: &str) -> bool {
    let Some(address) = broker.node_removal().address_of(NodeId::of_name(name)) else { return false };
    let request = Request { node: name.to_owned(), ..LOCAL_VOTE.request(&broker.cluster().id) };
    let target = CallTarget::Address(address);
    peers::call(broker.transport(), target, LOCAL_VOTE.name, request, peers::TIMEOUT, &Progress::default())
        .await
        .is_ok()
}

async fn renew_vote(broker: &Broker, name: &str) -> ! {
    loop {
        tokio::time::sleep(VOTE_RENEWAL).await;
        request_vote(broker, name).await;
    }
}

/// Waits until the node votes, and another one leads the metadata.
async fn await_voter(broker: &Broker, node: NodeId) {
    while !broker.node_removal().is_voting(node).await || broker.metadata().leader().is_none_or(|leader| leader == node)
    {
        tokio::time::sleep(VOTER_POLL).await;
    }
}

async fn remove_on_leader(
    broker: &Arc<Broker>,
    name: &str,
    last: LastReplica,
    timeout: Duration,
    progress: &Progress,
) -> Result<()> {
    // `checked_leader` brings the local metadata up to date, so the plan has every queue of the node being removed.
    let leader = checked_leader(broker, name).await?;
    check_plan(&plan_of(broker, name), name, last)?;
    match leader {
        leader if leader == broker.me() => remove(broker, name, last, progress).await,
        leader => peers::forward(broker, leader, FORGET_NODE, &(name.to_owned(), last), timeout, progress).await,
    }
}

/// Serves a removal that a peer forwarded to this node as the metadata leader.
#[warren_env::boxed]
pub async fn forwarded(broker: &Arc<Broker>, name: &str, last: LastReplica, progress: &Progress) -> Result<()> {
    if checked_leader(broker, name).await? != broker.me() {
        return Err(Error::new(Code::Timeout, "the metadata store's leader has just changed: run the command again"));
    }
    remove(broker, name, last, progress).await
}

/// Whether this node receives heartbeats from the named one's app.
#[warren_env::boxed]
pub async fn sees(broker: &Broker, name: &str) -> bool {
    let node = NodeId::of_name(name);
    !broker.node_removal().is_voting(node).await && broker.node_removal().sends_heartbeats(node).await
}

async fn checked_leader(broker: &Broker, name: &str) -> Result<NodeId> {
    // `check_forgettable` also compares the legacy tables, so `check_not_diverged` sees even a very recent divergence.
    // That is reported first, since the advice to stop the node would not make the removal pass.
    let forgettable = broker.node_removal().check_forgettable(name).await;
    check_not_diverged(broker)?;
    forgettable?;
    Ok(broker.metadata().leader().ok_or(ForgetError::NoMajority)?)
}

/// Refuses to remove a node while the legacy tables have diverged. The removal would reach only one side's tables, and
/// miss the queues that only the other side knows.
fn check_not_diverged(broker: &Broker) -> Result<()> {
    let others = broker.legacy().partitions();
    if others.is_empty() {
        return Ok(());
    }
    let reason = format!("The legacy tables of {} differ from those of {}.", broker.name(), others.join(", "));
    Err(Error::new(Code::Unavailable, divergence_refusal(&reason)))
}

async fn remove(broker: &Arc<Broker>, name: &str, last: LastReplica, progress: &Progress) -> Result<()> {
    let busy = |_| Error::new(Code::Unavailable, "another node is being removed from the cluster");
    let _guard = REMOVING.try_lock().map_err(busy)?;
    // Ask all peers whether they see the node: it may be running, and be partitioned from this node only.
    let seen = peers::ask(broker, &peers::all(broker), LOCAL_SEES, &name.to_owned()).await;
    if seen.iter().any(|(_, seen)| *seen) {
        return Err(ForgetError::StillRunning(name.to_owned()).into());
    }

    let not_removed = |left: Vec<String>| {
        let why = format!(
            "node {name} was not removed, because these queues still have a member on it:\n{}\nStart the node and add members \
             elsewhere, or delete the queues; then run the command again",
            named(&left)
        );
        Error::new(Code::Unavailable, why)
    };
    leave_queues(broker, name, last, progress).await.map_err(not_removed)?;

    let node = NodeId::of_name(name);
    let is_voting = broker.node_removal().is_voting(node).await;
    if is_voting {
        broker.node_removal().unlist(node).await?;
        leave_queues(broker, name, last, progress).await.map_err(not_removed)?;
    }
    broker.node_removal().forget_node(name).await?;
    if is_voting {
        broker.node_removal().dismiss(node).await;
    }

    // Queues declared during the removal may have a member on the node.
    leave_queues(broker, name, last, progress).await.map_err(|left| {
        let why = format!("node {name} was removed, but these queues have a member on it:\n{}", named(&left));
        Error::new(Code::Unavailable, why)
    })?;
    Ok(())
}

/// Removes the node's members from all quorum queues; the error lists those that keep theirs, and why.
async fn leave_queues(
    broker: &Arc<Broker>,
    name: &str,
    last: LastReplica,
    progress: &Progress,
) -> Result<(), Vec<String>> {
    let targets = broker.node_removal().queues_with_member(NodeId::of_name(name));
    let outcomes = concurrently(CONCURRENT_QUEUES, targets.iter().cloned(), progress, |target| {
        let broker = Arc::clone(broker);
        let name = name.to_owned();
        async move {
            match broker.replicas().forget_member(&target, &name).await {
                Err(MemberError::LastNode) if last == LastReplica::Delete => {
                    let deleted = broker.topology().delete_queue(&target.record()).by(UNKNOWN_USER).await;
                    let deleted = deleted.inspect(|()| NodeRemoval::log_lost_queue(&target.record()));
                    deleted.map_err(|error| MemberError::Metadata(error.to_string()))
                }
                outcome => outcome,
            }
        }
    });
    let outcomes = outcomes.await.into_iter().map(|outcome| outcome.unwrap_or(Err(MemberError::Timeout)));
    let mut left: Vec<String> = targets
        .iter()
        .zip(outcomes)
        .filter_map(|(target, outcome)| match outcome {
            Ok(()) | Err(MemberError::NotFound) => None,
            Err(error) => Some(format!("queue '{}' in vhost '{}': {error}", target.name, target.vhost)),
        })
        .collect();
    left.sort();
    if left.is_empty() { Ok(()) } else { Err(left) }
}

fn named(queues: &[String]) -> String {
    let mut text = queues[..queues.len().min(NAMED)].join("\n");
    if queues.len() > NAMED {
        text.push_str(&format!("\nand {} more", queues.len() - NAMED));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_names_a_bounded_number_of_queues() {
        let queues = |count: usize| (0..count).map(|n| format!("queue '{n}'")).collect::<Vec<_>>();
        assert_eq!(named(&queues(2)), "queue '0'\nqueue '1'");
        let many = named(&queues(NAMED + 7));
        assert!(many.ends_with("queue '99'\nand 7 more"), "{many}");
    }
}
