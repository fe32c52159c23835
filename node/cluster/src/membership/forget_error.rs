//! Why the removal of another node from the cluster can fail.

/// Why a node was not removed, or only in part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// The cluster has no trace of such a node.
    #[error("not_a_cluster_node: the node selected is not in the cluster")]
    NotMember,
    /// The node has to be stopped first.
    #[error(
        "failed_to_remove_node, rabbit_still_running: Warren on node {0} must be stopped with 'warren ctl -n {0} shutdown' before \
         it can be removed"
    )]
    StillRunning(String),
    /// A queue would go with the node.
    #[error(
        "the node has the only copy of queue '{queue}' in vhost '{vhost}', which policy '{policy}' protects from deletion"
    )]
    #[allow(missing_docs, reason = "the message documents the fields")]
    Protected { queue: String, vhost: String, policy: String },
    /// A cluster needs a voter.
    #[error("the metadata store's last voting member cannot be removed")]
    LastVoter,
    /// The metadata group has no majority.
    #[error(
        "the metadata store timed out; it may have lost its majority, without which no node can be removed: nothing was \
         changed"
    )]
    NoMajority,
    /// The removal has begun. Repeating it finishes it.
    #[error("node removal is incomplete ({0}): run the command again")]
    Unfinished(String),
}
