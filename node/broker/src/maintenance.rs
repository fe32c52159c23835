//! Maintenance mode: a node hands over its leaderships, so that stopping it causes no elections.
//!
//! The mode is a record in the metadata, which every node sees. A node in maintenance can still become a leader when no
//! other member can, and hands that leadership over as soon as possible.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_cluster::clock;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{MaintenanceStatus, NodeMaintenance};
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_raft::log_store::MemberRole;
use warren_raft::machine::Role;
use warren_raft::runtime::Host;
use warren_replication::placement::Placer;
use warren_replication::replicas::TRANSFER_TIME;

use crate::config::NodeConfig;

/// The most leadership transfers that run at a time.
const TRANSFERS_AT_ONCE: usize = 8;
/// Interval at which a node in maintenance checks for leaderships to hand over.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// For how long an announced stop counts unless it is repeated. A stop hook has drained its node by then.
const ANNOUNCEMENT_LEASE: Duration = Duration::from_secs(30);

/// A stop hook waits for this node's turn, or has just been given it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AnnouncedStop {
    /// In ms of cluster time.
    since: u64,
    renewed: Instant,
}

/// What became of the leaders of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HandedOver {
    /// Queues whose leader is on another node now.
    pub moved: usize,
    /// Queues that are still led here.
    pub kept: usize,
}

/// Takes this node out of service, and back.
pub struct Maintenance {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) me: NodeId,
    pub(crate) metadata: Metadata,
    pub(crate) queue_transport: Arc<QueueTransport>,
    pub(crate) queues: Host<GroupMachine>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) drained: tokio::sync::Mutex<bool>,
    pub(crate) announced_stop: Mutex<Option<AnnouncedStop>>,
    pub(crate) is_expected_back: AtomicBool,
}

impl Maintenance {
    /// Nodes that an operator has taken out of service, as far as this node knows.
    pub fn nodes_in_maintenance(&self) -> Vec<NodeId> {
        self.placer.drained_nodes()
    }

    /// Whether this node is out of service.
    pub fn is_in_maintenance(&self) -> bool {
        self.nodes_in_maintenance().contains(&self.me)
    }

    /// Notes that this node is about to stop. It is not in the metadata, since it must work without a majority.
    pub fn announce_stop(&self) {
        let since = self.stopping_since().unwrap_or_else(clock::now_ms);
        *self.announced_stop.lock() = Some(AnnouncedStop { since, renewed: Instant::now() });
    }

    /// Takes an announced stop back, so that other nodes do not wait for its lease to end.
    pub fn withdraw_stop(&self) {
        *self.announced_stop.lock() = None;
    }

    /// Since when this node has been announcing its stop, in ms of cluster time.
    pub fn stopping_since(&self) -> Option<u64> {
        self.announced_stop.lock().filter(|stop| stop.renewed.elapsed() < ANNOUNCEMENT_LEASE).map(|stop| stop.since)
    }

