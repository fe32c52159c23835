//! What the classic queues of a node share.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use warren_classic_store::Store;
use warren_proto::ids::{GroupId, NodeId};

use crate::dead_letter::DeadLetters;
use crate::feature_flags::FeatureFlags;
use crate::metadata::Metadata;
use crate::queue::links::Links;

pub struct Context {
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
