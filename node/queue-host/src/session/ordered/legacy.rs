//! The precaution that a stream takes while a node before 0.4.0 may lead its queue.
//!
//! Such a leader has no sequencer. If a stream's first request is lost, it appends the second all the same, and the
//! queue replies that it does not know the publisher. After a change of leader, that reply can arrive behind the
//! confirm of the resent first request. It would then look as if the queue had forgotten the publisher, and the stream
//! would send again under a new identity what the queue already has.
//!
//! So the stream sends no second request with publishes until the first has a reply. That costs one round trip.

use super::buffer::FIRST_SEQ;
use super::{Event, Events, OrderedStream};

/// When publishes may follow others that have no reply yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pipelining {
    Always,
    AfterFirstReply,
}

impl OrderedStream {
    /// Turns the precaution on. Call it before the first publish.
    pub fn allow_for_old_leaders(&mut self) {
        self.pipelining = Pipelining::AfterFirstReply;
    }

    /// Whether further publishes wait because the start of the sequence is in flight.
    pub(super) fn awaits_first_reply(&self) -> bool {
        self.pipelining == Pipelining::AfterFirstReply
            && self.buffer.head_seq() == FIRST_SEQ
            && self.buffer.has_publishes_in_flight()
    }

    /// The index of the first publish that the precaution holds back, while it does.
    pub(super) fn held_for_first_reply(&self) -> Option<u64> {
        self.awaits_first_reply().then(|| self.buffer.cursor())
    }

    /// Lets the held publishes go if an event has ended the wait. `was_waiting` is the state before that event.
    pub(super) fn unblock_after_first_reply(&self, was_waiting: bool, events: &mut Events) {
        if was_waiting && !self.awaits_first_reply() {
            events.push(Event::Unblocked);
        }
    }
}
