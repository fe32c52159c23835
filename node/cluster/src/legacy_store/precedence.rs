//! Decides whether a starting node may discard its tables for those of another side.
//!
//! A crash of a whole side must not undo what that side has acknowledged: a lifted limit would come back and drop
//! confirmed messages. So a node keeps its tables if they were written by a later majority than the other side's, or
//! if a minority has changed a queue's settings in them. Its operator discards such tables by stopping their nodes in
//! order while the divergence is reported, or by forcing the other side to boot.
//!
//! Any two majorities share a node, so a later majority has a higher view number than an earlier one.

use warren_metastore::legacy::Position;

use super::messages::{Header, View};

/// Bounds the header. A node that has missed more changes than this waits for a node of its last view.
const MAX_MINORITY_CHANGES: usize = 32;

impl View {
    /// Whether the nodes record their majorities, which they do once `warren_0.9.0` is enabled.
    pub fn records_majorities(&self) -> bool {
        self.last_majority != 0
    }

    /// Whether this view is known to lack a majority of the cluster's nodes.
    pub fn is_minority(&self) -> bool {
        self.records_majorities() && self.last_majority != self.number
    }

    /// Adds `nodes` to `contested_by`, except the view's own nodes. Returns whether `contested_by` has grown.
    pub fn contest(&mut self, nodes: impl IntoIterator<Item = String>) -> bool {
        let before = self.contested_by.len();
        self.contested_by.extend(nodes.into_iter().filter(|node| !self.nodes.contains(node)));
        self.contested_by.sort();
        self.contested_by.dedup();
        self.contested_by.len() > before
    }
}

impl Header {
    /// Whether these tables must not be replaced by those of another side, which has the header `other`.
    pub fn prevails_over(&self, other: &Header) -> bool {
        if self.gives_way || other.view.is_forced {
            return false;
        }

        // The other side may have got the change from a third node while this one was down.
        let unshared = self.minority_changes.last().filter(|_| self.has_unshared_change);
        let would_lose_change = unshared.is_some_and(|change| !other.minority_changes.contains(change));
        would_lose_change || self.view.last_majority > other.view.last_majority
    }

    /// Records that a minority has changed a queue's settings with the batch at `position`.
    pub fn note_minority_change(&mut self, position: Position) {
        if self.minority_changes.len() >= MAX_MINORITY_CHANGES {
            self.minority_changes.remove(0);
        }
        self.minority_changes.push(position);
        self.has_unshared_change = true;
    }

    /// Takes over what `source` records about the history that this node has just loaded from it.
    pub fn inherit(&mut self, source: &Header) {
        self.view.last_majority = source.view.last_majority;
        self.view.is_forced = source.view.is_forced;
        self.minority_changes.clone_from(&source.minority_changes);
        self.has_unshared_change = source.has_unshared_change;
    }
}
