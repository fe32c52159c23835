//! Resolves direct reply-to addresses, and finds out whether their requester is still there. Only the requester's node
//! knows that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_cluster::metadata::Metadata;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls, Refusal};
use warren_error::BrokerError;
use warren_proto::ids::SessionRef;
use warren_queue_host::direct_reply::{IssuedAddress, ReplyAddress};
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_queue_host::session::registry::Sessions;
use warren_raft::transport::Transport;

const IS_ALIVE: Method<Bytes, bool> = Method::new("addresses/reply-address", Codec::RAW, Codec::JSON);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks the addresses of direct replies.
pub struct ReplyAddresses {
    pub(crate) metadata: Metadata,
    pub(crate) transport: Transport,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) router: Arc<QueueRouter>,
}

impl ReplyAddresses {
    /// Gives a session of this node an address for its consumer of direct replies.
    pub fn issue(&self, session: SessionRef, vhost: &str) -> Result<IssuedAddress, BrokerError> {
        IssuedAddress::new(&self.sessions, session, vhost)
    }

    /// Decodes a direct reply-to address. `None` if the name is no address, belongs to another virtual host, or names
    /// a node that is not in the cluster.
    pub fn reply_address(&self, vhost: &str, name: &[u8]) -> Option<ReplyAddress> {
        // The metadata here may not have heard yet of a peer that has just joined.
        let is_member = |node| self.transport.is_up(node) || self.metadata.has_node(node);
        ReplyAddress::decode(name).filter(|address| address.is_in(vhost) && is_member(address.session.node))
    }

    /// Whether the consumer of an address exists. Assumes so if its node does not reply and is not gone.
    #[warren_env::boxed]
    pub async fn has_requester(&self, address: &ReplyAddress) -> bool {
        address.may_be_alive(&self.router) && Box::pin(self.ask_for_requester(address)).await.unwrap_or(true)
    }

    async fn ask_for_requester(&self, address: &ReplyAddress) -> Option<bool> {
        let node = address.session.node;
        if !self.transport.is_up(node) {
            return None;
        }
        IS_ALIVE.ask(&self.transport, node, &address.encode().into(), CALL_TIMEOUT).await.ok()
    }

    pub(crate) fn register_reply_calls(self: &Arc<Self>, calls: &PeerCalls) {
        IS_ALIVE.serve(calls, self, Self::serve);
    }

    async fn serve(self: Arc<Self>, name: Bytes) -> Result<bool, Refusal> {
        Ok(ReplyAddress::decode(&name).is_some_and(|address| address.has_consumer(&self.sessions)))
    }
}
