//! Lets a node whose app is stopped vote in Raft again, so that its removal from the cluster can get a majority.

use std::sync::Arc;

use warren_broker::NodeConfig;
use warren_broker::start::LeavingVoter;
use warren_management::forget::VOTE_LEASE;
use warren_management::{App, Transition};
use warren_raft::transport::Transport;

use crate::admin::Admin;
use crate::admin::state::NodeState;

/// Votes once a peer asks for it. Returns only if the removal was given up: a new process then closes the databases,
/// and can be asked again.
pub async fn vote_when_asked(state: &Arc<NodeState>, config: NodeConfig, transport: &Transport) -> Transition {
    state.vote_requested.notified().await;
    tracing::info!("voting for this node's removal from the cluster");

    let admin = Arc::new(Admin(Arc::clone(state)));
    let voter = match LeavingVoter::start(config, admin.clone(), transport.clone()).await {
        Ok(voter) => voter,
        Err(error) => {
            tracing::error!(%error, "failed to start voting");
            return Transition::Restart(App::Stopped);
        }
    };

    let lease = async { while tokio::time::timeout(VOTE_LEASE, state.vote_requested.notified()).await.is_ok() {} };
    let is_removed = tokio::select! {
        voted = voter.vote() => voted.inspect_err(|error| tracing::error!(%error, "failed to vote")).is_ok(),
        () = lease => false,
    };
    transport.on_call(admin);
    voter.stop().await;

    if !is_removed {
        tracing::warn!("the removal of this node was not completed");
        return Transition::Restart(App::Stopped);
    }
    // Never return from here: that would restart the process, and break a `reset` that waits for the removal.
    tracing::info!("this node has left its cluster");
    std::future::pending().await
}
