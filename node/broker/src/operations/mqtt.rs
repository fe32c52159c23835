//! What MQTT needs beyond declares and binds: it writes a queue and its bindings in one metadata command.

use std::sync::Arc;

use warren_metastore::records::{Queue, QueueKind, SessionOwner};

use super::{Context, QueueSpec};
use crate::node::Broker;
use crate::queue_rpc::client_ids::{Claim, Takeover};

impl Broker {
    /// Takes an MQTT client identifier, and waits until other connections that had it have ended.
    pub async fn claim_client_id(&self, vhost: Arc<str>, client_id: Arc<str>, order: Takeover) -> Claim {
        let nodes = self.metadata.nodes().iter().map(|node| node.id).collect();
        self.links.claim(nodes, (vhost, client_id), order).await
    }

    /// Ends this node's connections of a client identifier whose epochs are below `epoch`, without their wills, and
    /// returns whether any is left. Later claims get a higher epoch.
    pub fn end_older_claims(&self, vhost: &str, client_id: &str, epoch: u64) -> bool {
        self.links.end_older_claims(&(vhost.into(), client_id.into()), epoch)
    }

    /// Places a new queue and returns its record. The caller checks permissions and limits, and writes it.
    pub fn plan_queue(&self, cx: &Context, kind: QueueKind, spec: &QueueSpec) -> Queue {
        let owner = SessionOwner { node: self.me, incarnation: self.sessions.incarnation(), connection: cx.connection };
        self.new_queue(&cx.vhost, &cx.user.name, kind, spec, spec.exclusive.then_some(owner))
    }
}
