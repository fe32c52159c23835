//! Keeps a worker's job in its queue if the job's result may be dropped.
//!
//! A worker publishes a result, settles its job and leaves. If the result is for an absent node, it joins a
//! [backlog](super::closed), which drops publishes once neither memory nor disk has room. Two rules keep the job safe:
//!
//! - A publish that a settlement has followed is never dropped.
//! - While a session has publishes for a full backlog, its settlements are *held*, so the first rule cannot make that
//!   backlog grow. They go on once those publishes are safe. If the publishes are dropped, the jobs are requeued.
//!
//! A commit, a checkpoint, an attach and the release of a departed client's consumers cannot wait for an absent node.
//! They let the settlements go on, so their session's publishes are kept even by a full backlog.

use super::Session;
use super::ordered::OrderedStream;
use crate::queue_rpc::protocol::QueueRequest;

/// Decides whether a session's settlements go to their queues, and counts those that do.
///
/// Invariant: a stream has held settlements only while the gate is closed.
#[derive(Debug, Default)]
pub(super) struct SettlementGate {
    /// Wraps around. Each publish records this count. If the count changes, a settlement has followed the publish.
    passed: u32,
    /// The count when a settlement first overtook a publish that the session had yet to get.
    overtaken_at: Option<u32>,
    is_closed: bool,
}

impl SettlementGate {
    /// The count for a publish to [record](super::ordered::PendingPublish::settlements_before).
    #[inline]
    pub fn stamp(&self) -> u32 {
        self.overtaken_at.unwrap_or(self.passed)
    }

    fn freeze_stamp(&mut self) {
        self.overtaken_at.get_or_insert(self.passed);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Counts a settlement that removes a job from its queue. Returns false if the gate holds the settlement.
    #[inline]
    pub fn try_pass(&mut self) -> bool {
        self.passed = self.passed.wrapping_add(u32::from(!self.is_closed));
        !self.is_closed
    }
}

impl Session {
    /// Whether settlements wait because earlier publishes have no room. They do so only while a queue is paused.
    pub fn holds_settlements(&self) -> bool {
        self.driver.streams.gate.is_closed
    }

    /// Says that the next settlement overtakes publishes which still wait in the connection's input. The session cannot
    /// tell the waiting publishes from later ones, so every further publish counts as made before that settlement.
    pub fn expect_overtaken_publishes(&mut self) {
        self.driver.streams.gate.freeze_stamp();
    }

    /// Whether the stream's publishes may be dropped once the session has closed.
    pub(super) fn would_drop(&self, stream: &OrderedStream) -> bool {
        let router = &self.driver.router;
        stream.pending().publishes() > 0
            && !stream.may_decouple()
            && router.is_paused(stream.target())
            && router.has_full_backlog_for(stream.target())
            && stream.may_have_only_unsent_publishes()
            && !stream.pending().has_publish_before(self.driver.streams.gate.passed)
    }

    fn would_drop_any(&self) -> bool {
        self.driver.router.has_full_backlog() && self.driver.streams.values().any(|stream| self.would_drop(stream))
    }

    /// Closes the gate if earlier publishes have no room. Call this before a client's settlement.
    #[inline]
    pub(super) fn guard_settlements(&mut self) {
        if !self.holds_settlements() && self.would_drop_any() {
            self.driver.streams.gate.is_closed = true;

            // A held settlement must not join the command of one that has passed.
            for group in self.consuming.consumers().queues() {
                if let Some(stream) = self.driver.streams.get_mut(&group) {
                    stream.seal_commands();
                }
            }
        }
    }

    /// Opens the gate if no publish is at risk any longer.
    pub(super) fn review_settlements(&mut self) {
        if self.holds_settlements() && !self.would_drop_any() {
            self.release_settlements();
        }
    }

    /// Opens the gate, so the next flush sends the held settlements. The publishes so far are then never dropped.
    pub(super) fn release_settlements(&mut self) {
        if self.holds_settlements() {
            self.open_gate(OrderedStream::release_settlements);
            self.driver.streams.gate.try_pass();
        }
    }

    /// Turns the held settlements into requeues, because publishes before them were dropped.
    pub(super) fn requeue_held_settlements(&mut self) {
        if self.holds_settlements() {
            self.open_gate(OrderedStream::requeue_held_settlements);
        }
    }

    fn open_gate(&mut self, resolve: impl Fn(&mut OrderedStream)) {
        let streams = &mut self.driver.streams;
        for group in streams.select(OrderedStream::has_held_settlements) {
            if let Some(stream) = streams.get_mut(&group) {
                resolve(stream);
            }
        }
        streams.gate.is_closed = false;
    }

    /// Ends a closing session's subscriptions to the queues with held settlements. Such a queue would otherwise deliver
    /// a requeued job to the same consumer, and count the session's end towards the job's delivery limit.
    pub(super) fn remove_held_consumers(&mut self) {
        if !self.holds_settlements() {
            return;
        }

        for group in self.driver.streams.select(OrderedStream::has_held_settlements) {
            for (_, consumer) in self.consuming.consumers().of(group).filter(|(_, consumer)| !consumer.cancelled) {
                self.driver.command(group, QueueRequest::Remove { tag: consumer.handle.tag.clone() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_settlement_follows_no_publish() {
        let mut gate = SettlementGate { is_closed: true, ..SettlementGate::default() };
        let publish = gate.stamp();
        assert!(!gate.try_pass());
        assert_eq!(publish, gate.passed);
    }

    #[test]
    fn a_settlement_follows_the_publishes_that_it_has_overtaken() {
        let mut gate = SettlementGate::default();
        assert!(gate.try_pass());
        assert_eq!(gate.stamp(), gate.passed);

        gate.freeze_stamp();
        assert!(gate.try_pass());
        assert_ne!(gate.stamp(), gate.passed);
    }
}
