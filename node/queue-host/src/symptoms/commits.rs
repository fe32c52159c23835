//! The outcomes of the atomic commits of this node's clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_env::time::wall_ms;
use warren_error::CommitRefusal;
use warren_proto::ids::GroupId;

/// The most queues whose refusals are remembered. Beyond that, the queue whose last refusal is oldest is evicted.
const MAX_QUEUES: usize = 256;

/// The refused commits on one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedCommits {
    /// The group of the queue, which may have been deleted since.
    pub group: u64,
    /// The number of refusals since the node started, or since the queue was last evicted from the table.
    pub commits: u64,
    /// When the last commit was refused, in ms since the Unix epoch.
    pub last_at_ms: u64,
    /// Why the last commit was refused.
    pub reason: String,
}

/// Counts a node's atomic commits, and remembers the queues on which some were refused.
#[derive(Default)]
pub struct AtomicCommits {
    committed: AtomicU64,
    refused: AtomicU64,
    refusals: Mutex<BTreeMap<GroupId, RefusedCommits>>,
}

impl AtomicCommits {
    /// The number of commits that have succeeded since the node started.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// The number of commits that were refused since the node started.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// The refusals by queue.
    pub fn refusals(&self) -> Vec<RefusedCommits> {
        self.refusals.lock().values().cloned().collect()
    }

    pub(crate) fn add_commit(&self) {
        self.committed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_refusal(&self, group: GroupId, reason: CommitRefusal) {
        self.refused.fetch_add(1, Ordering::Relaxed);

        let mut refusals = self.refusals.lock();
        let commits = refusals.remove(&group).map_or(0, |earlier| earlier.commits) + 1;
        if refusals.len() == MAX_QUEUES
            && let Some(oldest) = refusals.values().min_by_key(|queue| queue.last_at_ms).map(|queue| queue.group)
        {
            refusals.remove(&GroupId(oldest));
        }
        refusals.insert(
            group,
            RefusedCommits { group: group.0, commits, last_at_ms: wall_ms(), reason: reason.to_string() },
        );
    }
}
