//! Removes a node that has stopped for good from the cluster.
//!
//! The steps are ordered so that repeating the command finishes an interrupted attempt. First the caller removes the
//! node's members from the quorum queues, which can take long. Then the queues that only this node had are deleted,
//! then its member of the metadata group is removed, and last its record.
//!
//! A node that [votes for its own removal](crate::start::LeavingVoter) loses its record before its last vote, since a
//! queue that was placed on it later would have no majority.
//!
//! Sessions of the node's clients at quorum queues are purged by the queues' leaders, once they see that its record is
//! gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use warren_cluster::events::{Attributed, UNKNOWN_USER};
use warren_cluster::membership::ForgetError;
use warren_cluster::membership::formation::{self, NoHello, Peer};
use warren_cluster::metadata::{Metadata, WriteError};
use warren_cluster::peer_calls::{Codec, Method};
use warren_metastore::machine::Write;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Node, NodeMaintenance, Queue, Standby, Stored};
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue::group::GroupRequest;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_raft::driver::{ChangeError, MemberChange, Removal};
use warren_raft::runtime::Host;
use warren_raft::transport::Transport;
use warren_replication::placement::new_group;
use warren_replication::replicas::AT_ONCE;

use crate::config::NodeConfig;
use crate::operations::Topology;

/// The call that succeeds only on a node that votes for its own removal.
pub(crate) const VOTING: Method<(), bool> = Method::new("cluster.voting", Codec::EMPTY, Codec::JSON);
/// The call that tells such a node that it was removed.
pub(crate) const DISMISS: Method<(), bool> = Method::new("cluster.dismiss", Codec::EMPTY, Codec::JSON);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay between attempts to change the metadata group's members, and between checks for a node's heartbeats.
const PAUSE: Duration = Duration::from_millis(200);
/// By this time, the failure detector has noticed that a process has ended.
const HEARTBEAT_EXPIRY_TIMEOUT: Duration = Duration::from_secs(3);
/// Queries about unreachable nodes are batched for this long.
const QUERY_BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of the consistent read that confirms a node's removal.
const DEPARTURE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The changes that take a node out of the metadata group.
fn metadata_removals(metadata: &Metadata, node: NodeId) -> Vec<MemberChange> {
    let status = metadata.host().and_then(|host| host.status(GroupId::METADATA));
    let members = status.map(|status| status.membership.members).unwrap_or_default();
    members.iter().filter(|member| member.node == node).map(|member| MemberChange::Remove(member.uid)).collect()
}

/// Whether a node has been removed and has stopped, as far as this node knows.
pub(crate) fn has_left(metadata: &Metadata, queue_transport: &QueueTransport, node: NodeId) -> bool {
    !metadata.has_node(node) && metadata_removals(metadata, node).is_empty() && !queue_transport.is_up(node)
}

/// Removes other nodes from the cluster.
pub struct NodeRemoval {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: Metadata,
    pub(crate) transport: Transport,
    pub(crate) queue_transport: Arc<QueueTransport>,
    pub(crate) queues: Host<GroupMachine>,
    pub(crate) topology: Arc<Topology>,
}

impl NodeRemoval {
    /// Quorum queues with a member on a node.
    pub fn queues_with_member(&self, node: NodeId) -> Vec<Arc<QueueTarget>> {
        let view = self.metadata.projections().load();
        let has = |target: &&Arc<QueueTarget>| target.location().is_group() && target.record().is_on(node);
        view.queues().filter(has).cloned().collect()
    }

    /// The unreplicated queues of a node, and those that are exclusive to its connections.
    fn queues_alone_on(&self, node: NodeId) -> Vec<Arc<Stored<Queue>>> {
        let alone = |queue: &Queue| match queue.exclusive_owner {
            Some(owner) if owner.node == node => true,
            _ => queue.location().sole_node() == Some(node),
        };
        self.metadata.queues().into_iter().filter(|queue| alone(queue)).collect()
    }

    fn record_of(&self, node: NodeId) -> Option<Arc<Stored<Node>>> {
        self.metadata.nodes().into_iter().find(|known| known.id == node)
    }

