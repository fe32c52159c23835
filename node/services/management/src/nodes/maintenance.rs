//! Maintenance mode, and suspending the client listeners.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use warren_broker::events::EventKind;
use warren_broker::{Broker, CloseReason, HoldReason};
use warren_proto::table::FieldTable;

use crate::wire::Request;
use crate::{Actor, Code, Error, Process, ProcessFuture, Result};

/// How long clients may take to complete the close handshake. Their commits finish first.
const CLOSE_TIMEOUT: Duration = CloseReason::TIMEOUT;
/// How long a connection stays open while it is behind an authorisation backend. It exceeds the default timeout of an
/// HTTP check, and still lets a drain end within the 30 s that the chart's stop hook gives it.
const BACKEND_GRACE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between comparisons of the node with its stored state.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);
/// How long a stop hook's drain waits for the metadata. It is longer than an election takes.
const STOP_HOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a drain waits for held clients, and for publishes of closed channels that are not being sent.
const BACKLOG_PATIENCE: Duration = Duration::from_secs(10);
/// Queues that a drain names as still led by the node.
const MAX_NAMED: usize = 100;
/// The option of `drain` and `rolling_restart` that selects [`BlockedClients::Close`].
pub const CLOSE_BLOCKED: &str = "close-blocked";

/// What a drain does about clients that an alarm or a quota blocks. Closing them discards their unread publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockedClients {
    /// The drain is refused unless their block ends soon.
    Refuse,
    /// They are closed like all other clients.
    Close,
}

impl BlockedClients {
    /// The choice that a command makes with or without [`CLOSE_BLOCKED`].
    pub fn of(request: &Request) -> Self {
        if request.flag(CLOSE_BLOCKED) { Self::Close } else { Self::Refuse }
    }
}

/// The part of a [`Process`] that maintenance mode uses. A simulated node has only this part.
pub trait Drainable: Sync {
    /// See [`Process::broker`].
    fn broker(&self) -> Result<&Arc<Broker>>;
    /// See [`Process::require_client_listeners`].
    fn require_client_listeners(&self) -> Result<()>;
    /// See [`Process::suspend_listeners`].
    fn suspend_listeners(&self) -> ProcessFuture<'_>;
    /// See [`Process::resume_listeners`].
    fn resume_listeners(&self) -> ProcessFuture<'_>;
}

impl<P: Process + ?Sized> Drainable for P {
    fn broker(&self) -> Result<&Arc<Broker>> {
        Process::broker(self)
    }

    fn require_client_listeners(&self) -> Result<()> {
        Process::require_client_listeners(self)
    }

    fn suspend_listeners(&self) -> ProcessFuture<'_> {
        Process::suspend_listeners(self)
    }

    fn resume_listeners(&self) -> ProcessFuture<'_> {
        Process::resume_listeners(self)
    }
}

/// The result of draining a node.
#[derive(Debug, Clone, Serialize)]
pub struct Drained {
    /// Leaders transferred to other nodes.
    pub moved: usize,
    /// Leaders that could not be transferred.
    pub kept: usize,
    /// Connections that did not close in time.
    pub connections: usize,
    /// Names the queues whose leaders stayed, and counts the blocked connections that were closed.
    pub warnings: Vec<String>,
}

/// Marks the node as under maintenance, then closes its clients and transfers its leaders as far as possible.
#[warren_env::boxed]
pub async fn drain(process: &(impl Drainable + ?Sized), actor: &Actor, blocked: BlockedClients) -> Result<Drained> {
    actor.require_administrator()?;
    process.require_client_listeners()?;
    let broker = process.broker()?;
    // Declare the restart first, because a stop hook goes on to stop the node even if the drain times out.
    if broker.config().drain_announces_restart {
        broker.maintenance().expect_back();
    }

    // An operator's drain is refused before it has changed anything. A stop hook's node stops anyway.
    if broker.maintenance().stopping_since().is_none() {
        await_publishes(broker, blocked, "The node was not drained").await?;
    }

    let mut drained = broker.maintenance().drained().lock().await;
    mark(broker).await?;
    tracing::info!(%actor, "entering maintenance mode");
    // Wait for shovels and federation links, which stop by themselves, before closing client connections. Those that
    // are connected to this node still need their confirms.
    await_closed(|| broker.parameters().extension().is_none_or(|extension| extension.worker_states().is_empty())).await;
    let blocked = count_blocked(broker);
    let staying = shut_out_clients(process, broker).await?;
    *drained = true;
    drop(drained);
    await_closed(|| broker.sessions().connection_count() <= staying).await;
    let connections = broker.sessions().connection_count().saturating_sub(staying);
    let leaders = broker.maintenance().hand_over().await;
    // The connections that have just closed may have left more.
    await_backlogs(broker, "The node is in maintenance mode, but must not be stopped yet").await?;
    tracing::info!(moved = leaders.moved, kept = leaders.kept, connections, "node drained");

    let mut warnings = name_kept(broker);
    if blocked > 0 {
        tracing::warn!(connections = blocked, "closed blocked connections; their waiting publishes were not taken");
        warnings.push(format!(
            "an alarm or a quota had blocked {blocked} of the closed connections: their waiting publishes were not taken"
        ));
    }
    Ok(Drained { moved: leaders.moved, kept: leaders.kept, connections, warnings })
}

