//! Bounds the memory of exports, on a queue's node and on the node that serves the download.
//!
//! A page has at least one message, so its size is known only once it is read. Exports therefore read from a node one
//! at a time, and no read begins while unsent pages fill the memory budget for exports. That budget is exceeded by at
//! most one page from each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use warren_broker::meter::{Charge, Meter};
use warren_management::Result;
use warren_proto::ids::NodeId;

use super::Node;
use crate::format::page::PAGE_BYTES;
use crate::protocol::answers::QueuePart;
use crate::protocol::{Cursor, Operation};
use crate::{Error, Reply, Request};

/// The longest wait for permission to open a scan or to read a page. It is longer than the time for which a stalled
/// download keeps its page. It is shorter than the idle timeout of a scan, and than a peer's wait for its reply.
const TURN_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
struct ExportLocks {
    /// One lock for each node that is read from. With a single lock, two nodes that read from each other would
    /// deadlock.
    reading: parking_lot::Mutex<BTreeMap<NodeId, Arc<Mutex<()>>>>,
    /// Held by the export that is first in line for room in the budget. The lock is fair.
    waiting: Mutex<()>,
    /// Held by the export that is first in line for room in the budget for scans.
    opening: Mutex<()>,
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
    /// Waits until the budget for scans has room for another export, and charges it. Backups do not wait, so that
    /// ordinary users cannot hold one up by exporting.
    pub(super) async fn admit_export(&self) -> Result<Charge> {
        let locks = self.broker.service::<ExportLocks>();
        let scans = &self.broker.sessions().budget().scans;
        let admitted = async {
            let _first = locks.opening.lock().await;
            while scans.is_spent() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            scans.charge(PAGE_BYTES)
        };
        Ok(tokio::time::timeout(TURN_TIMEOUT, admitted).await.map_err(|_| Error::Busy)?)
    }

    /// Opens an export on `node`, or reads its next page once there is room for that.
    pub(super) async fn export_page(&self, node: NodeId, mut request: Request) -> Result<Reply> {
        let locks = self.broker.service::<ExportLocks>();
        let pages = &self.broker.sessions().budget().exports;
        let _turn = match &mut request.operation {
            // Opening a scan waits for the queue and for other exports to end, so it must not hold the turn that those
            // exports need. Without the turn, it must not read a page.
            Operation::Scan { only_open, defer_stream, .. } => {
                *only_open = true;
                *defer_stream = true;
                None
            }
            Operation::Search(..) => None,
            _ => Some(tokio::time::timeout(TURN_TIMEOUT, locks.take(node, pages)).await.map_err(|_| Error::Busy)?),
        };

        let reply = self.carry_out_on(node, request).await?;
        let part: QueuePart = reply.answer()?;
        let cursor = part.cursor.map(|cursor| Cursor { is_export: true, ..cursor });

        let mut reply = Reply::with_page(QueuePart { cursor, ..part }, reply.page);
        reply.charge = Some(Arc::new(pages.charge(reply.page.len())));
        Ok(reply)
    }
}
