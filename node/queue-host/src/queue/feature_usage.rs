//! Tells the feature flags whether deprecated features are in use, and which queues are below a machine version.

use warren_cluster::feature_flags::catalogue::features;
use warren_cluster::feature_flags::member::{Behind, Host};
use warren_metastore::records::MqttShare;
use warren_proto::ids::NodeId;

use super::hosts::QueueHosts;

impl Host for QueueHosts {
    /// Whether a deprecated feature is in use, where that can be told.
    fn uses(&self, feature: &str) -> bool {
        match feature {
            // Ignore the queues of MQTT shared subscriptions, which the broker itself declares.
            features::TRANSIENT_NONEXCL_QUEUES => self.metadata.queues().iter().any(|queue| {
                !queue.durable && queue.exclusive_owner.is_none() && !queue.name.starts_with(MqttShare::QUEUE_PREFIX)
            }),
            _ => false,
        }
    }

    /// Raft groups with a member here, and nodes, that are below a machine version.
    fn behind(&self, version: u16) -> Behind {
        let nodes = self.metadata.nodes();
        let name =
            |node: NodeId| nodes.iter().find(|n| n.id == node).map_or_else(|| node.to_string(), |n| n.name.to_string());
        let mut behind = Behind {
            nodes: nodes.iter().filter(|n| n.machine_version < version).map(|n| n.name.to_string()).collect(),
            ..Behind::default()
        };

        for queue in self.metadata.queues().into_iter().filter(|queue| queue.location().is_group()) {
            let Some(status) = self.quorum.status(queue.group).filter(|status| status.version.0 < version) else {
                continue;
            };
            let holds = |node: NodeId| match nodes.iter().find(|n| n.id == node) {
                _ if node == self.me => status.supported.1.0 < version,
                // A node that is down cannot report that it supports the version.
                Some(known) => known.machine_version < version || !self.queue_transport.is_up(node),
                None => true,
            };
            let holders = queue.members.iter().map(|m| m.node).filter(|node| holds(*node)).map(name).collect();
            behind.queues.insert(format!("queue '{}' in vhost '{}'", queue.name, queue.vhost), holders);
        }
        behind
    }
}
