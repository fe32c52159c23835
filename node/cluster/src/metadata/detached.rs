//! Metadata that belongs to no cluster, for trying out writes.

use std::time::Duration;

use parking_lot::Mutex;
use warren_metastore::machine::{Machine, Meta, Reply, Write};
use warren_proto::ids::{NodeId, Reference};
use warren_queues::quorum::Config;

use super::{Metadata, WriteError, WriteLimits};

impl Metadata {
    /// An empty tree in memory. Writes apply at once, and are neither stored nor replicated.
    pub fn detached(node: NodeId) -> Self {
        let limits = WriteLimits { timeout: Duration::ZERO, is_timeout_set: false, fail_fast_after: None };
        let metadata = Metadata::new(node, 0, limits, Config::default());
        metadata.shared.detached.get_or_init(Mutex::default);
        metadata
    }

    /// A [detached](Self::detached) copy of this node's metadata. It takes memory only for what it changes.
    pub fn fork(&self) -> Self {
        let view = self.projections().load();
        let fork = Metadata::detached(self.shared.node);
        *fork.shared.detached.get_or_init(Mutex::default).lock() =
            Machine::detached(view.tree().clone(), view.applied());
        fork.shared.projections.fork_from(&view);
        fork
    }

    /// Applies `write` if this metadata is detached, and returns `None` otherwise.
    pub(super) fn try_detached(&self, write: &Write) -> Option<Result<Reply, WriteError>> {
        let mut machine = self.shared.detached.get()?.lock();
        let reference = Reference::new(machine.applied().index() + 1, 0);
        let meta = Meta { reference, ts_ms: 0, version: *Machine::VERSIONS.end() };
        let outcome = machine.apply(meta, &write.to_bytes(None));
        self.shared.projections.apply(&outcome.changes, machine.tree(), reference);
        Some(outcome.reply.map_err(WriteError::from))
    }
}
