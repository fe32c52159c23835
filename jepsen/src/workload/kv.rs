//! A client of the test service.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Status};
use warren_proto::test_service::{GetRequest, PutRequest};

use super::Broken;
use super::OperationError;
use super::caller::{Caller, Failure};
use crate::client::meta_kv::{MetaKv, had_no_effect};
use crate::context::Context;
use crate::host::NodeIndex;

/// Longest time for an operation: more than the node's own limit.
const LIMIT: Duration = Duration::from_secs(7);

/// Whether an operation changes anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// It only reads: without a reply it is as if it had not been.
    Read,
    /// It may change something.
    Write,
}

/// A client with a connection to one node, another one after each error.
pub(super) struct KvClient {
    /// How the history sees it.
    pub caller: Caller,
    connection: Option<MetaKv>,
}

impl KvClient {
    /// The client with that number among those of a workload.
    pub fn new(context: &Arc<Context>, workload: &'static str, slot: usize) -> Self {
        KvClient { caller: Caller::new(context, workload, slot), connection: None }
    }

    /// Waits between two operations, and until there is a connection. `None` if clients are to stop.
    pub async fn next(&mut self) -> Option<()> {
        while self.caller.pace().await {
            if self.connect().await {
                return Some(());
            }
        }
        None
    }

    /// Connects if it is not connected; moves on to another node where that fails.
    pub async fn connect(&mut self) -> bool {
        if self.connection.is_none() {
            let node = self.caller.context.cluster.node(self.caller.node).clone();
            self.connection = node.meta_kv().await.ok();
        }
        if self.connection.is_none() {
            self.caller.move_on();
        }
        self.connection.is_some()
    }

    /// One operation. It is recorded that it was asked for, and why it failed; a reply is for the caller to record.
    pub async fn call<A, F>(
        &mut self,
        f: &str,
        asked: Value,
        access: Access,
        call: impl FnOnce(MetaKv) -> F,
    ) -> Result<A, Failure>
    where
        F: Future<Output = Result<A, Status>>,
    {
        let connection = self.connection.clone().ok_or_else(|| Failure::certain("not connected"))?;
        self.caller.invoke(f, &asked);
        let reply = timeout(LIMIT, call(connection)).await;
        let status = match reply {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("no answer"),
        };
        let certain = access == Access::Read || had_no_effect(&status);
        let failure = Failure { certain, why: format!("{:?}: {}", status.code(), status.message()) };
        self.caller.failed(f, asked, &failure);
        if !had_no_effect(&status) {
            self.connection = None;
            self.caller.move_on();
        }
        Err(failure)
    }
}

/// Makes sure that the nodes have the test service.
pub(super) async fn check_service(context: &Arc<Context>) -> Result<(), Broken> {
    let mut last = String::new();
    for node in context.cluster.members() {
        match get(context, node, "set-up").await {
            Ok(_) => return Ok(()),
            Err(status) if status.code() == Code::Unimplemented => {
                return Err(Broken::NoTestService);
            }
            Err(status) => last = status.to_string(),
        }
    }
    Err(Broken::TestServiceUnreachable { reason: last })
}

async fn get(context: &Arc<Context>, node: NodeIndex, key: &str) -> Result<Option<u64>, Status> {
    let mut kv = context.cluster.node(node).meta_kv().await?;
    let asked = kv.get(GetRequest { key: key.to_owned(), mode: 0 });
    let reply = timeout(LIMIT, asked).await.map_err(|_| Status::deadline_exceeded("no answer"))?;
    Ok(reply?.value)
}

/// Writes a register by way of a node and reads it again.
pub(super) async fn probe(context: &Arc<Context>, node: NodeIndex) -> Result<(), OperationError> {
    let written = context.new_process();
    let key = format!("probe-{node}");
    let put = async {
        let mut kv = context.cluster.node(node).meta_kv().await?;
        kv.put(PutRequest { key: key.clone(), value: written }).await
    };
    timeout(LIMIT, put).await.map_err(|_| OperationError::WriteTimedOut)??;
    match get(context, node, &key).await? {
        Some(found) if found == written => Ok(()),
        found => Err(OperationError::ReadMismatch { written, found }),
    }
}
