//! Operations on one node, which any other node can accept and forward.

use std::time::Duration;

use serde_json::{Value, json};

use crate::maintenance::BlockedClients;
use crate::peer_commands::{
    DRAIN, LOCAL_LOGIN_SOURCES, LOCAL_RESET_HISTORY, LOCAL_RESET_LOGINS, MEMORY_BREAKDOWN, REVIVE,
};
use crate::{Actor, Process, Progress, Result, logins, maintenance, node, peers};

/// Timeout of a forwarded drain or revive. It is long because a drain transfers every leader of the node.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);

/// What the node is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// [`node::memory_breakdown`].
    MemoryBreakdown,
    /// [`maintenance::drain`].
    Drain,
    /// [`maintenance::revive`].
    Revive,
    /// [`logins::by_source`].
    LoginSources,
    /// [`logins::reset`].
    ResetLogins,
    /// Clears the history of the node's statistics.
    ResetHistory,
}

/// Runs an operation on a running node, and returns its result as JSON.
#[warren_env::boxed]
pub async fn run(process: &dyn Process, actor: &Actor, node: &str, operation: Operation) -> Result<Value> {
    let broker = process.broker()?;
    if !matches!(operation, Operation::MemoryBreakdown | Operation::LoginSources) {
        actor.require_administrator()?;
        tracing::info!(%actor, node, ?operation, "node operation requested");
    }
    if node != broker.name() {
        let (command, timeout) = match operation {
            Operation::MemoryBreakdown => (MEMORY_BREAKDOWN, peers::TIMEOUT),
            Operation::LoginSources => (LOCAL_LOGIN_SOURCES, peers::TIMEOUT),
            Operation::Drain => (DRAIN, CHANGE_TIMEOUT),
            Operation::Revive => (REVIVE, CHANGE_TIMEOUT),
            Operation::ResetHistory => (LOCAL_RESET_HISTORY, peers::TIMEOUT),
            Operation::ResetLogins => (LOCAL_RESET_LOGINS, peers::TIMEOUT),
        };
        let id = broker.replicas().running_node(node)?.id;
        return peers::forward(broker, id, command, &(), timeout, &Progress::default()).await;
    }
    match operation {
        Operation::MemoryBreakdown => return Ok(json!(node::memory_breakdown(process).await?)),
        Operation::LoginSources => return Ok(logins::by_source(broker).into()),
        Operation::Drain => return Ok(json!(maintenance::drain(process, actor, BlockedClients::Refuse).await?)),
        Operation::Revive => maintenance::revive(process, actor).await?,
        Operation::ResetHistory => broker.stats().reset_history(),
        Operation::ResetLogins => logins::reset(broker),
    }
    Ok(Value::Null)
}
