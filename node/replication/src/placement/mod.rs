//! Where replicas and leaders belong.
//!
//! The [`planner`] makes every choice of a node, from the `model` of the cluster. Declares, mirroring and growth ask it
//! through the `choices` of the [`Placer`], and the metadata's leader through `voters`. A [relocation](crate::relocation)
//! adds a survey of sizes and free space.

mod choices;
mod mirrors;
pub mod model;
pub mod planner;
mod voters;
mod weakness;

use std::sync::Arc;

use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::Metadata;
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_raft::runtime::Host;

use crate::ReplicationConfig;

pub(crate) use mirrors::is_moving;
pub use mirrors::takes_default_replicas;
pub use weakness::Weakness;

/// The fewest voters that survive the loss of one.
pub(crate) const REDUNDANT: usize = 3;

/// Describes the cluster to the planner, and asks it for nodes. It changes nothing and calls no peer.
#[derive(warren_env::SendSync)]
pub struct Placer {
    me: NodeId,
    metadata: Metadata,
    queue_transport: Arc<QueueTransport>,
    queues: Host<GroupMachine>,
    config: Arc<ReplicationConfig>,
    flags: Arc<FeatureFlags>,
}

impl Placer {
    /// A placer for the node of `hosts`.
    pub fn new(hosts: &QueueHosts, config: &Arc<ReplicationConfig>, flags: &Arc<FeatureFlags>) -> Self {
        Placer {
            me: hosts.me,
            metadata: hosts.metadata.clone(),
            queue_transport: Arc::clone(&hosts.queue_transport),
            queues: hosts.quorum.clone(),
            config: Arc::clone(config),
            flags: Arc::clone(flags),
        }
    }
}

/// A random id for a queue.
pub fn new_group() -> GroupId {
    loop {
        let group = GroupId(warren_env::random::id());
        if group != GroupId::METADATA {
            return group;
        }
    }
}
