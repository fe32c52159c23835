//! Calls between the nodes' services, carried by the admin protocol.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_management::wire::{AREA, Reply, Request};
use warren_management::{Error, Result};
use warren_proto::ids::NodeId;
use warren_raft::transport::CallTarget;

use crate::Service;
use crate::federation::moving::tally::Tallies;
use crate::federation::moving::used::{self, UsedLinks};
use crate::job::JobId;
use crate::placement::LeaseRequest;

/// The admin command that [`serve`] handles.
pub const COMMAND: &str = "local_shovels";
const TIMEOUT: Duration = Duration::from_secs(2);
/// Statuses per reply, which keeps it below the transport's message limit.
pub const PAGE: usize = 500;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Claim {
        node: String,
        claim: LeaseRequest,
    },
    Statuses {
        from: JobId,
    },
    Restart(JobId),
    /// Clients have polled the queues of these links. Needs `warren_0.7.0`.
    Polled(Vec<JobId>),
    /// Asks what the links of cutovers have carried on the node. Needs `warren_0.7.0`.
    Tallies {
        from: JobId,
    },
}

/// Handles a call from another node.
pub fn serve(broker: &Broker, request: &Request) -> Result<Value> {
    handle(broker, serde_json::from_str(request.text("call")?).map_err(Error::internal)?)
}

fn handle(broker: &Broker, call: Call) -> Result<Value> {
    let service = Service::of(broker)?;
    Ok(match call {
        Call::Claim { node, claim } => json!(service.claimant.grant(NodeId::of_name(&node), claim)),
        Call::Statuses { from } => json!(service.page(from, PAGE)),
        Call::Restart(job) => json!(service.restart(job)),
        Call::Polled(links) => {
            service.note_polls(&links);
            Value::Null
        }
        Call::Tallies { from } => {
            // A cutover may ask for its first counts before this node's next round.
            let jobs = service.jobs();
            used::follow_jobs(broker, &jobs);
            json!(broker.service::<Tallies>().page(from, &jobs, &broker.service::<UsedLinks>()))
        }
    })
}

/// `None` if the node refuses, or does not reply in time.
pub async fn call<T: DeserializeOwned>(broker: &Broker, node: NodeId, call: Call) -> Option<T> {
    if node == broker.me() {
        return serde_json::from_value(handle(broker, call).ok()?).ok();
    }
    let payload = serde_json::to_vec(&Request::default().with("call", serde_json::to_string(&call).ok()?)).ok()?;
    let method = format!("{AREA}{COMMAND}");
    let mut replies =
        broker.transport().call(CallTarget::Node(node), &method, bytes::Bytes::from(payload), TIMEOUT).await.ok()?;
    let Reply::Ok(value) = serde_json::from_slice(&replies.next().await?.ok()?).ok()? else { return None };
    // Dropping the call before its end would reset the stream.
    replies.next().await;
    serde_json::from_value(value).ok()
}

pub fn running_nodes(broker: &Broker) -> Vec<NodeId> {
    broker
        .metadata()
        .nodes()
        .iter()
        .map(|node| node.id)
        .filter(|id| *id == broker.me() || broker.queue_transport().is_up(*id))
        .collect()
}
