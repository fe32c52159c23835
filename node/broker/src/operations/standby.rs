//! What the service of a warm standby needs of the broker.

use std::sync::Arc;

use serde_json::Value;
use warren_error::{BrokerError, Restriction};
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::table::FieldTable;
use warren_queue_host::queue::hosts::QueueHosts;

use super::QueueSpec;
use crate::node::Broker;
use crate::uri_cipher::EncryptError;

impl Broker {
    /// Fails if the virtual host is a standby's copy, in which nobody publishes or consumes.
    pub fn check_not_standby(&self, vhost: &str) -> Result<(), BrokerError> {
        if self.metadata.is_standby_vhost(vhost) {
            return Err(Restriction::Standby { vhost: vhost.to_owned() }.into());
        }
        Ok(())
    }

    /// The hosts of this node's queues.
    pub fn queue_hosts(&self) -> &Arc<QueueHosts> {
        &self.hosts
    }

    /// Encrypts the URIs in a parameter's value with this cluster's secret.
    pub fn encrypt_uris(&self, value: Value) -> Result<Value, EncryptError> {
        self.parameters.uri_cipher().encrypt(value)
    }

    /// Chooses nodes of this cluster for a copy of another cluster's queue. Only the placement fields of the returned
    /// record are meaningful.
    pub fn place_copy(&self, original: &Queue) -> Queue {
        // Choose the home by the group id, which is random. That also spreads queues that are created in one command.
        let home = self.placer.node_by_lot(original.group.0);

        // A mirroring policy may name the other cluster's nodes, so mirrors are placed like members of a quorum queue.
        let kind = if original.kind == QueueKind::Stream { QueueKind::Stream } else { QueueKind::Quorum };
        let spec = QueueSpec {
            name: original.name.to_string(),
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            nowait: true,
            arguments: FieldTable::decode_bare(&original.arguments).unwrap_or_default(),
        };
        let placed = self.topology.new_queue_on(home, &original.vhost, &original.user, kind, &spec, None);

        if original.location().is_group() {
            Queue { group: original.group, ..placed }
        } else {
            // An unreplicated copy gets a new group id, so that it never picks up old messages of the original from a
            // classic store in this cluster.
            Queue { group: placed.group, home: placed.home, ..Queue::default() }
        }
    }
}
