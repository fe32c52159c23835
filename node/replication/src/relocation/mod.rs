//! Moves replicas to other nodes. Nothing moves unless a command asks for it, and a node that is merely absent keeps
//! its replicas.
//!
//! The `commands` only write a [`Relocation`](warren_metastore::records::Relocation) into the metadata. The
//! `coordinator`, on the metadata's leader, takes a `survey`, turns it into a `proposal`, and notes some moves at a
//! time in their queues' records. The `executor` derives each step from those, so another leader goes on where the last
//! one stopped.

mod body_sample;
mod commands;
mod coordinator;
mod executor;
mod proposal;
mod survey;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use warren_cluster::alarms::Alarms;
use warren_cluster::metadata::Metadata;
use warren_proto::ids::NodeId;
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_raft::runtime::Host;
use warren_raft::storage::Database;
use warren_raft::transport::Transport;

use crate::mirroring::Mirroring;
use crate::placement::Placer;
use crate::replicas::Replicas;

pub use commands::RelocationError;
pub use coordinator::{RelocationDriver, RemoveNodes};
pub use proposal::{Obstacle, PlannedMove, Proposal};

/// Rebalances replicas, and decommissions nodes.
pub struct Relocations {
    me: NodeId,
    metadata: Metadata,
    queue_transport: Arc<QueueTransport>,
    queues: Host<GroupMachine>,
    /// The logs of `queues`.
    store: Arc<dyn Database>,
    classic: Arc<ClassicHost>,
    transport: Transport,
    router: Arc<QueueRouter>,
    alarms: Arc<Alarms>,
    placer: Arc<Placer>,
    replicas: Arc<Replicas>,
    mirroring: Arc<Mirroring>,
    /// This node has learnt from its peers that its decommission is done.
    is_decommissioned: AtomicBool,
}

impl Relocations {
    /// Moves nothing until a [`RelocationDriver`] is given a relocation.
    #[allow(clippy::too_many_arguments, reason = "each is a part of the node that a move uses")]
    pub fn new(
        hosts: &QueueHosts,
        store: &Arc<dyn Database>,
        transport: &Transport,
        router: &Arc<QueueRouter>,
        alarms: &Arc<Alarms>,
        placer: &Arc<Placer>,
        replicas: &Arc<Replicas>,
        mirroring: &Arc<Mirroring>,
    ) -> Self {
        Relocations {
            me: hosts.me,
            metadata: hosts.metadata.clone(),
            queue_transport: Arc::clone(&hosts.queue_transport),
            queues: hosts.quorum.clone(),
            store: Arc::clone(store),
            classic: Arc::clone(&hosts.classic),
            transport: transport.clone(),
            router: Arc::clone(router),
            alarms: Arc::clone(alarms),
            placer: Arc::clone(placer),
            replicas: Arc::clone(replicas),
            mirroring: Arc::clone(mirroring),
            is_decommissioned: Default::default(),
        }
    }

    /// Records that the peers have removed this node, which its own metadata will never say.
    pub fn mark_decommissioned(&self) {
        self.is_decommissioned.store(true, Ordering::Relaxed);
    }
}
