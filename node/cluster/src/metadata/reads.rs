//! Records as this node knows them now. None of these waits for anybody.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use warren_metastore::projections::{Applied, QueueTarget};
use warren_metastore::records::{
    Claim, Definition, Exchange, Hold, Node, Parameter, Queue, QueueKind, Standby, StandbyRole, Stored, User, Vhost,
};
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::table::FieldTable;
use warren_queues::quorum::{Config, Features};

use super::Metadata;

impl Metadata {
    /// A user.
    pub fn user(&self, name: &str) -> Option<Arc<Stored<User>>> {
        self.projections().peek().user(name).cloned()
    }

    /// A virtual host.
    pub fn vhost(&self, name: &str) -> Option<Arc<Stored<Vhost>>> {
        self.projections().peek().vhost(name).and_then(|v| v.record().cloned())
    }

    /// An exchange.
    pub fn exchange(&self, vhost: &str, name: &str) -> Option<Arc<Stored<Exchange>>> {
        self.projections().peek().exchange(vhost, name).map(|e| Arc::clone(e.record()))
    }

    /// A queue.
    pub fn queue(&self, vhost: &str, name: &str) -> Option<Arc<Stored<Queue>>> {
        self.queue_target(vhost, name).map(|target| target.record())
    }

    /// What publishing and consuming need to know of a queue.
    pub fn queue_target(&self, vhost: &str, name: &str) -> Option<Arc<QueueTarget>> {
        self.projections().peek().queue(vhost, name).cloned()
    }

    /// The queue that a group runs.
    pub fn queue_of_group(&self, group: GroupId) -> Option<Arc<Stored<Queue>>> {
        self.projections().peek().queue_of_group(group).map(|target| target.record())
    }

    /// Whether the group's queue exists.
    pub fn has_queue(&self, group: GroupId) -> bool {
        self.projections().peek().queue_of_group(group).is_some()
    }

    /// Whether the group's queue is [sealed](Queue::is_sealed) or deleted. Deletion counts because a request can wait
    /// in a mailbox until the sealed record is gone.
    pub fn is_queue_sealed(&self, group: GroupId) -> bool {
        self.queue_of_group(group).map_or_else(|| self.is_queue_deleted(group), |queue| queue.is_sealed())
    }

    /// Whether the group's queue is known to be gone. During boot, its record may merely not be replayed yet.
    pub fn is_queue_deleted(&self, group: GroupId) -> bool {
        self.shared.current.load(Ordering::Acquire) && !self.has_queue(group)
    }

    /// The policies that apply to a queue of this name and type, whether there is one or not.
    pub fn queue_policies(&self, vhost: &str, name: &str, kind: QueueKind) -> Applied {
        let view = self.projections().peek();
        view.vhost(vhost).map(|vhost| vhost.policies().of_queue(name, kind)).unwrap_or_default()
    }

    /// A queue's record and its policies at the same revision. An import changes both in one command. Old arguments
    /// with new policies, or the reverse, could drop messages that both the old and the new settings keep.
    pub fn queue_with_policies(&self, group: GroupId) -> Option<(Arc<Stored<Queue>>, Applied)> {
        let view = self.projections().peek();
        let mut queue = view.queue_of_group(group)?.record();

        // The target's record may be newer than this view. The view's tree has the record that matches its policies.
        if queue.mod_revision > view.applied()
            && let Ok(Some(earlier)) = Queue::get(view.tree(), &queue.vhost, &queue.name)
        {
            queue = Arc::new(earlier);
        }
        let applied = view.vhost(&queue.vhost).map(|vhost| vhost.policies().of_queue(&queue.name, queue.kind));
        Some((queue, applied.unwrap_or_default()))
    }

    /// The policies that apply to an exchange.
    pub fn exchange_policies(&self, vhost: &str, name: &str) -> Applied {
        let view = self.projections().peek();
        view.vhost(vhost).map(|vhost| vhost.policies().of_exchange(name)).unwrap_or_default()
    }

    /// A quorum queue's effective configuration, from its arguments and policies. `None` if the queue is gone, or if
    /// this node has not caught up and may know only old policies.
    pub fn quorum_config(&self, group: GroupId) -> Option<Config> {
        self.quorum_settings(group).map(|settings| settings.config)
    }

