//! Takes everything out of queues at the end.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use lapin::types::FieldTable;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::queues::{self, Receiver, Scribe};
use super::{Broken, OperationError, remote_drain};
use crate::check::undrained::UNDRAINED;
use crate::client::amqp::{Session, Settlement};
use crate::context::Context;
use crate::host::NodeIndex;
use crate::run::stalls::Limit;

/// Longest time until all queues are empty; what is left then is written down before the run's own limit for last
/// reads.
const LIMIT: Duration = Duration::from_secs(90);
/// Longest time in which nothing comes.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// A round gets this long even if little is left of the limit, since stalls may yet extend that.
const SHORTEST_ROUND: Duration = Duration::from_secs(10);
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(300);
/// Longest time that an operator's tool may take.
const TOOL_LIMIT: Duration = Duration::from_secs(15);

/// A subscription has got all there is when nothing has come for so long.
const QUIET: Duration = Duration::from_secs(1);
/// Messages that a subscription holds at once.
const PREFETCH: u16 = 100;
/// Messages that are asked for one at a time before a subscription takes the others.
const ONE_BY_ONE: usize = 100;

/// How messages are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum How {
    /// One at a time, and a long backlog by subscription.
    Get,
    /// By subscription: a queue with a single active consumer lets nobody ask for one message.
    Subscribe,
    /// Like `Get`, until no confirmed message is missing: results on their way count in no queue's depth.
    AwaitMissing,
}

/// What a node says of a queue: ready messages, and those that somebody holds.
type Depth = (u64, u64);

/// Takes out of a workload's queues 0, 1, ... what is in them, by way of every node, until all nodes say that they are
/// empty; writes down what the nodes say at last. Its limits count without the stalls of the host.
pub async fn drain(context: &Arc<Context>, workload: &'static str, queues: usize, how: How) {
    if context.remote.is_some() {
        return remote_drain::drain(context, workload, queues).await;
    }

    let mut limit = Limit::start(context, LIMIT);
    let mut idle_limit = Limit::start(context, IDLE_LIMIT);
    let members = context.cluster.members();
    let awaits_messages =
        || how == How::AwaitMissing && context.recorder.look(|history| remote_drain::unsettled(history, workload)) > 0;
    let (depths, is_stalled) = loop {
        let deadline = Instant::now() + limit.remaining().max(SHORTEST_ROUND);
        let mut found = 0;
        for node in &members {
            let taken = take_all(context, workload, *node, 0..queues, how, deadline).await;
            if taken.as_ref().is_ok_and(|taken| *taken > 0) {
                idle_limit = Limit::start(context, IDLE_LIMIT);
            }
            // What fails shows in the depths.
            found += taken.unwrap_or(1);
        }

        let depths = depths(context, workload, &members, queues).await;
        let empty =
            |told: &Result<Vec<Depth>, OperationError>| told.as_ref().is_ok_and(|all| all.iter().all(|d| *d == (0, 0)));
        if found == 0 && depths.iter().all(empty) && !awaits_messages() {
            return write_down(context, workload, &members, depths);
        }
        if idle_limit.has_passed().await {
            break (depths, idle_limit.is_stalled());
        }
        if limit.has_passed().await {
            break (depths, limit.is_stalled());
        }
        sleep(PAUSE).await;
    };

    let held = most_held(&depths, queues);
    let may_hold_messages = held.iter().any(|messages| *messages != Some(0)) || is_stalled && awaits_messages();
    if may_hold_messages {
        record_undrained(context, workload, is_stalled, &held);
    }
    // The checkers fail a queue that ends with messages, which is right only if it has had its time.
    if !may_hold_messages || !is_stalled {
        write_down(context, workload, &members, depths);
    }
}

/// Records that a workload's last reads did not finish, and how many messages its queues `held` then.
pub(crate) fn record_undrained(context: &Arc<Context>, workload: &'static str, is_stalled: bool, held: &[Option<u64>]) {
    let why = if is_stalled { Broken::Stalled.to_string() } else { "its time was over".to_owned() };
    Scribe::new(context, workload, 0).info(UNDRAINED, json!({"stalled": is_stalled, "held": held}), why);
}

/// For each queue, the most messages that any node counts. `None` if no node has answered.
fn most_held(depths: &[Result<Vec<Depth>, OperationError>], queues: usize) -> Vec<Option<u64>> {
    // No stall excuses a cluster that has lost a whole queue.
    if depths.iter().all(|told| matches!(told, Err(OperationError::QueueNotListed { .. }))) {
        return vec![Some(0); queues];
    }

    let most = |queue: usize| {
        depths.iter().flatten().map(|told| told[queue]).map(|(ready, unacknowledged)| ready + unacknowledged).max()
    };
    (0..queues).map(most).collect()
}

/// Takes all that is ready by way of one node; returns how many messages that were.
pub(super) async fn take_all(
    context: &Arc<Context>,
    workload: &'static str,
    node: NodeIndex,
    queues: Range<usize>,
    how: How,
    deadline: Instant,
) -> Result<usize, OperationError> {
    let session = context.connect(node).await?;
    session.prefetch(PREFETCH).await?;
    let scribe = Scribe::new(context, workload, node);
    let mut taken = 0;
    for queue in queues {
        let receiver = |gets| Receiver { queue, consumer: context.new_process(), gets };
        let mut got = 0;
        if how != How::Subscribe {
            got = get_some(&scribe, &session, receiver(true), deadline).await?;
        }
        if how == How::Subscribe || got == ONE_BY_ONE {
            got += subscribe(&scribe, &session, receiver(false), deadline).await?;
        }
        taken += got;
    }
    session.close().await;
    Ok(taken)
}