    /// Declares that this node's next orderly stop is a restart, so that its peers keep messages for its durable classic
    /// queues until it is back. Ending maintenance mode withdraws the declaration.
    pub fn expect_back(&self) {
        self.is_expected_back.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_expected_back(&self) -> bool {
        self.is_expected_back.load(Ordering::Relaxed)
    }

    /// Running nodes other than this one that can take over what it leads. Those that may lead come first, and a slow
    /// or leaving node is still better than one that is about to stop.
    fn successors(&self) -> Vec<NodeId> {
        let nodes = self.metadata.nodes();
        let away = self.nodes_in_maintenance();
        let others = nodes.iter().map(|n| n.id).filter(|id| *id != self.me);
        let mut running: Vec<NodeId> =
            others.filter(|id| self.queue_transport.is_up(*id) && !away.contains(id)).collect();

        let may_lead = self.placer.nodes_that_may_lead();
        running.sort_by_key(|id| !may_lead.contains(id));
        running
    }

    /// Marks this node as being in maintenance, in the metadata. From then on it gets no new leaders.
    #[warren_env::boxed]
    pub async fn begin_maintenance(&self) -> Result<(), WriteError> {
        self.metadata.write(NodeMaintenance::new(&self.config.name, MaintenanceStatus::Draining).put()).await?;
        self.set_abstains(true);
        Ok(())
    }

    /// Takes this node back into service.
    #[warren_env::boxed]
    pub async fn end_maintenance(&self) -> Result<(), WriteError> {
        self.metadata.write(NodeMaintenance::delete(&self.config.name)).await?;
        self.set_abstains(false);
        self.is_expected_back.store(false, Ordering::Relaxed);
        *self.announced_stop.lock() = None;
        Ok(())
    }

    /// Whether this process has shut its clients out for maintenance. Locked while that changes.
    pub fn drained(&self) -> &tokio::sync::Mutex<bool> {
        &self.drained
    }

    /// While set, this node's members campaign only if no other member can lead.
    pub fn set_abstains(&self, abstains: bool) {
        let metadata = self.metadata.host().map_or(Ok(()), |host| host.set_abstains(abstains));
        if let Err(error) = metadata.and(self.queues.set_abstains(abstains)) {
            tracing::warn!(abstains, %error, "failed to apply maintenance mode to all Raft groups");
        }
    }

    /// Transfers this node's leaderships to nodes in service: the metadata's first, then those of queues. A group
    /// without a successor keeps its leader.
    #[warren_env::boxed]
    pub async fn hand_over(self: &Arc<Self>) -> HandedOver {
        self.hand_over_metadata().await;

        let led = self.led_queues();
        let outcomes: Vec<bool> = stream::iter(led)
            .map(|target| {
                let maintenance = Arc::clone(self);
                async move { maintenance.hand_over_queue(&target).await }
            })
            .buffer_unordered(TRANSFERS_AT_ONCE)
            .collect()
            .await;

        let moved = outcomes.iter().filter(|moved| **moved).count();
        HandedOver { moved, kept: outcomes.len() - moved }
    }

    /// The quorum queues and streams that this node leads.
    pub fn led_queues(&self) -> Vec<Arc<QueueTarget>> {
        let view = self.metadata.projections().load();
        let led = |t: &&Arc<QueueTarget>| {
            t.location().is_group() && self.queues.role(t.group).is_some_and(|role| role != Role::Follower)
        };
        view.queues().filter(led).cloned().collect()
    }

    async fn hand_over_metadata(&self) {
        let Some(host) = self.metadata.host() else { return };
        if host.role(GroupId::METADATA).is_none_or(|role| role == Role::Follower) {
            return;
        }

        let Some(status) = host.status(GroupId::METADATA) else { return };
        let votes = |node: &NodeId| status.membership.on_node(*node).is_some_and(|m| m.role == MemberRole::Voter);
        for node in self.successors().into_iter().filter(votes) {
            match host.transfer_leadership(GroupId::METADATA, Some(node), TRANSFER_TIME).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(node = %self.queue_transport.name_of(node), %error, "metadata leadership transfer failed")
                }
            }
        }
    }

    /// Returns whether another node leads the queue now. Voters that may lead are tried first, longest log first.
    async fn hand_over_queue(&self, target: &QueueTarget) -> bool {
        let successors = self.successors();
        let members = self.queues.members(target.group).await.unwrap_or_default();
        let mut able: Vec<_> =
            members.into_iter().filter(|m| m.role == MemberRole::Voter && successors.contains(&m.node)).collect();
        let may_lead = self.placer.nodes_that_may_lead();
        able.sort_by_key(|m| (!may_lead.contains(&m.node), std::cmp::Reverse(m.matched)));

        for member in able {
            let to = Some(member.node);
            match self.queues.transfer_leadership(target.group, to, TRANSFER_TIME).await {
                Ok(()) => return true,
                Err(error) => {
                    let node = self.queue_transport.name_of(member.node);
                    tracing::warn!(queue = %target.name, vhost = %target.vhost, %node, %error, "queue leadership transfer failed");
                }
            }
        }
        self.queues.role(target.group) == Some(Role::Follower)
    }
}

/// Keeps a node in maintenance from leading. Runs until the broker is gone.
pub(crate) async fn watch(maintenance: Weak<Maintenance>) {
    loop {
        warren_env::tick::sleep(POLL_INTERVAL).await;
        let Some(maintenance) = maintenance.upgrade() else { return };
        if maintenance.is_in_maintenance() {
            maintenance.set_abstains(true);
            maintenance.hand_over().await;
        }
    }
}
