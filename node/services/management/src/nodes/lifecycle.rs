//! Stopping, starting and resetting a node, and joining a cluster.
//!
//! These operations return before the process restarts. The caller then polls until the node reports the [`Expected`]
//! state and incarnation.

use std::time::Duration;

use serde::Serialize;
use warren_broker::membership::contacts::{configured_first, contacts};
use warren_broker::membership::formation::Peer;
use warren_broker::membership::identity_file::NodeIdentity;
use warren_broker::membership::join::{self, Joined};
use warren_broker::membership::reset_or_join::PendingResetOrJoin;
use warren_raft::transport::{CallError, CallTarget};

use crate::forget::LastReplica;
use crate::peer_commands::FORGET_NODE;
use crate::wire::Request;
use crate::{Actor, App, Cause, Code, Error, Process, Progress, Result, Transition, peers};

/// Longest wait for the cluster to remove a node that is being reset.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(300);

/// The state that the node has once the operation is complete.
#[derive(Debug, Clone, Serialize)]
pub struct Expected {
    /// The state of its app.
    pub app: App,
    /// Its incarnation, which a reset or join changes.
    pub incarnation: u64,
    /// Its process id, which a restart keeps.
    pub pid: u32,
    /// Names the durable queues that were deleted with the node's data.
    pub warnings: Vec<String>,
}

/// Shuts the node down.
pub fn stop(process: &dyn Process, actor: &Actor) -> Result<()> {
    actor.require_administrator()?;
    tracing::info!(%actor, "shutdown requested");
    process.request(Transition::Exit);
    Ok(())
}

/// Stops or starts the app, unless it is in that state already.
pub fn set_app(process: &dyn Process, actor: &Actor, app: App) -> Result<Expected> {
    actor.require_administrator()?;
    if process.app() != app {
        match app {
            App::Started => tracing::info!(%actor, "start_app requested"),
            App::Stopped => tracing::info!(%actor, "stop_app requested"),
        }
        process.request(Transition::Restart(app));
    }
    Ok(Expected { app, incarnation: process.identity().incarnation, pid: std::process::id(), warnings: Vec::new() })
}

/// Leaves the cluster and deletes all of the node's data. The app must be stopped.
///
/// The peers apply `last`. A node without peers is reset regardless, so the caller checks its queues.
#[warren_env::boxed]
pub async fn reset(process: &dyn Process, actor: &Actor, last: LastReplica, timeout: Duration) -> Result<Expected> {
    actor.require_administrator()?;
    let name = process.own().name;
    if process.app() != App::Stopped {
        return Err(Error::new(
            Code::WrongState,
            format!("the app of node {name} must be stopped for this: see stop_app"),
        ));
    }
    let others = configured_first(known_peers(process), &process.configured_peers());
    let (next, warnings) = if others.is_empty() {
        (PendingResetOrJoin::blank_after_last(process.identity()), Vec::new())
    } else {
        (PendingResetOrJoin::blank(&name), leave(process, &others, last, timeout.min(LEAVE_TIMEOUT)).await?)
    };
    tracing::info!(%actor, "resetting node");
    Ok(Expected { warnings, ..restart_as(process, &next)? })
}

/// Joins the cluster of `member`, discarding this node's data. Returns `None` if the node is in that cluster already.
#[warren_env::boxed]
pub async fn join_cluster(
    process: &dyn Process,
    actor: &Actor,
    member: &Peer,
    timeout: Duration,
) -> Result<Option<Expected>> {
    actor.require_administrator()?;
    let transport = process.transport()?;
    let peers = known_peers(process);
    let flags = process.blank_flags().inventory().as_reset();
    match join::join(&identity(process), &peers, &flags, &process.own(), member, timeout, &transport).await? {
        Joined::Already => Ok(None),
        Joined::Now(next) => {
            tracing::info!(%actor, member = member.name, "joining cluster");
            restart_as(process, &next).map(Some)
        }
    }
}

/// Whether [`join_cluster`] would discard this node's data. Fails where its checks would, and changes nothing.
#[warren_env::boxed]
pub async fn would_join(process: &dyn Process, member: &Peer) -> Result<bool> {
    let transport = process.transport()?;
    Ok(join::check(&identity(process), &known_peers(process), &process.own(), member, &transport).await?.is_some())
}

/// The node's identity, with the cluster that it may have formed since it read that.
fn identity(process: &dyn Process) -> NodeIdentity {
    let mut identity = process.identity().clone();
    if let Ok(broker) = process.broker() {
        identity.cluster = Some(broker.cluster().clone());
    }
    identity
}

/// The other nodes of the cluster: from the metadata, else as last saved, else the initial members.
pub fn known_peers(process: &dyn Process) -> Vec<Peer> {
    let mut known = match (process.broker(), &process.identity().cluster) {
        (Ok(broker), _) => broker.peers(),
        (Err(_), None) => return Vec::new(),
        (Err(_), Some(cluster)) => {
            let initial_members = cluster.initial_members.iter();
            let initial_members =
                || initial_members.map(|f| Peer { name: f.name.clone(), address: f.address.clone() }).collect();
            Some(contacts(&process.data())).filter(|noted| !noted.is_empty()).unwrap_or_else(initial_members)
        }
    };
    let own = process.own().name;
    known.retain(|peer| peer.name != own);
    known
}

fn restart_as(process: &dyn Process, next: &PendingResetOrJoin) -> Result<Expected> {
    next.store(&process.data())
        .map_err(|error| Error::internal(format!("failed to save the pending reset or join: {error}")))?;
    process.request(Transition::Restart(process.app()));
    Ok(Expected { app: process.app(), incarnation: next.incarnation(), pid: std::process::id(), warnings: Vec::new() })
}

/// Asks one peer after the other to remove this node. Returns that peer's warnings.
async fn leave(process: &dyn Process, others: &[Peer], last: LastReplica, timeout: Duration) -> Result<Vec<String>> {
    let transport = process.transport()?;
    let reset = (process.own().name, last);
    let mut why = String::new();
    for peer in others {
        let request = Request { node: peer.name.clone(), ..FORGET_NODE.request(&reset) };
        let target = CallTarget::Address(peer.address.clone());
        match peers::call(&transport, target, FORGET_NODE.name, request, timeout, &Progress::default()).await {
            Ok(Some(reply)) => return Ok(serde_json::from_value(reply["warnings"].clone()).unwrap_or_default()),
            Ok(None) => why = format!("{}: malformed reply", peer.name),
            Err(CallError::Failed { code, message }) => match Error::from_wire(&code, message) {
                // An earlier attempt has already removed this node.
                Error { cause: Some(Cause::NotMember), .. } => return Ok(Vec::new()),
                error if error.code == Code::Timeout || error.cause == Some(Cause::NeedsForce) => return Err(error),
                error => why = format!("{}: {error}", peer.name),
            },
            Err(error) => why = format!("{}: {error}", peer.name),
        }
    }
    Err(Error::new(Code::Unavailable, format!("failed to leave the cluster, and nothing was deleted: {why}")))
}
