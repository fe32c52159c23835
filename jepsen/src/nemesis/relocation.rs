//! Replicas move: to a node that has joined, or away from one that is decommissioned while it runs.
//!
//! The cluster goes on with either by itself, so a command that fails is given again.

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::field::Field;
use super::member::{RETRY_INTERVAL, other};
use super::service::ask;
use crate::host::NodeIndex;

/// Gives a command to a member other than `index` until it succeeds. Returns whether it has, and the replies.
async fn insist(field: &Field, index: NodeIndex, command: &[&str], is_over: impl Fn() -> bool) -> (bool, Vec<Value>) {
    let mut replies = Vec::new();
    while !is_over() {
        if let Some(asked) = other(field, index) {
            let (code, reply) = ask(asked, "ctl", command).await;
            replies.push(reply);
            if code == Some(0) {
                return (true, replies);
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
    (false, replies)
}

/// Gives a new node its share of the replicas.
pub(super) async fn rebalance(field: &Field, index: NodeIndex, is_over: impl Fn() -> bool) -> (bool, Vec<Value>) {
    insist(field, index, &["rebalance", "all", "--replicas"], is_over).await
}

pub(super) async fn decommission(field: &Field, index: NodeIndex, is_over: impl Fn() -> bool) -> (bool, Vec<Value>) {
    let node = field.node(index);
    field.context.note("forgetting", json!({"node": index}));
    // The queue under test may have a replica on every node.
    let (is_out, replies) =
        insist(field, index, &["decommission", node.name(), "--allow-fewer-replicas"], is_over).await;
    if is_out {
        field.context.note("forgotten", json!({"node": index}));
        node.set_member(false);
        node.kill().await;
    }
    (is_out, replies)
}

/// Ends a decommission that the faults have held up. Returns the last reply if that fails.
pub(super) async fn finish(field: &Field, deadline: Instant) -> Option<Value> {
    let index = field.membership.lock().await.decommissioning.take()?;
    let (is_out, mut replies) = decommission(field, index, || Instant::now() >= deadline).await;
    replies.pop().filter(|_| !is_out)
}
