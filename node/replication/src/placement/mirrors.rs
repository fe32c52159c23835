//! The replicas that a classic queue is to have.
//!
//! The first of these decides: a conversion to a quorum queue, an `ha-mode` policy, and the default that is stored with
//! the queue. A queue that none of them replicates still gets a group of its own while it moves to another node.
//!
//! A standby copies only groups. So where a cluster is too small for the default's replicas, a queue that a standby
//! follows gets a group with one member.

use warren_cluster::feature_flags::catalogue::KHEPRI_DB;
use warren_metastore::records::{Followed, MoveStage, MqttSession, Queue, QueueKind, StandbyOrigin};
use warren_policy::Mirrors;

use super::{Placer, REDUNDANT};
use crate::mirroring::check_enabled;

/// Whether the executor of a move decides on the queue's members.
pub(crate) fn is_moving(queue: &Queue) -> bool {
    queue.replica_move().is_some_and(|change| change.stage() != MoveStage::Restoring)
}

/// Whether `classic_queue.default_replicas` applies to a queue. The exempt ones end with their clients, or are as many
/// as the devices of a fleet.
pub fn takes_default_replicas(queue: &Queue) -> bool {
    queue.kind == QueueKind::Classic
        && queue.durable
        && !queue.auto_delete
        && queue.exclusive_owner.is_none()
        && !MqttSession::is_session_queue(&queue.name)
}

impl Placer {
    /// What the policies of a classic queue ask for.
    fn mirrors_by_policy(&self, queue: &Queue) -> Option<Mirrors> {
        let view = self.metadata.projections().peek();
        let policies =
            Some(view.vhost(&queue.vhost)?.policies()).filter(|policies| policies.with_ha_mode().next().is_some())?;
        Mirrors::of(&warren_policy::merged(&policies.of_queue(&queue.name, QueueKind::Classic)))
    }

    /// Where a classic queue is to have members, if anywhere.
    pub fn wanted_mirrors(&self, queue: &Queue) -> Option<Mirrors> {
        self.lasting_mirrors(queue).or_else(|| is_moving(queue).then_some(Mirrors::Exactly(1)))
    }

    /// Like `wanted_mirrors`, but ignores the temporary group that a queue needs to move to another node.
    pub fn lasting_mirrors(&self, queue: &Queue) -> Option<Mirrors> {
        if queue.conversion().to_quorum {
            return Some(Mirrors::Exactly(queue.members.len().max(self.config.initial_cluster_size)));
        }
        self.mirrors_under(queue, self.mirrors_by_policy(queue))
    }

    /// The mirrors of a classic queue whose policies ask for `by_policy`.
    pub fn mirrors_under(&self, queue: &Queue, by_policy: Option<Mirrors>) -> Option<Mirrors> {
        match by_policy {
            _ if queue.exclusive_owner.is_some() => None,
            Some(Mirrors::Exactly(1)) => None,
            // While mirroring is disabled, a policy mirrors no further queue, but queues that have replicas keep them.
            Some(mirrors) if !queue.location().is_local() || check_enabled(&self.flags, &self.metadata).is_ok() => {
                Some(mirrors)
            }
            _ => self.default_mirrors(queue),
        }
    }

    fn default_mirrors(&self, queue: &Queue) -> Option<Mirrors> {
        let replicas = queue.default_replicas().filter(|replicas| *replicas > 1)?;
        // A queue keeps its replicas when the cluster shrinks to two nodes. The third may only be about to be replaced,
        // and the queue would have a single copy meanwhile.
        if queue.members.len() > 1 || (self.has_nodes_for_replicas() && self.flag_missing_for_replicas().is_none()) {
            return Some(Mirrors::Exactly(replicas));
        }

        // A second member would make the queue stop with either of two nodes.
        let is_followed = Followed::Vhost(&queue.vhost).is_marked(&self.metadata.tree());
        (is_followed || self.is_promoted_copy(queue)).then_some(Mirrors::Exactly(1))
    }

    pub(crate) fn has_nodes_for_replicas(&self) -> bool {
        // Count the nodes cheaply first, since each scan of a single node asks this for every queue.
        let count = self.metadata.projections().peek().nodes().count();
        count >= REDUNDANT && self.nodes_without(&self.leaving_nodes()).len() >= REDUNDANT
    }

    /// Whether a queue came from the primary of which this cluster was the standby. It stays in its log even on a single
    /// node, because only a log can be copied back to that primary.
    fn is_promoted_copy(&self, queue: &Queue) -> bool {
        let was_followed = |origin: StandbyOrigin| origin.followed_vhosts.iter().any(|name| **name == *queue.vhost);
        queue.location().is_group() && StandbyOrigin::get(&self.metadata.tree()).is_ok_and(was_followed)
    }

    /// The feature flag without which no queue is replicated by default, unless it is enabled.
    pub fn flag_missing_for_replicas(&self) -> Option<&'static str> {
        self.metadata.is_legacy().then_some(KHEPRI_DB)
    }

    /// Whether a queue is to be mirrored only because of its default, so that nobody has asked for its conversion.
    pub fn follows_default(&self, queue: &Queue) -> bool {
        !queue.conversion().to_quorum
            && !is_moving(queue)
            && (self.mirrors_by_policy(queue).is_none() || check_enabled(&self.flags, &self.metadata).is_err())
    }

    /// Whether the default asks for replicas of a queue, and its owner has not chosen one copy.
    pub fn is_meant_to_have_replicas(&self, queue: &Queue) -> bool {
        takes_default_replicas(queue)
            && queue.default_replicas().unwrap_or(self.config.classic_replicas) > 1
            && self.mirrors_by_policy(queue) != Some(Mirrors::Exactly(1))
    }

    /// Whether a durable queue has one copy, although the cluster has the nodes for more and nobody chose that.
    pub fn lacks_default_replicas(&self, queue: &Queue) -> bool {
        (!queue.location().is_group() || (queue.members.len() == 1 && queue.conversion().waits_for.is_some()))
            && self.has_nodes_for_replicas()
            && self.is_meant_to_have_replicas(queue)
            && !self.metadata.is_standby_vhost(&queue.vhost)
    }
}
