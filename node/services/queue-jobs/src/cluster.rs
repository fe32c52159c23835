//! Starts, lists and cancels jobs through any node. That node checks the permissions, since only it knows the user.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::access::{Permission, Resource};
use warren_broker::operations::admin::check_unprotected;
use warren_management::peer_commands::PeerCommand;
use warren_management::wire::Request;
use warren_management::{Actor, Error, Listing, Progress, Result, peers};
use warren_metastore::records::QueueKind;
use warren_proto::ids::NodeId;

use crate::error::JobError;
use crate::job::Job;
use crate::owner::Owner;
use crate::registry::{Registry, check_idle};
use crate::spec::{Action, Spec};
use crate::{sender, worker};

/// The admin command with which nodes reach each other's jobs.
pub const COMMAND: &str = "local_queue_jobs";
/// Starts or cancels a job in a virtual host.
const CHANGE: PeerCommand<(String, Call), Job> =
    PeerCommand::new(COMMAND, |(vhost, call): &(String, Call)| call.request(vhost));
/// A node's jobs in a virtual host.
const LIST: PeerCommand<String, Vec<Job>> = PeerCommand::new(COMMAND, |vhost: &String| Call::List.request(vhost));
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a batch whose targets and source both time out.
const CALL_TIMEOUT: Duration = Duration::from_secs(50);

/// What one node asks of another.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Start { queue: String, owner: Box<Owner>, spec: Spec },
    List,
    Cancel { id: String },
}

impl Call {
    fn request(&self, vhost: &str) -> Request {
        Request { vhost: vhost.to_owned(), ..Request::default() }.with("call", json!(self))
    }

    async fn at(self, broker: &Arc<Broker>, node: NodeId, vhost: &str) -> Result<Job> {
        if node == broker.me() {
            return serde_json::from_value(serve(broker, &self.request(vhost)).await?).map_err(Error::internal);
        }
        peers::forward(broker, node, CHANGE, &(vhost.to_owned(), self), CALL_TIMEOUT, &Progress::default()).await
    }
}

/// Serves [`COMMAND`].
#[warren_env::boxed]
pub async fn serve(broker: &Arc<Broker>, request: &Request) -> Result<Value> {
    let call =
        serde_json::from_value(request.args.get("call").cloned().unwrap_or_default()).map_err(Error::internal)?;
    let job = match call {
        Call::Start { queue, owner, spec } => {
            let queue = broker.topology().existing_queue(&request.vhost, &queue)?;
            worker::spawn(broker, queue, *owner, spec).await?
        }
        Call::List => return Ok(json!(broker.service::<Registry>().list(&request.vhost))),
        Call::Cancel { id } => broker.service::<Registry>().cancel(&id).await?,
    };
    Ok(json!(job))
}

/// Starts a job. A user needs what a client would: read permission on the queue and, except for a deletion, write
/// permission on the default exchange.
#[warren_env::boxed]
pub async fn start(broker: &Arc<Broker>, actor: &Actor, vhost: &str, queue: &str, spec: Spec) -> Result<Job> {
    let source = broker.topology().authorised_queue(actor, Permission::Read, vhost, queue).await?;
    match (spec.action, actor) {
        (Action::Delete, _) => check_unprotected(broker.metadata(), &source.record())?,
        (_, Actor::User(user)) => broker.access().check(user, vhost, Permission::Write, Resource::Exchange("")).await?,
        (_, Actor::Operator | Actor::Internal) => {}
    }
    broker.check_not_standby(vhost)?;
    spec.check()?;
    if !matches!(source.kind, QueueKind::Classic | QueueKind::Quorum) {
        return Err(JobError::QueueType { queue: queue.to_owned(), kind: source.kind.name() }.into());
    }
    if let Some(to) = &spec.to {
        sender::target(broker, &source, to).map_err(JobError::from)?;
    }
    // Look for a running job on all nodes, since a job stays on its node when the queue's leader moves.
    check_idle(&gather(broker, vhost).await.items, vhost, queue)?;
    let leader = broker.router().responsive_leader(&source, LOOKUP_TIMEOUT).await.ok_or(JobError::NoLeader)?;
    Call::Start { queue: queue.to_owned(), owner: Box::new(Owner::of(actor, broker)), spec }
        .at(broker, leader, vhost)
        .await
}

async fn gather(broker: &Broker, vhost: &str) -> Listing<Job> {
    let own = broker.service::<Registry>().list(vhost);
    let mut jobs = peers::list(broker, own, LIST, &vhost.to_owned(), LOOKUP_TIMEOUT).await;
    jobs.items.sort_by_key(|job| Reverse(job.started_at));
    jobs
}

/// The running and recent jobs on the queues that the actor may read, the newest first.
#[warren_env::boxed]
pub async fn list(broker: &Broker, actor: &Actor, vhost: &str) -> Result<Listing<Job>> {
    broker.accounts().existing_vhost(vhost)?;
    let mut jobs = gather(broker, vhost).await;
    if matches!(actor, Actor::User(_)) {
        for job in std::mem::take(&mut jobs.items) {
            if broker.topology().authorised_queue(actor, Permission::Read, vhost, &job.queue).await.is_ok() {
                jobs.items.push(job);
            }
        }
    }
    Ok(jobs)
}

/// A queue's job with this id, or without one its latest.
#[warren_env::boxed]
pub async fn find(broker: &Broker, actor: &Actor, vhost: &str, queue: &str, id: Option<&str>) -> Result<Job> {
    let Listing { items, unresponsive } = list(broker, actor, vhost).await?;
    let found = items.into_iter().filter(|job| job.queue == queue && id.is_none_or(|id| job.id == id));
    // Prefer a running job: it is always the latest, even if the nodes' clocks say otherwise.
    match found.min_by_key(|job| job.finished_at.is_some()) {
        Some(job) if id.is_some() || job.finished_at.is_none() || unresponsive.is_empty() => Ok(job),
        _ if unresponsive.is_empty() => Err(JobError::Unknown.into()),
        _ => Err(JobError::Unresponsive { nodes: unresponsive }.into()),
    }
}

/// Stops the job that [`find`] finds, and returns it once it has ended.
#[warren_env::boxed]
pub async fn cancel(broker: &Arc<Broker>, actor: &Actor, vhost: &str, queue: &str, id: Option<&str>) -> Result<Job> {
    let Job { id, node, .. } = find(broker, actor, vhost, queue, id).await?;
    tracing::info!(%actor, id, queue, vhost, "cancelling queue job");
    Call::Cancel { id }.at(broker, NodeId::of_name(&node), vhost).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_those_of_released_nodes() {
        let vhost = "v".to_owned();
        let list = serde_json::to_string(&LIST.request(&vhost)).unwrap();
        assert_eq!(list, r#"{"node":"","args":{"call":"list"},"vhost":"v","columns":[],"timeout_ms":0}"#);
        let cancel = CHANGE.request(&(vhost, Call::Cancel { id: "j".to_owned() }));
        assert_eq!(cancel.args["call"], json!({"cancel": {"id": "j"}}));
    }
}