    /// The address at which a node is dialled, or else the one in its record.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        let dialled = self.transport.peers().into_iter().find(|(known, ..)| *known == node);
        dialled.map(|(.., address)| address).or_else(|| Some(self.record_of(node)?.address.clone()))
    }

    /// Whether a group needs the node's own vote to remove it, and the metadata would have a majority afterwards.
    pub fn needs_vote_of(&self, node: NodeId) -> bool {
        let others_up = |voters: &[NodeId]| {
            voters.iter().filter(|voter| **voter != node && self.queue_transport.is_up(**voter)).count()
        };
        let is_tied = |voters: &[NodeId]| voters.contains(&node) && 2 * others_up(voters) == voters.len();

        let Some(status) = self.metadata.host().and_then(|host| host.status(GroupId::METADATA)) else { return false };
        let voters: Vec<NodeId> = status.membership.voters().map(|member| member.node).collect();
        if 2 * others_up(&voters) <= voters.len() {
            return is_tied(&voters);
        }

        self.queues_with_member(node).iter().any(|queue| {
            let voters: Vec<NodeId> = match self.queues.status(queue.group) {
                Some(status) => status.membership.voters().map(|member| member.node).collect(),
                None => queue.members().iter().map(|member| member.node).collect(),
            };
            is_tied(&voters)
        })
    }

    /// Whether the node is up only to vote for its removal.
    #[warren_env::boxed]
    pub async fn is_voting(&self, node: NodeId) -> bool {
        self.transport.is_up(node) && VOTING.ask(&self.transport, node, &(), CALL_TIMEOUT).await.is_ok()
    }

    /// Deletes the record of a node that votes for its removal, so that no new queue is placed on it.
    #[warren_env::boxed]
    pub async fn unlist(&self, node: NodeId) -> Result<(), ForgetError> {
        if let Some(record) = self.record_of(node) {
            self.metadata.write(Node::delete_unchanged(&record.name, record.mod_revision)).await.map_err(unfinished)?;
        }
        Ok(())
    }

    /// Tells a removed node to stop voting, and waits until it has. If the call is lost, its lease ends.
    #[warren_env::boxed]
    pub async fn dismiss(&self, node: NodeId) {
        let _ = DISMISS.ask(&self.transport, node, &(), CALL_TIMEOUT).await;
        self.sends_heartbeats(node).await;
    }

    /// Whether the node replies, even while it boots, or sends heartbeats.
    async fn responds(&self, name: &str) -> bool {
        let node = NodeId::of_name(name);
        if self.is_voting(node).await {
            return false;
        }
        let responded = match self.address_of(node) {
            Some(address) => {
                let told = formation::ask(&Peer { name: name.to_owned(), address }, &self.transport).await;
                !matches!(told, Err(NoHello::Unknown | NoHello::AuthenticationFailed(_)))
            }
            None => false,
        };
        responded || self.sends_heartbeats(node).await
    }

    /// Whether another node still sends heartbeats. Waits long enough for those of a process that has just ended to
    /// expire.
    #[warren_env::boxed]
    pub async fn sends_heartbeats(&self, node: NodeId) -> bool {
        let deadline = Instant::now() + HEARTBEAT_EXPIRY_TIMEOUT;
        while self.queue_transport.is_up(node) {
            if Instant::now() >= deadline {
                return true;
            }
            tokio::time::sleep(PAUSE).await;
        }
        false
    }

    /// Checks, against current metadata, that a node can be removed: the cluster knows it, and it is not running.
    #[warren_env::boxed]
    pub async fn check_forgettable(&self, name: &str) -> Result<(), ForgetError> {
        self.metadata
            .fence_membership(self.config.metadata.limits.timeout)
            .await
            .map_err(|_| ForgetError::NoMajority)?;

        let node = NodeId::of_name(name);
        let known = self.metadata.has_node(node)
            || !metadata_removals(&self.metadata, node).is_empty()
            || !self.queues_with_member(node).is_empty()
            || !self.queues_alone_on(node).is_empty();
        if !known {
            return Err(ForgetError::NotMember);
        }

        if self.responds(name).await {
            return Err(ForgetError::StillRunning(name.to_owned()));
        }
        self.check_no_protected_queue(node)
    }

    /// The durable queues of which a node has the only copy.
    pub fn durable_queues_only_on(&self, node: NodeId) -> Vec<Arc<Stored<Queue>>> {
        let replicated = self.queues_with_member(node).into_iter().map(|target| target.record());
        let sole = replicated.filter(|queue| queue.members.len() == 1).chain(self.queues_alone_on(node));
        sole.filter(|queue| queue.durable && !self.is_placeholder(queue)).collect()
    }

    /// Fails if a node has the only copy of a durable queue that is protected from deletion.
    fn check_no_protected_queue(&self, node: NodeId) -> Result<(), ForgetError> {
        for queue in self.durable_queues_only_on(node) {
            if let Some(policy) = self.metadata.protecting_policy(&queue) {
                return Err(ForgetError::Protected {
                    queue: queue.name.to_string(),
                    vhost: queue.vhost.to_string(),
                    policy,
                });
            }
        }
        Ok(())
    }

    /// Deletes what lived on the node alone, takes it out of the metadata group, and removes its record. To be called
    /// on the metadata's leader, once no quorum queue has a member on the node; returns how many queues were deleted.
    #[warren_env::boxed]
    pub async fn forget_node(&self, name: &str) -> Result<usize, ForgetError> {
        let node = NodeId::of_name(name);
        let record = self.record_of(node);
        let deleted = self.delete_queues_alone_on(node).await?;

        // A node that has come back meanwhile stays in the cluster.
        if self.responds(name).await {
            return Err(ForgetError::StillRunning(name.to_owned()));
        }

        self.metadata.write(NodeMaintenance::delete(name)).await.map_err(unfinished)?;
        self.leave_metadata_group(node).await?;
        if let Some(record) = record {
            let write = Node::delete_unchanged(&record.name, record.mod_revision);
            self.metadata.write(write).await.map_err(unfinished)?;
            if self.metadata.has_node(node) {
                return Err(ForgetError::StillRunning(name.to_owned()));
            }
        }
        tracing::info!(node = name, queues = deleted, "node removed from the cluster");

        // Delete any queues that were placed on the node during its removal.
        Ok(deleted + self.delete_queues_alone_on(node).await?)
    }

    /// The last step of a decommission, on the metadata's leader. The nodes may be running, and have no queues but
    /// `remaining`, which are deleted.
    pub(crate) async fn remove_emptied(
        &self,
        names: &[&str],
        remaining: &[Arc<Stored<Queue>>],
    ) -> Result<(), ForgetError> {
        self.delete_with_node(remaining).await?;
        for name in names {
            let node = NodeId::of_name(name);
            self.leave_metadata_group(node).await?;
            self.unlist(node).await?;
            if self.metadata.has_node(node) {
                return Err(ForgetError::Unfinished("the node has just restarted".to_owned()));
            }

            // End the node's maintenance mode only after its removal, or it would open its listeners again.
            self.metadata.write(NodeMaintenance::delete(name)).await.map_err(unfinished)?;
            let queues = remaining.iter().filter(|queue| queue.is_on(node)).count();
            tracing::info!(node = *name, queues, "node removed from the cluster");
        }
        Ok(())
    }

    async fn delete_queues_alone_on(&self, node: NodeId) -> Result<usize, ForgetError> {
        let (placeholders, lost): (Vec<_>, Vec<_>) =
            self.queues_alone_on(node).into_iter().partition(|queue| self.is_placeholder(queue));

        // A standby's placeholders lose nothing with their node, and a promotion needs them.
        let placer = &self.topology.placer;
        let moves: Vec<Write> = placeholders
            .iter()
            .map(|queue| Standby::rehome(queue, placer.node_by_lot(queue.group.0), new_group()))
            .collect();
        self.write_on_standby(moves).await?;
        self.delete_with_node(&lost).await
    }

    fn is_placeholder(&self, queue: &Stored<Queue>) -> bool {
        Standby::is_placeholder(&self.metadata.tree(), queue)
    }

    /// Changes queues of followed virtual hosts. A standby refuses such writes in a user's name, so they run in a task
    /// of their own, which has no acting user.
    async fn write_on_standby(&self, writes: Vec<Write>) -> Result<(), ForgetError> {
        for batch in writes.chunks(AT_ONCE) {
            let mut tasks = JoinSet::new();
            for write in batch {
                let metadata = self.metadata.clone();
                let write = write.clone();
                tasks.spawn(async move { metadata.write(write).await });
            }
            for outcome in tasks.join_all().await {
                outcome.map_err(unfinished)?;
            }
        }
        Ok(())
    }

    async fn delete_with_node(&self, queues: &[Arc<Stored<Queue>>]) -> Result<usize, ForgetError> {
        // A standby copies a deleted queue again if its primary still has it.
        let (copies, own): (Vec<_>, Vec<_>) =
            queues.iter().cloned().partition(|queue| self.metadata.is_standby_vhost(&queue.vhost));
        let deletions: Vec<Write> =
            copies.iter().map(|queue| Queue::delete(&queue.vhost, &queue.name, queue.create_revision)).collect();
        self.write_on_standby(deletions).await?;

        // Attribute the deletions to an unknown user, so that they are not logged as expiries. An operator asked for
        // them, perhaps through another node.
        let deleted = self.topology.delete_queues(&own).by(UNKNOWN_USER).await;
        deleted.map_err(|error| ForgetError::Unfinished(error.to_string()))?;
        queues.iter().filter(|queue| queue.durable).for_each(|queue| Self::log_lost_queue(queue));
        Ok(queues.len())
    }

    /// Logs a queue that was deleted with its only node, which cannot count its messages any more.
    pub fn log_lost_queue(queue: &Queue) {
        let vhost = &*queue.vhost;
        let queue = &*queue.name;
        let user = crate::operations::Actor::Operator.name();
        tracing::warn!(queue, vhost, user, "queue deleted with its node, and may have had messages");
    }

    async fn leave_metadata_group(&self, node: NodeId) -> Result<(), ForgetError> {
        let deadline = Instant::now() + self.config.metadata.limits.timeout;
        let mut why = "the metadata store timed out".to_owned();
        loop {
            let change = metadata_removals(&self.metadata, node).pop();
            let Some((host, change)) = self.metadata.host().zip(change) else { return Ok(()) };
            let removal = Removal { change, stopping: vec![node] };
            match tokio::time::timeout_at(deadline, host.remove_safely(GroupId::METADATA, removal)).await {
                Ok(Ok(()) | Err(ChangeError::NoSuchMember)) => continue,
                Ok(Err(ChangeError::LastVoter)) => return Err(ForgetError::LastVoter),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => return Err(ForgetError::Unfinished(why)),
            }
            if Instant::now() >= deadline {
                return Err(ForgetError::Unfinished(why));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn unfinished(error: WriteError) -> ForgetError {
    ForgetError::Unfinished(error.to_string())
}

/// Queries from queue leaders about unreachable nodes that this node's metadata does not list: have they been removed?
#[derive(Debug, Default)]
pub(crate) struct Unreachable {
    noted: Mutex<BTreeSet<(GroupId, NodeId)>>,
    waiting: Notify,
}

impl Unreachable {
    /// A group's leader asks about a node.
    pub fn note(&self, group: GroupId, node: NodeId) {
        if self.noted.lock().insert((group, node)) {
            self.waiting.notify_one();
        }
    }

    /// Takes the queries, grouped by node.
    fn take(&self) -> BTreeMap<NodeId, Vec<GroupId>> {
        let mut by_node: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for (group, node) in std::mem::take(&mut *self.noted.lock()) {
            by_node.entry(node).or_default().push(group);
        }
        by_node
    }
}

/// Replies to the leaders of quorum queues that ask about nodes. Runs until the broker is gone.
pub(crate) async fn run(removal: Weak<NodeRemoval>, unreachable: Arc<Unreachable>) {
    loop {
        unreachable.waiting.notified().await;
        tokio::time::sleep(QUERY_BATCH_INTERVAL).await;
        let Some(removal) = removal.upgrade() else { return };
        removal.tell_of_left_nodes(unreachable.take()).await;
    }
}

impl NodeRemoval {
    /// Stale metadata may lack a node that has just joined, so this needs a consistent read. Without one, the leaders
    /// get no reply and ask again.
    async fn tell_of_left_nodes(&self, questions: BTreeMap<NodeId, Vec<GroupId>>) {
        if self.metadata.fence_membership(DEPARTURE_CHECK_TIMEOUT).await.is_err() {
            return;
        }

        for (node, groups) in
            questions.into_iter().filter(|(node, _)| has_left(&self.metadata, &self.queue_transport, *node))
        {
            let name = self.queue_transport.name_of(node);
            tracing::info!(node = %name, queues = groups.len(), "closing sessions of a removed node");
            for group in groups {
                // If the group's mailbox is full, the reply is dropped and the leader asks again.
                let _ = self.queues.send(group, GroupRequest::NodesLeft(vec![node]).into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_about_a_node_are_gathered_and_each_gets_one_reply() {
        let unreachable = Unreachable::default();
        for (group, node) in [(1, 7), (2, 7), (1, 7), (1, 8)] {
            unreachable.note(GroupId(group), NodeId(node));
        }
        let asked: Vec<_> = unreachable.take().into_iter().collect();
        assert_eq!(asked, [(NodeId(7), vec![GroupId(1), GroupId(2)]), (NodeId(8), vec![GroupId(1)])]);
        assert!(unreachable.take().is_empty());
    }
}