    /// The name of the policy that protects a queue from deletion, if one does.
    pub fn protecting_policy(&self, queue: &Queue) -> Option<String> {
        warren_policy::protector(&self.queue_policies(&queue.vhost, &queue.name, queue.kind))
    }

    /// [`quorum_config`](Self::quorum_config) together with the queue's other settings.
    pub fn quorum_settings(&self, group: GroupId) -> Option<warren_policy::QuorumSettings> {
        if !self.shared.current.load(Ordering::Acquire) {
            return None;
        }
        let (queue, applied) = self.queue_with_policies(group)?;
        let mut settings = warren_policy::QuorumSettings::new(&queue, &applied, &self.shared.queue_defaults);

        // The holding queue of a deduplicating exchange follows the exchange's policies.
        if let Some(exchange) = queue.holds_for() {
            let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
            if matches!(warren_policy::hold(&arguments), Some(Hold::Deduplication)) {
                let features =
                    warren_policy::exchange_features(arguments, &self.exchange_policies(&queue.vhost, exchange));
                settings.features = Features { pause: settings.features.pause, ..features };
            }
        }
        Some(settings)
    }

    fn queue_settings(&self, group: GroupId) -> Option<(Arc<Stored<Queue>>, FieldTable, Definition)> {
        if !self.shared.current.load(Ordering::Acquire) {
            return None;
        }
        let (queue, policies) = self.queue_with_policies(group)?;
        let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
        Some((queue, arguments, warren_policy::merged(&policies)))
    }

    /// [`quorum_config`](Self::quorum_config) for a stream.
    pub fn stream_config(&self, group: GroupId) -> Option<warren_proto::peer::StreamConfig> {
        let (queue, arguments, policies) = self.queue_settings(group)?;
        let config = warren_policy::stream_config(&arguments, &policies);
        Some(
            self.quota_bytes(&queue.vhost)
                .map_or(config, |quota| warren_policy::stream_config_under_quota(config, quota)),
        )
    }

    /// A virtual host's `max-bytes`. A negative value means none.
    fn quota_bytes(&self, vhost: &str) -> Option<u64> {
        let limits = Parameter::get(&self.tree(), vhost, "vhost-limits", "limits").ok()??;
        limits.value.get("max-bytes")?.as_u64()
    }

    /// How long a consumer's node may be unreachable before the consumer is passed over, by default.
    pub fn consumer_disconnected_timeout_ms(&self) -> u64 {
        self.shared.queue_defaults.consumer_disconnected_timeout_ms
    }

    /// Whether a quorum queue has a `consumer-disconnected-timeout` from an argument or a policy. `None` as for
    /// [`quorum_config`](Self::quorum_config).
    pub fn has_own_disconnected_timeout(&self, group: GroupId) -> Option<bool> {
        let (queue, arguments, policies) = self.queue_settings(group)?;
        Some(queue.kind == QueueKind::Quorum && warren_policy::disconnected_timeout_ms(&arguments, &policies).is_some())
    }

    /// Whether the virtual host is a warm standby's copy, or is about to become one. It then changes only with the
    /// primary's.
    pub fn is_standby_vhost(&self, vhost: &str) -> bool {
        Claim::Vhost(vhost).exists(self.projections().peek().tree())
    }

    /// Until when clients may have been kept out of the virtual host because this cluster was a warm standby.
    pub fn standby_until_ms(&self, vhost: &str, now_ms: u64) -> Option<u64> {
        let view = self.projections().peek();
        let standby = Standby::get(view.tree()).ok()??;
        if standby.role() == StandbyRole::Promoted {
            return Some(standby.measured_ms.min(now_ms));
        }
        Claim::Vhost(vhost).exists(view.tree()).then_some(now_ms)
    }

    /// All queues of all vhosts, in no order.
    pub fn queues(&self) -> Vec<Arc<Stored<Queue>>> {
        self.projections().load().queues().map(|target| target.record()).collect()
    }

    /// Whether a node belongs to the cluster.
    pub fn has_node(&self, id: NodeId) -> bool {
        self.projections().peek().nodes().any(|node| node.id == id)
    }

    /// All nodes of the cluster, in order of their names.
    pub fn nodes(&self) -> Vec<Arc<Stored<Node>>> {
        let mut nodes: Vec<_> = self.projections().load().nodes().cloned().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes
    }
}
