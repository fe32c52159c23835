//! Waits until a queue runs with the arguments in its record.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use crate::Broker;
use crate::operations::admin::AdminError;

/// Asks the leader of a group whether its queue has the settings of the latest metadata.
const CONFIGURE: Method<u64, bool> = Method::json("queues/configure");
/// Outlasts several elections.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long one leader has to reply, before the queue's leader is looked up again.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Broker {
    /// Returns once a queue runs with the arguments that are stored for it.
    #[warren_env::boxed]
    pub async fn await_arguments(&self, queue: &QueueTarget) -> Result<(), AdminError> {
        let applied = async {
            while !self.configure_at_leader(queue).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let outcome = tokio::time::timeout(APPLY_TIMEOUT, applied).await;
        outcome.map_err(|_| AdminError::ArgumentsPending(queue.name.to_string()))
    }

    async fn configure_at_leader(&self, queue: &QueueTarget) -> bool {
        match self.router.locate_leader(queue, CALL_TIMEOUT).await {
            Some(node) if node == self.me() => self.configure_here(queue.group).await,
            Some(node) => CONFIGURE.ask(&self.transport, node, &queue.group.0, CALL_TIMEOUT).await.unwrap_or(false),
            None => false,
        }
    }

    async fn configure_here(&self, group: GroupId) -> bool {
        // Without the fence, a node that is behind would find that the queue agrees with the old record.
        let is_configured = self.metadata.fence(CALL_TIMEOUT).await.is_ok() && self.hosts.configure(group).await;
        if is_configured {
            // Like a policy, an argument can raise the queue's target group size.
            self.replicas.may_grow().notify_one();
        }
        is_configured
    }

    pub(crate) fn register_argument_calls(self: &Arc<Self>, calls: &PeerCalls) {
        CONFIGURE.serve(calls, self, |broker, group| async move { Ok(broker.configure_here(GroupId(group)).await) });
    }
}