/// The number of connections that an alarm or a quota blocks.
fn count_blocked(broker: &Broker) -> usize {
    broker.connections().list().iter().filter(|connection| connection.is_blocked()).count()
}

/// Whether a client is held behind publishes for an absent node. Clients of busy queues show the same hold reason, but
/// their input is about to be read.
fn has_held_client(broker: &Broker) -> bool {
    let budget = broker.sessions().budget();
    if budget.held_publishes.used() == 0 {
        return false;
    }

    // A publish can also wait before it reaches its session: for room in a backlog, or as a large message that is half
    // received. Any held client may then be the one that waits.
    let waits_before_session = broker.router().may_lack_room() || budget.intake.has_paused();
    let holding = broker.sessions().holding_connections();
    broker.connections().list().iter().any(|connection| {
        connection.hold_reason() == Some(HoldReason::Queues)
            && (waits_before_session || holding.contains(&connection.id))
    })
}

/// Waits while clients are blocked, or held behind publishes for an absent node. Closing them would discard the rest of
/// their input.
async fn await_held_clients(broker: &Broker, blocked: BlockedClients, consequence: &str) -> Result<()> {
    let deadline = Instant::now() + BACKLOG_PATIENCE;
    loop {
        let error = if has_held_client(broker) {
            refusal("clients of this node have sent publishes that wait for an unavailable queue", consequence)
        } else if blocked == BlockedClients::Refuse
            && let count @ 1.. = count_blocked(broker)
        {
            // An alarm may end only with a restart, and a quota is in its tenant's hands, so name the way out.
            let text = format!(
                "an alarm or a quota blocks {count} of this node's connections, which may have unread publishes. \
                 {consequence}: clear the alarm or raise the quota, or give them up with --{CLOSE_BLOCKED}"
            );
            Error::new(Code::Unavailable, text)
        } else {
            return Ok(());
        };

        if Instant::now() >= deadline {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn refusal(cause: &str, consequence: &str) -> Error {
    Error::new(Code::Unavailable, format!("{cause}. {consequence}: try again once that has ended"))
}

/// Waits until closing the node's clients and stopping it would lose no waiting publish. If it still would, the error
/// names the `consequence`.
pub async fn await_publishes(broker: &Broker, blocked: BlockedClients, consequence: &str) -> Result<()> {
    await_held_clients(broker, blocked, consequence).await?;
    await_backlogs(broker, consequence).await
}

/// Waits until the publishes of closed channels have reached their queues. If an obstacle keeps a publish here, returns
/// an error that names the obstacle and the `consequence`.
async fn await_backlogs(broker: &Broker, consequence: &str) -> Result<()> {
    let left = broker.router().await_backlogs(BACKLOG_PATIENCE).await;
    let Some((queue, obstacle)) = left.iter().find_map(|kept| Some((&kept.queue, kept.obstacle.as_ref()?))) else {
        return Ok(());
    };
    let (name, vhost) = (&queue.name, &queue.vhost);
    let cause =
        format!("this node holds the only copy of publishes for queue '{name}' in vhost '{vhost}', and {obstacle}");
    Err(refusal(&cause, consequence))
}

/// Stores the node's maintenance mode. If the node has announced its stop, a failed write is ignored: the last nodes of
/// a stopping cluster have no majority, and the announcement already tells the peers not to count on this node.
async fn mark(broker: &Broker) -> Result<()> {
    let maintenance = broker.maintenance();
    if maintenance.stopping_since().is_none() {
        return Ok(maintenance.begin_maintenance().await?);
    }
    if !matches!(tokio::time::timeout(STOP_HOOK_TIMEOUT, maintenance.begin_maintenance()).await, Ok(Ok(()))) {
        tracing::warn!("failed to store maintenance mode; draining for the announced stop");
        maintenance.set_abstains(true);
    }
    Ok(())
}

/// Logs and describes the queues that are still led here, since they may stop with the node.
fn name_kept(broker: &Broker) -> Vec<String> {
    let mut kept = broker.maintenance().led_queues();
    let mut warnings = Vec::new();
    kept.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    for queue in kept.iter().take(MAX_NAMED) {
        let name = &*queue.name;
        let vhost = &*queue.vhost;
        tracing::warn!(queue = name, vhost, "leader stays on the drained node");
        warnings
            .push(format!("queue '{name}' in vhost '{vhost}' is still led by this node: no other member took over"));
    }
    if kept.len() > MAX_NAMED {
        warnings.push(format!(
            "{} more queues are still led by this node: see list_queues --local",
            kept.len() - MAX_NAMED
        ));
    }
    warnings
}

async fn await_closed(is_closed: impl Fn() -> bool) {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while !is_closed() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends maintenance mode.
#[warren_env::boxed]
pub async fn revive(process: &(impl Drainable + ?Sized), actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    process.require_client_listeners()?;
    let mut drained = process.broker()?.maintenance().drained().lock().await;
    process.broker()?.maintenance().end_maintenance().await?;
    process.resume_listeners().await?;
    *drained = false;
    tracing::info!(%actor, "left maintenance mode");
    Ok(())
}

/// Keeps the node in its stored state: the write of a `drain` or `revive` that timed out may still commit.
#[warren_env::boxed]
pub async fn follow(process: &(impl Drainable + ?Sized)) -> ! {
    loop {
        warren_env::tick::sleep(FOLLOW_INTERVAL).await;
        if let Err(error) = apply_stored_state(process).await {
            tracing::warn!(%error, "failed to apply the stored maintenance state");
        }
    }
}

async fn apply_stored_state(process: &(impl Drainable + ?Sized)) -> Result<()> {
    let broker = process.broker()?;
    let mut drained = broker.maintenance().drained().lock().await;
    let is_about_to_stop = *drained && broker.maintenance().stopping_since().is_some();
    let marked = is_about_to_stop || broker.maintenance().is_in_maintenance();
    if marked != *drained {
        broker.maintenance().set_abstains(marked);
        if marked {
            shut_out_clients(process, broker).await?;
        } else {
            process.resume_listeners().await?;
        }
        *drained = marked;
        tracing::info!(maintenance = marked, "applied the stored maintenance state");
    }
    Ok(())
}

/// Closes the listeners and asks connections to close. Returns how many are exempt.
async fn shut_out_clients(process: &(impl Drainable + ?Sized), broker: &Broker) -> Result<usize> {
    process.suspend_listeners().await?;
    let (staying, mut leaving): (Vec<_>, Vec<_>) =
        broker.connections().list().into_iter().partition(|connection| connection.ignores_maintenance());

    let deadline = Instant::now() + BACKEND_GRACE;
    loop {
        let is_overdue = Instant::now() >= deadline;
        for connection in leaving.extract_if(.., |connection| is_overdue || !connection.is_behind_backend()) {
            broker.sessions().close_connection(connection.id, CloseReason::Maintenance);
        }
        if leaving.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    broker.metadata().events().emit(EventKind::MaintenanceConnectionsClosed, FieldTable::new);
    Ok(staying.len())
}

/// Stops accepting client connections. Existing ones stay open.
#[warren_env::boxed]
pub async fn suspend_listeners(process: &(impl Drainable + ?Sized), actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    process.suspend_listeners().await?;
    tracing::info!(%actor, "client listeners suspended");
    Ok(())
}

/// Accepts client connections again.
#[warren_env::boxed]
pub async fn resume_listeners(process: &(impl Drainable + ?Sized), actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    process.resume_listeners().await?;
    tracing::info!(%actor, "client listeners resumed");
    Ok(())
}
