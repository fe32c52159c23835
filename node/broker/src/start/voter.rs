//! A node whose app is stopped votes for its own removal.
//!
//! A group of two has no majority without either member, not even to remove one. So for the time of its removal the
//! node boots as far as its Raft members. It serves no clients and no classic queues, and leads only while it has to.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use warren_cluster::peer_calls::PeerCalls;
use warren_raft::transport::{CallHandler, Transport};

use super::{Boot, Progress, StartError, membership};
use crate::config::NodeConfig;
use crate::forget::{DISMISS, VOTING};
use crate::node::Broker;

/// Interval between looks for new members, and for leaderships to hand over.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The Raft members of a node that is leaving. A process can start only one, since the databases stay open.
pub struct LeavingVoter {
    broker: Arc<Broker>,
    calls: Arc<PeerCalls>,
}

impl LeavingVoter {
    /// Opens the databases and dials the peers, on the transport that the stopped app has for operators.
    #[warren_env::boxed]
    pub async fn start(
        config: NodeConfig,
        admin: Arc<dyn CallHandler>,
        transport: Transport,
    ) -> Result<LeavingVoter, StartError> {
        let boot = Boot::open_peer_port(config, admin, Some(transport))?;
        let calls = Arc::clone(&boot.calls);
        let silent: Progress = Arc::new(|_: &str| {});
        let broker = Broker::recover(boot, &silent).await?.broker;
        broker.maintenance.set_abstains(true);
        Ok(LeavingVoter { broker, calls })
    }

    /// Votes until the cluster has removed the node.
    #[warren_env::boxed]
    pub async fn vote(&self) -> Result<(), StartError> {
        let broker = &self.broker;
        membership::wait_for_metadata(broker).await?;
        broker.metadata.set_current();
        // Removing this node takes its replicas away. Enter maintenance mode so that policies do not place them here
        // again meanwhile. The node's next boot ends the mode.
        broker.maintenance.begin_maintenance().await?;

        let dismissed = Arc::new(Notify::new());
        DISMISS.serve_stream(&self.calls, &dismissed, |dismissed, (), replies| async move {
            // Reply first, because the dismissal stops the transport.
            replies.send(&true).await;
            dismissed.notify_one();
            Ok(())
        });
        VOTING.serve(&self.calls, &dismissed, |_, ()| async { Ok(true) });

        tokio::select! {
            () = dismissed.notified() => Ok(()),
            () = self.follow_groups() => Ok(()),
        }
    }

    async fn follow_groups(&self) {
        loop {
            // Queues that are declared meanwhile may need a vote too.
            for queue in self.broker.node_removal.queues_with_member(self.broker.me) {
                self.broker.replicas.start_here(&queue.record()).await;
            }
            // Where this node has the longer log, only it can win the election. It then passes the leadership on.
            self.broker.maintenance.hand_over().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the members and the heartbeats. The transport stays open for operators.
    #[warren_env::boxed]
    pub async fn stop(&self) {
        self.broker.stop_hosts().await;
        for (node, ..) in self.broker.transport.peers() {
            self.broker.transport.remove_peer(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_serves_the_names_that_released_nodes_call() {
        assert_eq!([DISMISS.name(), VOTING.name()], ["cluster.dismiss", "cluster.voting"]);
    }
}
