//! What the classic queues of a node share.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use warren_classic_store::Store;
use warren_proto::ids::{GroupId, NodeId};

use crate::dead_letter::DeadLetters;
use crate::feature_flags::FeatureFlags;
use crate::metadata::Metadata;
use crate::queue::links::Links;

pub(crate) struct Context {
    pub me: NodeId,
    pub store: Store,
    pub links: Arc<Links>,
    pub metadata: Metadata,
    pub flags: Arc<FeatureFlags>,
    pub dead_letters: Arc<DeadLetters>,
    pub runtime: Handle,
    /// Takes the queues whose records are to be deleted: they expired, or lost their last consumer.
    pub abandoned: mpsc::UnboundedSender<GroupId>,
}

/// Milliseconds since 1970. Passes evenly within a process, so that setting the clock expires nothing.
pub(super) fn now_ms() -> u64 {
    static START: LazyLock<(u64, Instant)> = LazyLock::new(|| (crate::metadata::now_ms(), Instant::now()));
    START.0 + START.1.elapsed().as_millis() as u64
}
