//! Connects the [revisions of routes](super::lag) to the transport, which sends them ahead of all messages.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use warren_proto::ids::NodeId;
use warren_raft::defect::Defect;
use warren_raft::transport::{Marks, SentMarks};

use super::lag::Lag;
use super::{Metadata, Shared};

struct RouteMarks {
    lag: Arc<Lag>,
    /// The reference is weak because the metadata owns the transport, which owns this.
    shared: Weak<Shared>,
}

impl Metadata {
    /// The marks for this node's transport.
    pub fn marks(&self) -> Arc<dyn Marks> {
        Arc::new(RouteMarks { lag: Arc::clone(&self.shared.lag), shared: Arc::downgrade(&self.shared) })
    }
}

impl Marks for RouteMarks {
    fn next(&self, sent: &mut SentMarks) -> Option<Bytes> {
        if self.lag.is_sent(sent) || Defect::NoMarks.is_injected() {
            return None;
        }

        // The revisions of the legacy store can go back, so a peer might never reach them.
        let shared = self.shared.upgrade()?;
        if shared.is_legacy() {
            return None;
        }
        self.lag.next_mark(sent)
    }

    fn record(&self, from: NodeId, mark: &[u8]) {
        // A node that was reset may still be dialled by its former cluster, whose revisions mean nothing here.
        let is_member = |shared: Arc<Shared>| shared.projections.peek().nodes().any(|node| node.id == from);
        if self.shared.upgrade().is_some_and(is_member) {
            self.lag.hear_mark(mark);
        }
    }
}
