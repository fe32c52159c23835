//! What the history says of a request beside its user: the client that sent it, and the messages that it deletes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use warren_proto::ids::GroupId;

tokio::task_local! {
    pub(super) static REQUEST: Option<Arc<RequestDetails>>;
}

/// The client that sent a request. Many programs share one user, so only this tells them apart.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Requester {
    /// The client's end of its connection.
    pub peer: SocketAddr,
    /// The name that the client gave its connection. HTTP clients have none.
    pub connection_name: Option<String>,
}

impl Requester {
    /// The client of the running operation. The command line and the node itself have none.
    pub fn current() -> Option<Self> {
        RequestDetails::current()?.requester.clone()
    }

    /// The client as details of an entry.
    pub fn fields(&self) -> Map<String, Value> {
        let mut fields = Map::new();
        fields.insert("peer_host".to_owned(), self.peer.ip().to_canonical().to_string().into());
        fields.insert("peer_port".to_owned(), self.peer.port().into());
        if let Some(name) = &self.connection_name {
            fields.insert("connection_name".to_owned(), name.as_str().into());
        }
        fields
    }
}

/// The facts that an operation [passes down](super::Attributed::with_details) to the entries of its metadata writes.
#[derive(Debug)]
pub struct RequestDetails {
    pub(super) requester: Option<Requester>,
    /// The number of messages in each queue that is about to be deleted, unless the queue did not answer.
    pub(super) depths: BTreeMap<GroupId, u64>,
}

impl RequestDetails {
    /// `depths` has the number of messages in each queue that the request deletes. `None` if there is nothing to say.
    pub fn of(requester: Option<Requester>, depths: impl IntoIterator<Item = (GroupId, u64)>) -> Option<Arc<Self>> {
        let depths = BTreeMap::from_iter(depths);
        (requester.is_some() || !depths.is_empty()).then(|| Arc::new(RequestDetails { requester, depths }))
    }

    /// The details of the running operation.
    pub fn current() -> Option<Arc<Self>> {
        REQUEST.try_with(Clone::clone).ok().flatten()
    }
}
