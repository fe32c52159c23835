//! Keeps a connection that was replaced from changing what its successor has stored.
//!
//! Normally a client's new connection waits until the old one has ended. If the old one's node is stalled or cut off,
//! the new connection records the takeover in the metadata instead: at once if it has a will, and otherwise with its
//! first write.

use std::sync::Arc;

use warren_broker::events::Attributed;
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttSession, MqttTakeover};
use warren_metastore::tree::Tree;
use warren_proto::mqtt::Reason;

use super::Connection;
use crate::fault::Fault;
use crate::service::Mqtt;
use crate::sessions::owner;

impl Connection {
    fn missed_takeover(&self) -> MqttTakeover {
        MqttTakeover::new(self.mqtt.broker.me(), &self.caller.vhost, &self.client_id)
    }

    /// Whether a successor has gone ahead without waiting, as far as this node's metadata shows.
    pub(super) fn is_replaced(&self) -> bool {
        self.missed_takeover().epoch(&self.mqtt.broker.metadata().tree()) > Some(self.claim.epoch())
    }

    /// Aborts a command if this connection was replaced.
    pub(super) fn epoch_guard(&self) -> Write {
        self.missed_takeover().require_none_after(&self.mqtt.broker.metadata().tree(), self.claim.epoch())
    }

    /// What a command of an open connection begins with. Once one is applied, call [`fenced`](Self::fenced).
    pub(super) fn fence(&self) -> Write {
        let tree = self.mqtt.broker.metadata().tree();
        let record = |node: &_| {
            let write = MqttTakeover::new(*node, &self.caller.vhost, &self.client_id).put(&tree, self.claim.epoch());
            if write.is_none() && self.mqtt.warnings.takeover_limit.is_due() {
                let node = self.mqtt.broker.transport().name_of(*node);
                tracing::warn!(%node, "too many MQTT takeovers for an unreachable node; not recording more");
            }
            write
        };
        self.claim.missed_by.iter().filter_map(record).fold(self.epoch_guard(), Write::and)
    }

    pub(super) fn fenced(&mut self) {
        self.claim.missed_by = Box::default();
    }

    /// Applies all of `writes` or none, and none if this connection was replaced.
    pub(super) async fn write(&mut self, writes: Vec<Write>) -> Result<(), Fault> {
        let user = Arc::clone(&self.caller.user);
        let fenced = |connection: &mut Self| writes.into_iter().fold(connection.fence(), Write::and);
        Box::pin(self.change_session(fenced)).by(&user.name).await?;
        self.fenced();
        Ok(())
    }

    /// The same, and creates the session's record anew, so that earlier connections can no longer change it.
    pub(super) async fn acquire(&mut self, mut writes: Vec<Write>, record: MqttSession) -> Result<(), Fault> {
        writes.extend([record.delete(), record.put()]);
        self.write(writes).await?;

        let stored = self.mqtt.record_of(&record.vhost, &record.client_id)?;
        let taken = || Fault::new(Reason::SESSION_TAKEN_OVER, "another connection took the session");
        self.record.acquire(stored.filter(|stored| owner(stored) == owner(&record)).ok_or_else(taken)?);
        Ok(())
    }
}

impl Mqtt {
    /// Ends this node's connections that were replaced. Returns the deletions of the takeovers that fence nothing.
    pub(crate) fn sweep_takeovers(&self, tree: &Tree, leads: bool) -> Vec<Write> {
        let broker = &self.broker;
        let mut writes = Vec::new();
        for node in MqttTakeover::nodes(tree) {
            let removed = leads && !broker.metadata().has_node(node);
            if node != broker.me() && !removed {
                continue;
            }
            for (vhost, client_id, epoch) in MqttTakeover::list(tree, node) {
                if removed || !broker.router().end_older_claims(vhost, client_id, epoch) {
                    writes.extend(MqttTakeover::new(node, vhost, client_id).delete(tree));
                }
            }
        }
        writes
    }
}
