//! Finds a node that is close to its disk alarm.

use std::time::Duration;

use bytes::Bytes;
use warren_proto::ids::NodeId;

use super::Node;
use crate::Request;
use crate::protocol::Operation;
use crate::protocol::answers::DiskRoom;

/// What a busy node may write until the next check has closed a backup's scans.
const MARGIN_BYTES: u64 = 256 << 20;
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    pub(super) fn disk_room(&self) -> DiskRoom {
        let stats = self.broker.alarms().stats();
        let needed = stats.disk_limit.saturating_add(stats.disk_reserved).saturating_add(MARGIN_BYTES);
        DiskRoom { is_low: stats.disk_free.is_some_and(|free| free < needed) }
    }

    /// The name of such a node, among those that answer.
    pub(crate) async fn find_full_disk(&self) -> Option<String> {
        if self.disk_room().is_low {
            return Some(self.broker.name().to_owned());
        }
        for peer in self.broker.peers() {
            let node = NodeId::of_name(&peer.name);
            if node == self.broker.me() || !self.is_up(node) {
                continue;
            }
            let asked = self.forward(node, Request::new(Operation::DiskRoom, Bytes::new()));
            if let Ok(Ok(reply)) = tokio::time::timeout(PEER_TIMEOUT, asked).await
                && let Ok(DiskRoom { is_low: true }) = reply.answer()
            {
                return Some(peer.name.to_string());
            }
        }
        None
    }
}
