//! Bounds the memory of exports, on a queue's node and on the node that serves the download.
//!
//! A page has at least one message, so its size is known only once it is read. Exports therefore take turns to read,
//! and none begins while the pages that clients have not taken fill the account. It is exceeded by at most one page
//! from each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use warren_broker::meter::Meter;
use warren_management::Result;
use warren_proto::ids::NodeId;

use super::Node;
use crate::protocol::Cursor;
use crate::protocol::answers::QueuePart;
use crate::{Error, Reply, Request};

/// Longer than a stalled download keeps its page, and shorter than an idle scan stays open.
const TURN_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
struct ExportLocks {
    /// One for each node that is read from. With a single one, two nodes that read from each other would deadlock.
    reading: parking_lot::Mutex<BTreeMap<NodeId, Arc<Mutex<()>>>>,
    /// Held by the first that waits for room. This lock is fair.
    waiting: Mutex<()>,
}

impl ExportLocks {
    async fn take(&self, node: NodeId, pages: &Meter) -> OwnedMutexGuard<()> {
        let reading = Arc::clone(self.reading.lock().entry(node).or_default());
        let turn = reading.lock_owned().await;

        let _first = self.waiting.lock().await;
        while pages.is_spent() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        turn
    }
}

impl Node {
    /// Reads the next page of an export from `node`, once there is room for it.
    pub(super) async fn export_page(&self, node: NodeId, request: Request) -> Result<Reply> {
        let locks = self.broker.service::<ExportLocks>();
        let pages = &self.broker.sessions().budget().exports;
        let _turn = tokio::time::timeout(TURN_TIMEOUT, locks.take(node, pages)).await.map_err(|_| Error::Busy)?;

        let reply = self.carry_out_on(node, request).await?;
        let part: QueuePart = reply.answer()?;
        let cursor = part.cursor.map(|cursor| Cursor { is_export: true, ..cursor });

        let mut reply = Reply::with_page(QueuePart { cursor, ..part }, reply.page);
        reply.charge = Some(Arc::new(pages.charge(reply.page.len())));
        Ok(reply)
    }
}