async fn get_some(
    scribe: &Scribe,
    session: &Session,
    receiver: Receiver,
    deadline: Instant,
) -> Result<usize, OperationError> {
    let take = async {
        let mut taken = 0;
        while taken < ONE_BY_ONE
            && Instant::now() < deadline
            && let Some(delivery) = session.get(&scribe.name_of(receiver.queue)).await?
        {
            receiver.got(scribe, &delivery);
            receiver.settle(scribe, &delivery, Settlement::Ack).await?;
            taken += 1;
        }
        Ok(taken)
    };
    let taken = take.await;
    receiver.ends(scribe);
    taken
}

/// Subscribes until nothing comes any more.
async fn subscribe(
    scribe: &Scribe,
    session: &Session,
    receiver: Receiver,
    deadline: Instant,
) -> Result<usize, OperationError> {
    let tag = format!("c{}", receiver.consumer);
    let mut messages = session.consume(&scribe.name_of(receiver.queue), &tag, FieldTable::default()).await?;
    scribe.ok("consume", json!({"queue": receiver.queue, "consumer": receiver.consumer}));
    let take = async {
        let mut taken = 0;
        while Instant::now() < deadline
            && let Ok(next) = timeout(QUIET, messages.next()).await
        {
            let delivery = next.ok_or(OperationError::Cancelled)??;
            receiver.got(scribe, &delivery);
            receiver.settle(scribe, &delivery, Settlement::Ack).await?;
            taken += 1;
        }
        Ok(taken)
    };
    let taken = take.await;
    receiver.ends(scribe);
    session.cancel(&tag).await?;
    taken
}

/// What each node says of each queue.
async fn depths(
    context: &Context,
    workload: &str,
    members: &[NodeIndex],
    queues: usize,
) -> Vec<Result<Vec<Depth>, OperationError>> {
    let mut all = Vec::new();
    for node in members {
        let asked = ["list_queues", "name", "messages_ready", "messages_unacknowledged"];
        let rows = context.cluster.node(*node).rows("ctl", &asked, TOOL_LIMIT).await;
        all.push(rows.map_err(OperationError::Io).and_then(|rows| depths_of(&rows, workload, queues)));
    }
    all
}

fn depths_of(rows: &[Value], workload: &str, queues: usize) -> Result<Vec<Depth>, OperationError> {
    let depth = |queue| {
        let name = queues::name(workload, queue);
        let row = rows
            .iter()
            .find(|row| row["name"] == *name)
            .ok_or_else(|| OperationError::QueueNotListed { queue: name.clone() })?;
        let number = |column: &'static str| {
            let missing = || OperationError::MissingColumn { queue: name.clone(), column, row: row.clone() };
            row[column].as_u64().ok_or_else(missing)
        };
        Ok((number("messages_ready")?, number("messages_unacknowledged")?))
    };
    (0..queues).map(depth).collect()
}

fn write_down(
    context: &Arc<Context>,
    workload: &'static str,
    members: &[NodeIndex],
    depths: Vec<Result<Vec<Depth>, OperationError>>,
) {
    for (node, told) in members.iter().zip(depths) {
        let scribe = Scribe::new(context, workload, *node);
        match told {
            Ok(depths) => {
                for (queue, (ready, unacknowledged)) in depths.into_iter().enumerate() {
                    let value = json!({
                        "queue": queue, "messages_ready": ready, "messages_unacknowledged": unacknowledged, "node": node
                    });
                    scribe.ok("drain", value);
                }
            }
            Err(error) => scribe.info("drain", json!({"node": node}), error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_queue_may_hold_messages_and_a_vanished_one_holds_none() {
        let silent = || Err(OperationError::TimedOut);
        let unlisted = || Err(OperationError::QueueNotListed { queue: String::new() });
        assert_eq!(most_held(&[Ok(vec![(2, 1)]), Ok(vec![(0, 0)]), silent()], 1), [Some(3)]);
        assert_eq!(most_held(&[silent(), unlisted()], 1), [None]);
        assert_eq!(most_held(&[unlisted(), unlisted()], 1), [Some(0)]);
    }

    #[test]
    fn a_queue_that_a_node_does_not_list_has_no_depth() {
        let row = |queue: &str| json!({"name": queue, "messages_ready": 2, "messages_unacknowledged": 1});
        let rows = [row("jepsen.queue.1"), row("other"), row("jepsen.queue.0")];
        assert_eq!(depths_of(&rows, "queue", 2).unwrap(), [(2, 1), (2, 1)]);
        assert_eq!(depths_of(&rows, "queue", 3).unwrap_err().to_string(), "jepsen.queue.2 is not listed");
        assert!(depths_of(&[json!({"name": "jepsen.queue.0", "messages_ready": ""})], "queue", 1).is_err());
    }
}
