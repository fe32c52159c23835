//! The ways in which the manual says that a confirmed message may be lost. Any other loss fails a run.

use warren_metastore::records::QueueKind;

use crate::faults::Fault;
use crate::health::{Health, Incident};
use crate::ledger::Message;
use crate::plan::Plan;

/// For this long after a node is back or a link is repaired, peers may still take the node for down.
const RECONNECT_MS: u64 = 3_000;
/// Without a fault, a message that was confirmed or rejected has passed all queues that expire it within this time.
const CHAIN_MS: u64 = 6_000;

/// A node is `None` where clients cannot know which one it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// A classic queue's only copy was on the disk that was lost.
    Disk(Option<usize>),
    /// Its home lost power, and does not sync before it confirms.
    Unsynced(Option<usize>),
    /// The queue was deleted or purged after the message was sent.
    Deletion,
    /// Nodes that are cut off go on by the metadata that they have, so a deleted queue confirms if they are its majority.
    CutOff,
    /// Dead letters are not retried, and the classic queue that was to take them could not be reached.
    TargetAway(Option<usize>),
    /// A quorum queue dead-letters at most once, and its leader may have changed.
    AtMostOnce,
}

impl Loss {
    /// What a queue may lose by itself.
    pub fn of_queue(kind: QueueKind, home: Option<usize>, plan: &Plan) -> Vec<Loss> {
        // A queue that is declared again after the loss of its disk may get another home.
        let home = home.filter(|_| !plan.faults.contains(&Fault::DiskLoss));
        match kind {
            QueueKind::Classic if plan.classic_fsync => vec![Loss::Disk(home)],
            QueueKind::Classic => vec![Loss::Disk(home), Loss::Unsynced(home)],
            _ => Vec::new(),
        }
    }

    /// Whether it can have struck `message`. `deletions` are the times during which its queue may have been deleted.
    pub fn applies(self, message: &Message, health: &Health, deletions: &[(u64, u64)]) -> bool {
        use Incident::*;
        let since_sent = |incidents: &[Incident], node| health.had(incidents, node, message.sent_at, u64::MAX);
        let confirmed_at = message.outcome.map_or(message.sent_at, |(_, at)| at);
        let around = |incidents: &[Incident], node, from: u64, to| {
            health.had(incidents, node, from.saturating_sub(RECONNECT_MS), to)
        };
        let on_its_way = |incidents: &[Incident], node| {
            around(incidents, node, message.sent_at, confirmed_at.max(message.rejected_at) + CHAIN_MS)
        };
        match self {
            Loss::Disk(home) => since_sent(&[DiskLoss], home),
            Loss::Unsynced(home) => since_sent(&[PowerLoss], home),
            Loss::Deletion => deletions.iter().any(|(_, end)| *end >= message.sent_at),
            Loss::CutOff => {
                around(&[BadLink], None, message.sent_at, confirmed_at)
                    && deletions
                        .iter()
                        .any(|(begin, end)| *begin <= confirmed_at && around(&[BadLink], None, *begin, *end))
            }
            Loss::TargetAway(home) => on_its_way(&[Down, Paused], home) || on_its_way(&[BadLink], None),
            Loss::AtMostOnce => on_its_way(&[Down, Paused, BadLink, LeaderMoved], None),
        }
    }
}
