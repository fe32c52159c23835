//! Remembers on which nodes deleted queues were, since a node that is down cannot say that it still drains one.
//!
//! Every node sees each deletion in the metadata. It keeps only the latest one for each set of nodes, so the list stays
//! short in a cluster that no standby or backup ever asks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;

/// The least time between two writes of the file. Deletions that a crash leaves unsaved are recorded again when the
/// metadata's log is replayed.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes of a deleted queue's members.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Placement {
    /// The node ids, in ascending order.
    #[prost(fixed64, repeated, tag = "1")]
    pub nodes: Vec<u64>,
    /// A revision of the metadata that no longer has the queue.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// The durable unreplicated queues that were deleted on one node. Only that node can say that they have drained.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Home {
    /// The metadata revision by which the most recent of these queues was deleted.
    #[prost(uint64, tag = "1")]
    pub deleted_revision: u64,
    /// The queues that were deleted up to this revision have drained.
    #[prost(uint64, tag = "2")]
    pub drained_revision: u64,
}

impl Home {
    /// Whether a queue that was deleted up to `revision` may still have letters.
    pub fn may_drain(self, revision: u64) -> bool {
        self.drained_revision < self.deleted_revision.min(revision)
    }
}

/// The placements that may still hold letters.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Undrained {
    #[prost(message, repeated, tag = "1")]
    pub placements: Vec<Placement>,
    /// All replicated queues that were deleted up to this revision have drained.
    #[prost(uint64, tag = "2")]
    pub drained_revision: u64,
    /// The incarnation of the node that wrote this list. A list from before a reset is ignored, since its revisions no
    /// longer apply.
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
    /// The deletions of unreplicated queues, by node.
    #[prost(btree_map = "fixed64, message", tag = "4")]
    pub homes: BTreeMap<u64, Home>,
}

/// This node's list, and its file.
#[derive(Default)]
pub(super) struct Placements {
    undrained: Mutex<Undrained>,
    path: Option<PathBuf>,
    /// Whether a task waits to write the file.
    is_queued: AtomicBool,
    writing: tokio::sync::Mutex<()>,
}

impl Placements {
    /// Loads the list. A missing or unreadable file counts as empty: the other nodes have the same list.
    pub fn open(path: PathBuf, incarnation: u64) -> Self {
        let stored = warren_files::read(&path).ok().and_then(|bytes| Undrained::decode(&bytes[..]).ok());
        let stored = stored.filter(|stored| stored.incarnation == incarnation).unwrap_or_default();
        let undrained = Mutex::new(Undrained { incarnation, ..stored });
        Placements { undrained, path: Some(path), ..Placements::default() }
    }

    pub fn undrained(&self) -> Undrained {
        self.undrained.lock().clone()
    }

    /// Notes a deletion in memory.
    pub fn add(&self, mut nodes: Vec<u64>, revision: u64) {
        nodes.sort_unstable();
        let mut undrained = self.undrained.lock();
        match undrained.placements.iter_mut().find(|known| known.nodes == nodes) {
            // Keep the higher revision, because replaying the metadata's log reports older deletions again.
            Some(known) => known.revision = known.revision.max(revision),
            None => undrained.placements.push(Placement { nodes, revision }),
        }
    }

    /// Merges `news` into a node's record in memory. Returns whether the file should be saved. That is not needed for a
    /// node without undrained deletions, whose drained revision advances with every survey.
    pub fn merge_home(&self, node: u64, news: Home) -> bool {
        let mut undrained = self.undrained.lock();
        let home = undrained.homes.entry(node).or_default();
        let before = *home;
        home.deleted_revision = home.deleted_revision.max(news.deleted_revision);
        home.drained_revision = home.drained_revision.max(news.drained_revision);
        *home != before && (before.may_drain(u64::MAX) || home.may_drain(u64::MAX))
    }

    /// Forgets the deletions of replicated queues up to `revision`.
    pub fn set_drained(self: &Arc<Self>, revision: u64) {
        let mut undrained = self.undrained.lock();
        let revision = undrained.drained_revision.max(revision);
        undrained.drained_revision = revision;

        let before = undrained.placements.len();
        undrained.placements.retain(|placement| placement.revision > revision);
        if undrained.placements.len() < before {
            self.save_soon();
        }
    }

    /// Writes the file in the background.
    pub fn save_soon(self: &Arc<Self>) {
        let Some(path) = self.path.clone() else { return };
        if self.is_queued.swap(true, Ordering::SeqCst) {
            return;
        }

        let placements = Arc::clone(self);
        tokio::spawn(async move {
            let _turn = placements.writing.lock().await;
            // Clear the flag before encoding, so that a change after the encoding gets a write of its own.
            placements.is_queued.store(false, Ordering::SeqCst);
            let content = placements.undrained().encode_to_vec();
            if let Ok(Err(error)) = warren_env::blocking::spawn(move || warren_files::replace(&path, &content)).await {
                tracing::warn!(%error, "failed to save the placements of deleted queues");
            }
            tokio::time::sleep(SAVE_INTERVAL).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn undrained_placements_outlast_a_restart_but_not_a_reset() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("placements");
        let placements = Arc::new(Placements::open(path.clone(), 1));
        placements.add(vec![3], 10);
        placements.add(vec![2, 1], 30);
        placements.add(vec![1, 2], 15);
        let home = Home { deleted_revision: 10, drained_revision: 0 };
        placements.merge_home(3, home);
        placements.set_drained(20);

        // The write has its turn first.
        tokio::task::yield_now().await;
        let _turn = placements.writing.lock().await;
        let reopened = |incarnation| Placements::open(path.clone(), incarnation).undrained();
        assert_eq!(reopened(1).placements, [Placement { nodes: vec![1, 2], revision: 30 }]);
        assert_eq!(reopened(1).homes[&3], home, "drained replicated queues say nothing of a home");
        assert!(reopened(2).placements.is_empty() && reopened(2).homes.is_empty());
    }

    #[test]
    fn a_home_may_drain_until_it_has_reported_past_its_latest_deletion() {
        let placements = Placements::default();
        let merge = |deleted_revision, drained_revision| {
            let is_saved = placements.merge_home(1, Home { deleted_revision, drained_revision });
            (placements.undrained().homes[&1].may_drain(100), is_saved)
        };
        assert_eq!(merge(20, 0), (true, true));
        assert_eq!(merge(0, 19), (true, true), "the home lags");
        assert_eq!(merge(0, 20), (false, true));
        assert_eq!(merge(0, 30), (false, false), "an idle survey");
        assert_eq!(merge(25, 0), (false, false), "a replayed deletion");
        assert_eq!(merge(31, 0), (true, true));
    }
}
