//! Gives queues the members that they lack. Each node looks after the queues that it leads.
//!
//! Continuous reconciliation does so for all quorum queues and streams. Without it, only two kinds of queues grow:
//! Warren's internal queues, which no user would think of growing, and queues that have never had the replicas that
//! they asked for, because the cluster was too small when they were declared.

use std::sync::{Arc, Weak};
use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{MqttSession, MqttShare, Queue, QueueKind};
use warren_proto::ids::GroupId;
use warren_proto::table::FieldTable;
use warren_raft::log_store::MemberRole;
use warren_raft::machine::Role;

use crate::Reconciliation;
use crate::placement::REDUNDANT;
use crate::placement::model::ALL_NODES;
use crate::placement::planner::Node;
use crate::replicas::{InitialRole, MemberError, Replicas, Safety};

/// The most queues whose members one round changes.
const MAX_CHANGES: usize = 256;
/// For the queues that always grow: the time from a change to the next round, and between rounds without one.
const DELAY: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(30);

/// Runs until the broker is gone.
#[warren_env::boxed]
pub async fn run(replicas: Weak<Replicas>) {
    let Some(strong) = replicas.upgrade() else { return };
    let settings = strong.config.reconciliation.clone();
    let may_grow = Arc::clone(&strong.may_grow);
    let mut nodes_changed = strong.metadata.nodes_changed();
    drop(strong);

    // An interval that overflows `Instant` gives `None`, which means never.
    let after = |pause| Instant::now().checked_add(pause).filter(|_| settings.enabled);
    let mut round_at = Instant::now() + DELAY;
    let mut reconcile_at = after(settings.trigger_interval);
    loop {
        let is_triggered = tokio::select! {
            () = tokio::time::sleep_until(reconcile_at.map_or(round_at, |at| at.min(round_at))) => false,
            () = may_grow.notified() => true,
            Ok(()) = nodes_changed.changed() => true,
        };
        if is_triggered {
            round_at = round_at.min(Instant::now() + DELAY);
            reconcile_at = reconcile_at.into_iter().chain(after(settings.trigger_interval)).min();
            continue;
        }

        let Some(replicas) = replicas.upgrade() else { return };
        let reconciles = reconcile_at.is_some_and(|at| at <= Instant::now());
        let has_more = replicas.regrow(reconciles.then_some(&settings)).await;
        round_at = Instant::now() + if has_more { DELAY } else { INTERVAL };
        if reconciles {
            reconcile_at = after(if has_more { settings.trigger_interval } else { settings.interval });
        }
    }
}

/// Whether Warren declared the queue: for an exchange that holds messages, for MQTT or for a federation link.
fn is_internal(queue: &Queue) -> bool {
    queue.holds_for().is_some()
        || MqttSession::is_session_queue(&queue.name)
        || queue.name.starts_with(MqttShare::QUEUE_PREFIX)
        || FieldTable::decode_bare(&queue.arguments).is_ok_and(|table| table.get("x-internal-purpose").is_some())
}

impl Replicas {
    /// One round: each queue that is led here and has too few members grows, as far as there are nodes for that.
    /// Returns whether another round may find more to do.
    #[warren_env::boxed]
    async fn regrow(&self, reconciliation: Option<&Reconciliation>) -> bool {
        if (self.may_have_diverged)() {
            return true;
        }
        let mut queues = self.metadata.queues();
        let cluster_size = self.metadata.nodes().len();
        queues.retain(|queue| {
            // Compare with the cluster's size first: on a single node, nearly every queue lacks members for good.
            let size = queue.members.len();
            reconciliation.is_some()
                || queue.owed_size().is_some_and(|owed| owed <= size)
                || (size < cluster_size && size < self.wanted_size(queue, None))
        });
        if queues.is_empty() {
            return false;
        }

        // No event announces a promotion, so a pending one calls for another round. It is checked first, so that a
        // promotion that completes during this round is not missed.
        let mut has_more = queues.iter().any(|queue| self.is_promoting(queue.group) || queue.replica_move().is_some());
        let mut nodes = self.placer.model_nodes(&self.placer.members_by_node());
        let mut tried = 0;
        for (queue, status) in self.led_here(queues).collect::<Vec<_>>() {
            // Earlier queues may have taken long, so the record is read again.
            let Some(target) = self.metadata.queue_target(&queue.vhost, &queue.name) else { continue };
            let queue = target.record();

            // One change at a time: the previous one must have finished.
            let in_record = |uid| queue.members.iter().any(|m| m.uid == uid);
            let is_settled = status.membership.members.iter().all(|m| m.role == MemberRole::Voter && in_record(m.uid))
                && queue.members.len() == status.membership.members.len();
            if !is_settled || queue.replica_move().is_some() {
                continue;
            }

            match self.regrow_queue(&target, &queue, reconciliation, &mut nodes).await {
                Ok(false) => continue,
                Ok(true) => tracing::info!(queue = %queue.name, vhost = %queue.vhost, "queue membership reconciled"),
                Err(error) => {
                    tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to reconcile queue membership, will retry");
                }
            }
            has_more = true;
            tried += 1;
            if tried == MAX_CHANGES {
                break;
            }
        }
        has_more
    }

