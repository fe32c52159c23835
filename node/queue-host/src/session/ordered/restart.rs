//! What a stream does when its queue has forgotten its sequence, as an unreplicated queue does when it restarts.
//!
//! The publishes that were sent and have no reply are then *in doubt*: the queue may have stored them, and would not
//! recognise a resend. They are refused. The publishes behind them begin a new sequence.
//!
//! A restarted queue rejects publishes from the middle of a sequence, but would accept the start of a sequence a second
//! time. So the stream cannot rely on a rejection. It records which process it sends to, and detects the restart
//! itself.

use warren_metastore::records::QueueKind;
use warren_proto::ids::NodeId;

use super::{ClusterView, Event, Events, OrderedStream};
use crate::session::confirms::Cause;

/// What becomes of publishes that were sent but unanswered when their queue forgot their sequence numbers, as in a
/// restart. The queue may or may not have stored them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::session) enum InDoubt {
    /// The publishes are refused, and the publisher decides whether to risk a duplicate.
    Refuse,
    /// The publishes are resent in their original order, and marked as redelivered.
    Resend,
}

/// The process that got the last publishes of the current sequence.
#[derive(Debug, Clone, Copy)]
pub(super) struct Recipient {
    node: NodeId,
    /// See [`ClusterView::start_of`]. It is `None` for the session's own node.
    start: Option<u64>,
    /// Whether the queue was replicated at that time.
    was_replicated: bool,
}

impl OrderedStream {
    /// Replaces the default, which is [`InDoubt::Refuse`].
    pub fn set_in_doubt(&mut self, in_doubt: InDoubt) {
        self.in_doubt = in_doubt;
    }

    /// Notes the process that the next request goes to. A mirrored queue counts too, since it may lose its mirrors.
    pub(super) fn note_recipient(&mut self, node: NodeId, cluster: &dyn ClusterView) {
        if self.target.kind != QueueKind::Classic || !self.buffer.has_unsent_publishes() {
            return;
        }

        // For an unreplicated queue, keep the process id (`start`) that was recorded first. Overwriting it would hide a
        // restart that happened just after the check in `has_queue_restarted`.
        let was_replicated = self.target.location().is_group();
        if was_replicated || self.recipient.is_none_or(|last| last.node != node || last.was_replicated) {
            self.recipient = Some(Recipient { node, start: cluster.start_of(node), was_replicated });
        }
    }

    /// Whether publishes are pending and the node that knew their sequence numbers has restarted. False for a queue
    /// that has stayed replicated, whose log keeps those numbers.
    pub(super) fn has_queue_restarted(&self, cluster: &dyn ClusterView) -> bool {
        let Some(Recipient { node, start, was_replicated }) = self.recipient else { return false };
        if self.buffer.publishes() == 0 || (was_replicated && self.target.location().is_group()) {
            return false;
        }

        // A queue that has moved while the stream was idle may have restarted on its new node unnoticed. With no publish in
        // doubt, a new sequence is always safe.
        let has_moved =
            self.buffer.unanswered().len() == 0 && self.target.location().sole_node().is_some_and(|home| home != node);
        has_moved || start.is_some_and(|start| cluster.start_of(node).is_some_and(|current| current != start))
    }

    /// Takes a permit if the next request needs one, and returns the index of the first publish that must not be sent.
    /// A node that is about to restart gets only resends, which it recognises and answers.
    pub(super) fn acquire_permit(&mut self, cluster: &dyn ClusterView) -> u64 {
        if self.target.kind != QueueKind::Classic || !self.buffer.has_unsent_publishes() {
            return u64::MAX;
        }
        let Some(home) = self.target.location().sole_node().filter(|home| *home != self.session.node) else {
            return u64::MAX;
        };
        let Some(permit) = cluster.publish_permit(home) else { return self.buffer.high_water() };
        self.permit = Some(permit);
        u64::MAX
    }

    pub(super) fn release_permit(&mut self) {
        if self.buffer.unanswered().len() == 0 {
            self.permit = None;
        }
    }

    /// Refuses the publishes that do not wait for a planned restart of the queue's node, and keeps the others in order.
    pub(super) fn await_restart(&mut self, events: &mut Events) {
        self.rewind(events);
        self.permit = None;
        let refused = |confirm| Event::Refused { confirm, cause: Cause::Unavailable };

        // Publishes are unanswered only if the handshake has timed out. A sequence cannot have holes, so if one of them has
        // to be refused now, all of them are.
        if self.buffer.unanswered().any(|publish| !publish.awaits_restart) {
            self.buffer.remove_below(self.buffer.high_water(), |confirm| events.push(refused(confirm)));
            events.push(Event::SequenceBroken);
        }

        for publish in self.buffer.truncate(self.buffer.high_water()) {
            if publish.awaits_restart {
                self.buffer.push(publish);
            } else {
                events.push(refused(publish.confirm));
            }
        }
    }

    /// Ends a sequence that the queue has forgotten. The publishes below the index `in_doubt_below` are in doubt.
    pub(super) fn break_sequence(&mut self, in_doubt_below: u64, events: &mut Events) {
        self.rewind(events);

        match self.in_doubt {
            InDoubt::Refuse => {
                if self.buffer.unanswered().len() > 0 {
                    self.decouple(events);
                }
                let refuse = |confirm| events.push(Event::Refused { confirm, cause: Cause::Unavailable });
                self.buffer.remove_below(in_doubt_below, refuse);
            }
            InDoubt::Resend => self.buffer.mark_in_doubt(in_doubt_below),
        }
        self.release_permit();
        events.push(Event::SequenceBroken);
    }
}
