//! What the classic queues of a node share.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use warren_classic_store::Store;
use warren_cluster::metadata::Metadata;
use warren_proto::ids::{GroupId, NodeId};

use super::journal::JournalWriter;
use crate::dead_letter::DeadLetters;
use crate::queue::group::GateTotals;
use crate::queue_rpc::queue_transport::QueueTransport;
use crate::queue_rpc::registry::Sessions;

/// What the classic queues of this node share.
pub struct Context {
    /// This node.
    pub me: NodeId,
    /// Holds the messages of all classic queues.
    pub store: Store,
    /// Records in the store which messages are dead letters.
    pub journal: JournalWriter,
    /// This node's sessions.
    pub sessions: Arc<Sessions>,
    /// Carries events to sessions.
    pub queue_transport: Arc<QueueTransport>,
    /// Holds the queues' records and policies.
    pub metadata: Metadata,
    /// The node's shared state and counters for dead letters.
    pub dead_letters: Arc<DeadLetters>,
    /// Counts the queues' dropped duplicates and evicted deduplication keys.
    pub totals: Arc<GateTotals>,
    /// Runs the queues' timers and reads, also for calls from the store's thread.
    pub runtime: Handle,
    /// Takes the queues whose records are to be deleted: they expired, or lost their last consumer.
    pub abandoned: mpsc::UnboundedSender<GroupId>,
}
