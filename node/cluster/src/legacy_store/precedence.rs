//! Decides which of two nodes has the newer tables.
//!
//! A write is acknowledged once a majority has stored it together with the round's view. Any two majorities share a
//! node, so a later majority has a higher view number, and starts from tables with every acknowledged write. All rounds
//! of one view lock the same nodes, so they make one history. The newest tables of any majority therefore have every
//! acknowledged write, as in Viewstamped Replication.
//!
//! A *fork* is the exception: it may have acknowledged writes that no majority has. A forced boot makes one, and so does
//! a node of 0.9 that runs in a minority.

use super::messages::{Header, View};

impl View {
    /// Whether this view may have taken writes without a majority.
    pub fn is_fork(&self) -> bool {
        self.is_forced || self.last_majority != 0 && !self.is_majority()
    }

    /// Whether this view is known to have had a majority. Releases before 0.9 did not record that.
    pub fn is_majority(&self) -> bool {
        self.last_majority != 0 && self.last_majority == self.number
    }

    pub fn contains(&self, node: &str) -> bool {
        self.nodes.iter().any(|member| member == node)
    }
}

impl Header {
    /// Sorts the newest tables last.
    pub fn rank(&self) -> (u64, u64) {
        (self.view.last_majority, self.position.index)
    }

    /// Whether these tables are newer than `other`, and have all of its writes that a majority has acknowledged.
    pub fn supersedes(&self, other: &Header) -> bool {
        let is_same_view = self.view.number == other.view.number && self.view.nodes == other.view.nodes;
        self.view.last_majority > other.view.last_majority || is_same_view && self.position.index > other.position.index
    }

    /// Whether a running node with the tables `other` may discard them for these.
    pub fn replaces(&self, other: &Header) -> bool {
        self.supersedes(other) && !other.view.is_fork()
    }

    /// The highest view number that this node has heard of.
    pub fn highest_view(&self) -> u64 {
        self.promised.max(self.view.number)
    }

    /// Takes the view of the tables that this node has copied. That of a fork may have a lower number than its own.
    pub fn adopt_view(&mut self, view: View) {
        if view.number < self.view.number {
            self.promised = self.highest_view();
        }
        self.view = view;
    }
}