    /// Returns whether it has changed anything.
    async fn regrow_queue(
        &self,
        target: &QueueTarget,
        queue: &Queue,
        reconciliation: Option<&Reconciliation>,
        nodes: &mut [Node],
    ) -> Result<bool, MemberError> {
        let size = queue.members.len();
        if reconciliation.is_some_and(|settings| settings.auto_remove && size > 1)
            && let Some(gone) = queue.members.iter().find(|member| !self.metadata.has_node(member.node))
        {
            return self.remove_member(target, gone.uid, Safety::KeepMajority).await.map(|()| true);
        }
        if queue.owed_size().is_some_and(|owed| owed <= size) {
            return self.write_record(target, |record| record.set_owed_size(None)).await.map(|()| true);
        }
        let wanted = self.wanted_size(queue, reconciliation);
        if size >= wanted {
            return Ok(false);
        }

        // Record an inferred size at once, since it cannot be inferred after a member has been added or moved.
        let owed = self.owed_size(queue);
        if owed != queue.owed_size() {
            self.write_record(target, |record| record.set_owed_size(self.owed_size(record))).await?;
        }

        // Grow an odd-sized group only if there are nodes for two more members, since one more adds no fault tolerance.
        // The exception is a queue that lacks exactly one member of its declared size, or of the cluster's target size.
        let is_last = owed.is_some_and(|owed| [owed, owed.min(self.config.target_cluster_size)].contains(&(size + 1)));
        let group = self.placer.model_group(queue);
        if size % 2 == 1 && group.candidates(nodes).count() < 2 && !is_last {
            return Ok(false);
        }

        // A sole member gets two more at once, so that the queue never depends on a second voter.
        let chosen = group.grow_to(if size == 1 { wanted.min(REDUNDANT) } else { size + 1 }, nodes);
        if chosen.is_empty() {
            return Ok(false);
        }
        self.add_members(target, &chosen, InitialRole::Promotable).await.map(|()| true)
    }

    /// The size that a queue asked for and has never had.
    ///
    /// Releases before 0.10 recorded no size beyond that of the cluster, so it is inferred for a queue that still has
    /// its founding members. A queue whose members have changed may have been shrunk on purpose, and is owed nothing.
    fn owed_size(&self, queue: &Queue) -> Option<usize> {
        if queue.owed_size().is_some() || !queue.founders.is_empty() {
            return queue.owed_size();
        }

        // The configured size may have been raised since the declaration, which is not meant for existing queues.
        let usual = self.config.initial_cluster_size.min(REDUNDANT);
        let asked = match queue.kind {
            QueueKind::Quorum => {
                warren_policy::initial_group_size(&FieldTable::decode_bare(&queue.arguments).ok()?).unwrap_or(usual)
            }
            QueueKind::Stream => {
                let (arguments, policies) = self.placer.settings_of(queue);
                match self.placer.asked_size(queue.kind, &arguments, &policies) {
                    ALL_NODES => usual,
                    asked => asked,
                }
            }
            QueueKind::Classic | QueueKind::MqttQos0 => return None,
        };
        (queue.members.len() < asked).then_some(asked)
    }

    /// The size that a queue grows to, or 0.
    fn wanted_size(&self, queue: &Queue, reconciliation: Option<&Reconciliation>) -> usize {
        let usual = self.config.initial_cluster_size;
        let is_short = queue.kind == QueueKind::Quorum && queue.members.len() < usual;
        let internal = (is_short && is_internal(queue)).then_some(usual);

        let reconciled = reconciliation.and_then(|settings| {
            let (arguments, policies) = self.placer.settings_of(queue);
            match (queue.kind, self.placer.asked_size(queue.kind, &arguments, &policies)) {
                (QueueKind::Quorum, _) => {
                    settings.target_size.max(warren_policy::target_group_size(&arguments, &policies))
                }
                // A stream without a declared size grows back to the target size or the next odd size after losing a
                // member, but is not copied to every node that joins.
                (QueueKind::Stream, ALL_NODES) => {
                    Some(settings.target_size.unwrap_or(usual).max(queue.members.len() | 1))
                }
                (QueueKind::Stream, asked) => Some(asked),
                (QueueKind::Classic | QueueKind::MqttQos0, _) => None,
            }
        });
        self.owed_size(queue).max(internal).max(reconciled).unwrap_or_default()
    }

    /// Whether a group that is led here is about to get a voter, after which it may need another member.
    fn is_promoting(&self, group: GroupId) -> bool {
        let Some(status) = self.queues.status(group).filter(|status| status.role == Role::Leader) else { return false };
        let mut running = status.membership.members.iter().filter(|member| self.queue_transport.is_up(member.node));
        status.membership.is_joint() || running.any(|member| matches!(member.role, MemberRole::Promotable { .. }))
    }
}
