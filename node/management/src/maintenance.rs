//! Maintenance mode, and suspending the client listeners.

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use warren_broker::CloseReason;

use crate::{Actor, Process, Result};

/// The close reason that clients see.
const REASON: &str = "Node was put into maintenance mode";
/// How long clients may take to complete the close handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of draining a node.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Drained {
    /// Leaders transferred to other nodes.
    pub moved: usize,
    /// Leaders that could not be transferred.
    pub kept: usize,
    /// Connections that did not close in time.
    pub connections: usize,
}

/// Marks the node as under maintenance, then closes its clients and transfers its leaders as far as possible.
pub async fn drain(process: &dyn Process, actor: &Actor) -> Result<Drained> {
    actor.require_administrator()?;
    process.require_client_listeners()?;
    let broker = process.broker()?;
    broker.begin_maintenance().await?;
    tracing::info!(%actor, "entering maintenance mode");
    process.suspend_listeners().await?;
    let (staying, leaving): (Vec<_>, Vec<_>) =
        broker.connections().list().into_iter().partition(|connection| connection.ignores_maintenance());
    for connection in leaving {
        broker.sessions().close_connection(connection.id, CloseReason::Operator(REASON.to_owned()));
    }
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while broker.sessions().connection_count() > staying.len() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let connections = broker.sessions().connection_count().saturating_sub(staying.len());
    let leaders = broker.hand_over().await;
    tracing::info!(moved = leaders.moved, kept = leaders.kept, connections, "node drained");
    Ok(Drained { moved: leaders.moved, kept: leaders.kept, connections })
}

/// Ends maintenance mode.
pub async fn revive(process: &dyn Process, actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    process.require_client_listeners()?;
    process.broker()?.end_maintenance().await?;
    process.resume_listeners().await?;
    tracing::info!(%actor, "left maintenance mode");
    Ok(())
}

/// Stops accepting client connections. Existing ones stay open.
pub async fn suspend_listeners(process: &dyn Process, actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    process.suspend_listeners().await?;
    tracing::info!(%actor, "client listeners suspended");
    Ok(())
}

/// Accepts client connections again.
pub async fn resume_listeners(process: &dyn Process, actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    process.resume_listeners().await?;
    tracing::info!(%actor, "client listeners resumed");
    Ok(())
}
