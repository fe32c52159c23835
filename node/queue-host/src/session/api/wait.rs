//! Lets a caller wait for its queues, with [barriers](crate::session::barrier).

use warren_proto::ids::GroupId;

use crate::session::Session;
use crate::session::barrier::{Barrier, Checkpoint};

impl Session {
    /// Returns a barrier that passes once the queue has applied everything sent to it so far. Publish nothing until it
    /// has passed, and keep calling [`handle`](Self::handle) and [`tick`](Self::tick).
    pub fn barrier(&mut self, group: GroupId) -> Barrier {
        self.flush();
        Barrier::behind(&self.driver.streams, group)
    }

    /// Tells the barrier's queue that a client waits, so that it defers none of the session's acknowledgements.
    pub fn expedite(&self, barrier: Barrier) {
        self.driver.expedite(barrier.group());
    }

    /// Whether the queue has applied what came before the barrier, was deleted, or has lost its only node.
    pub fn has_passed(&self, barrier: Barrier) -> bool {
        !self.publishing.has_backlog_for(barrier.group()) && barrier.has_passed(&self.driver.streams)
    }

    /// Whether the barrier's queue has yet to apply a rejection.
    pub fn awaits_rejection(&self, barrier: Barrier) -> bool {
        barrier.awaits_rejection(&self.driver.streams)
    }

    /// Returns a checkpoint that covers all settlements so far, to be passed to [`has_settled`](Self::has_settled).
    pub fn checkpoint(&mut self) -> Checkpoint {
        let busy = self.driver.streams.select(|stream| !stream.pending().is_empty());
        self.checkpoint_of(&busy)
    }

    /// Like [`Self::checkpoint`], for the queues in `groups` only.
    pub(super) fn checkpoint_of(&mut self, groups: &[GroupId]) -> Checkpoint {
        self.flush();
        groups.iter().for_each(|group| self.driver.expedite(*group));
        Checkpoint::behind(&self.driver.streams, groups)
    }

    /// Whether all queues that still exist have applied the settlements before a checkpoint.
    pub fn has_settled(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.unsettled(&self.driver.streams).next().is_none()
    }
}
