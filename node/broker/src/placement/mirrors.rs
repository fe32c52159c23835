//! The replicas that a classic queue is to have: for a policy, for a conversion, or for a move.

use warren_cluster::policy::{self, Mirrors};
use warren_metastore::records::{MoveStage, Queue, QueueKind};

use super::Placer;
use crate::mirroring::check_enabled;

/// Whether the executor of a move decides on the queue's members.
pub(crate) fn is_moving(queue: &Queue) -> bool {
    queue.replica_move().is_some_and(|change| change.stage() != MoveStage::Restoring)
}

impl Placer {
    /// What the policies of a classic queue of this name ask for.
    pub(crate) fn mirrors_by_policy(&self, vhost: &str, name: &str) -> Option<Mirrors> {
        let view = self.metadata.projections().peek();
        let policies = Some(view.vhost(vhost)?.policies()).filter(|policies| policies.mirror())?;
        Mirrors::of(&policy::merged(&policies.of_queue(name, QueueKind::Classic)))
    }

    /// Where a classic queue is to have members, if anywhere.
    pub fn wanted_mirrors(&self, queue: &Queue) -> Option<Mirrors> {
        self.lasting_mirrors(queue).or_else(|| is_moving(queue).then_some(Mirrors::Exactly(1)))
    }

    /// Like `wanted_mirrors`, but ignores the temporary group that a queue needs to move to another node.
    pub(crate) fn lasting_mirrors(&self, queue: &Queue) -> Option<Mirrors> {
        if queue.conversion().to_quorum {
            return Some(Mirrors::Exactly(queue.members.len().max(self.config.queues.initial_cluster_size)));
        }
        // While mirroring is disabled, no further queue is mirrored, but queues that have replicas keep them.
        let is_allowed = || !queue.members.is_empty() || check_enabled(&self.flags, &self.metadata).is_ok();
        self.mirrors_by_policy(&queue.vhost, &queue.name).filter(|_| queue.exclusive_owner.is_none() && is_allowed())
    }
}
