//! Calls between the nodes' services, carried by the admin protocol.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_cluster::peer_calls::Method;
use warren_management::wire::{Reply, Request};
use warren_management::{Error, Result};
use warren_proto::ids::NodeId;

use crate::Service;
use crate::federation::moving::tally::Tallies;
use crate::federation::moving::used::{self, UsedLinks};
use crate::job::JobId;
use crate::placement::LeaseRequest;

/// The admin command that [`serve`] handles.
pub const COMMAND: &str = "local_shovels";
const METHOD: Method<Request, Reply> = Method::json("admin/local_shovels");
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
    /// Clients have polled the queues of these links.
    Polled(Vec<JobId>),
    /// Asks what the links of cutovers have carried on the node.
    Tallies {
        from: JobId,
    },
    /// Asks whether the node's configuration has this static shovel.
    HasStatic(String),
}

impl Call {
    fn request(&self) -> Option<Request> {
        Some(Request::default().with("call", serde_json::to_string(self).ok()?))
    }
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
        Call::HasStatic(name) => json!(service.has_static(&name)),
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
    let request = call.request()?;
    let mut replies = METHOD.ask_stream(broker.transport(), node, &request, TIMEOUT).await.ok()?;
    let Reply::Ok(value) = replies.next().await?.ok()? else { return None };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_those_of_released_nodes() {
        assert_eq!(METHOD.name(), format!("admin/{COMMAND}"));
        let claim = Call::Claim { node: "a".to_owned(), claim: LeaseRequest::default() };
        for (call, sent) in [
            (claim, r#"{"claim":{"node":"a","claim":{"wants":[],"holds":[]}}}"#),
            (Call::Statuses { from: 7 }, r#"{"statuses":{"from":7}}"#),
            (Call::Restart(7), r#"{"restart":7}"#),
            (Call::HasStatic("s".to_owned()), r#"{"has_static":"s"}"#),
            (Call::Polled(vec![7]), r#"{"polled":[7]}"#),
            (Call::Tallies { from: 7 }, r#"{"tallies":{"from":7}}"#),
        ] {
            assert_eq!(call.request().unwrap().text("call"), Ok(sent));
        }
    }
}
