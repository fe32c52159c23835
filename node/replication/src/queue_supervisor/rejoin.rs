//! Brings this node's lost, corrupt and unadmitted members back into their groups.

use futures_util::{StreamExt as _, stream};
use warren_metastore::records::Queue;
use warren_proto::ids::{GroupId, MemberUid};
use warren_raft::log_store::MemberRole;

use super::QueueSupervisor;
use crate::replicas::{AT_ONCE, InitialRole};

impl QueueSupervisor {
    /// Replaces this node's members whose data is lost or corrupt, and repeats the addition of those that their groups
    /// do not know yet.
    pub(super) async fn complete_members(&self) {
        let quorum = self.metadata.queues().into_iter().filter(|q| q.location().is_group());
        // Concurrently, so that a queue without a leader does not hold up the others.
        stream::iter(quorum)
            .for_each_concurrent(AT_ONCE, |queue| async move { self.complete_member(&queue).await })
            .await;
    }

    async fn complete_member(&self, queue: &Queue) {
        let Some(own) = queue.members.iter().find(|m| m.node == self.me) else { return };
        let lost = own.node_incarnation.0 != self.incarnation;
        let corrupted = self.quarantine.is_corrupted(queue.group);
        // The executor of a move adds its new member, and may decide to take it back.
        let is_arriving = queue.replica_move().is_some_and(|change| change.to == Some(self.me.0));
        if !lost && !corrupted && (is_arriving || !self.waits_to_join(queue.group, own.uid)) {
            return;
        }
        if lost && queue.members.len() == 1 {
            tracing::warn!(
                queue = %queue.name, vhost = %queue.vhost,
                "only replica lost with this node's data; the queue can only be deleted"
            );
            return;
        }

        if corrupted && let Err(error) = self.replace_corrupted(queue, own).await {
            tracing::warn!(
                queue = %queue.name, vhost = %queue.vhost, %error,
                "failed to replace corrupt replica, will retry; its data is kept"
            );
            return;
        }

        let Some(target) = self.metadata.queue_target(&queue.vhost, &queue.name) else { return };
        match self.replicas.add_member(&target, &self.config.name, InitialRole::Promotable).await {
            Ok(()) => tracing::info!(queue = %queue.name, vhost = %queue.vhost, "replica joining queue"),
            Err(error) => {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "replica failed to join queue, will retry");
            }
        }
    }

    /// Whether the local member still has its initial membership, which means that no leader has contacted it.
    fn waits_to_join(&self, group: GroupId, own: MemberUid) -> bool {
        let status = self.queues.status(group).filter(|s| s.me == own && s.leader.is_none());
        let begun = MemberRole::Promotable { target: u64::MAX };
        status.is_some_and(|s| s.membership.member(own).is_some_and(|m| m.role == begun))
    }
}
