//! What consistency tests ask of a node: registers, lists and counters over the real metadata group, the state of every
//! Raft group, and failpoints. Only in a node that was built to be tested.
//!
//! A caller must be able to tell what certainly did not happen: `FAILED_PRECONDITION`, `ABORTED` and `INVALID_ARGUMENT`
//! say that. After `UNAVAILABLE` and `DEADLINE_EXCEEDED` the outcome is unknown.

mod groups;
mod registers;

use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tonic::{Request, Response, Status, async_trait};
use warren_cluster::metadata::WriteError;
use warren_metastore::machine::{Reply, Write};
use warren_metastore::tree::MetaError;
use warren_proto::ids::GroupId;
use warren_proto::test_service as proto;
use warren_raft::defect::Defect;
use warren_raft::transport::MetaKv;

use crate::node::Broker;
use registers::{Register, Txn, register};

/// Longest time for a call.
const LIMIT: Duration = Duration::from_secs(5);

/// Replies to the tests for one node.
pub struct TestService {
    broker: Weak<Broker>,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl TestService {
    /// For this node's broker, which it does not keep alive.
    pub fn new(broker: &Arc<Broker>) -> Self {
        TestService { broker: Arc::downgrade(broker) }
    }

    fn broker(&self) -> Result<Arc<Broker>, Status> {
        self.broker.upgrade().ok_or_else(|| Status::unavailable("the node stops"))
    }

    async fn write(&self, write: Write) -> Result<Reply, Status> {
        self.try_write(write).await?.map_err(refused)
    }

    /// A write that the tree may refuse: only then is it sure that it was not done.
    async fn try_write(&self, write: Write) -> Result<Result<Reply, MetaError>, Status> {
        let broker = self.broker()?;
        match in_time(broker.metadata().write_within(write, LIMIT)).await? {
            Ok(reply) => Ok(Ok(reply)),
            Err(WriteError::Refused(why)) => Ok(Err(why)),
            Err(error @ (WriteError::NoQuorum | WriteError::Standby)) => Err(Status::aborted(error.to_string())),
            Err(error @ (WriteError::Timeout | WriteError::Slow)) => Err(Status::deadline_exceeded(error.to_string())),
        }
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> Result<T, Status> {
    tokio::time::timeout(LIMIT, work).await.map_err(|_| Status::deadline_exceeded("no answer in time"))
}

fn refused(why: MetaError) -> Status {
    Status::failed_precondition(why.to_string())
}

#[async_trait]
impl MetaKv for TestService {
    async fn get(&self, request: Request<proto::GetRequest>) -> RpcResult<proto::GetReply> {
        let request = request.into_inner();
        let path = register(&request.key)?;
        let broker = self.broker()?;
        if request.mode() == proto::ReadMode::Linearizable && !Defect::LocalReads.is_injected() {
            let fenced = broker.metadata().fence(LIMIT).await;
            fenced.map_err(|error| Status::deadline_exceeded(error.to_string()))?;
        }
        let tree = broker.metadata().tree();
        let found = tree.node(&path).map(|node| Register::of(&node.info())).unwrap_or_default();
        Ok(Response::new(proto::GetReply { value: found.value, version: found.version }))
    }

    async fn put(&self, request: Request<proto::PutRequest>) -> RpcResult<proto::WriteReply> {
        let request = request.into_inner();
        let reply = self.write(registers::put(register(&request.key)?, request.value)).await?;
        Ok(Response::new(proto::WriteReply { done: true, version: registers::written(&reply)? }))
    }

    async fn cas(&self, request: Request<proto::CasRequest>) -> RpcResult<proto::WriteReply> {
        let request = request.into_inner();
        let swap = registers::swap(register(&request.key)?, request.expected_version, request.value);
        let (done, version) = match self.try_write(swap).await? {
            Ok(reply) => (true, registers::written(&reply)?),
            Err(MetaError::MismatchingNode { node, .. }) => (false, Register::of(&node).version),
            Err(MetaError::NodeNotFound { .. }) => (false, 0),
            Err(why) => return Err(refused(why)),
        };
        Ok(Response::new(proto::WriteReply { done, version }))
    }

    async fn delete(&self, request: Request<proto::DeleteRequest>) -> RpcResult<proto::WriteReply> {
        self.write(registers::delete(register(&request.into_inner().key)?)).await?;
        Ok(Response::new(proto::WriteReply { done: true, version: 0 }))
    }

    async fn txn(&self, request: Request<proto::TxnRequest>) -> RpcResult<proto::TxnReply> {
        let txn = Txn::new(request.into_inner().ops)?;
        let reply = self.write(txn.write()).await?;
        Ok(Response::new(proto::TxnReply { results: txn.results(&reply)? }))
    }

    async fn add(&self, request: Request<proto::AddRequest>) -> RpcResult<proto::AddReply> {
        let proto::AddRequest { key, delta } = request.into_inner();
        let reply = self.write(registers::add(registers::counter(&key)?, delta)).await?;
        Ok(Response::new(proto::AddReply { value: registers::counted(&reply, delta)? }))
    }

    async fn fence(&self, _: Request<proto::FenceRequest>) -> RpcResult<proto::FenceReply> {
        let broker = self.broker()?;
        let fenced = broker.metadata().fence(LIMIT).await;
        fenced.map_err(|error| Status::deadline_exceeded(error.to_string()))?;
        let status = broker.metadata().host().and_then(|host| host.status(GroupId::METADATA));
        let index = status.ok_or_else(|| Status::unavailable("the metadata group is not open"))?.applied;
        Ok(Response::new(proto::FenceReply { index }))
    }

    async fn groups(&self, request: Request<proto::GroupsRequest>) -> RpcResult<proto::GroupsReply> {
        let broker = self.broker()?;
        let groups = in_time(groups::local(&broker, request.into_inner().digest)).await?;
        Ok(Response::new(proto::GroupsReply { groups }))
    }

    async fn failpoint(&self, request: Request<proto::FailpointRequest>) -> RpcResult<proto::FailpointReply> {
        let proto::FailpointRequest { name, action } = request.into_inner();
        set_failpoint(&name, &action)?;
        tracing::warn!(name, action, "a failpoint was set");
        Ok(Response::new(proto::FailpointReply {}))
    }
}

#[cfg(feature = "failpoints")]
fn set_failpoint(name: &str, action: &str) -> Result<(), Status> {
    warren_raft::failpoint::set(name, action).map_err(|error| Status::invalid_argument(error.reason))
}

#[cfg(not(feature = "failpoints"))]
fn set_failpoint(_: &str, _: &str) -> Result<(), Status> {
    Err(Status::unimplemented("this node was built without failpoints"))
}
