//! How a stream handles its queue's replies and refusals.

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::NodeId;

use super::buffer::FIRST_SEQ;
use super::recovery::RETRY_AFTER;
use super::{ClusterView, Event, Events, OrderedStream};
use crate::queue_rpc::protocol::{EnqueueOutcome, QueueEvent, QueueReply, ToSession};
use crate::session::confirms::Cause;

/// Pause after a publish that the queue's members cannot read. Only an upgrade helps.
const UNSUPPORTED_RETRY_AFTER: Duration = Duration::from_secs(1);

impl OrderedStream {
    /// Handles an event of the queue. Returns it for the session's consumers, unless a later leader has superseded it.
    pub fn handle_event(
        &mut self,
        to: ToSession,
        now: Instant,
        cluster: &dyn ClusterView,
        events: &mut Events,
    ) -> Option<ToSession> {
        let to = self.check_term(to, cluster, events)?;
        let oldest = self.buffer.oldest();
        // Ignore sequence numbers that are addressed to an earlier identity of this stream, because they refer to other
        // publishes.
        let is_for_enqueuer = to.session == self.enqueuer;

        match to.event {
            QueueEvent::Enqueued { first_seq, last_seq, outcome } if is_for_enqueuer => {
                self.on_enqueued(first_seq, last_seq, outcome, now, events);
            }
            QueueEvent::Replied { correlation, ref reply } => {
                if self.buffer.commands.complete(correlation)
                    && let QueueReply::Registered { reject } = *reply
                {
                    self.recovery.on_accepted();
                    self.on_registered(correlation, reject, now, events);
                }
            }
            QueueEvent::NotLeader { leader, first_seq, busy, .. } => {
                let first_seq = first_seq.filter(|_| is_for_enqueuer);
                if first_seq == Some(FIRST_SEQ) {
                    self.recovery.on_first_publish_refused();
                }

                match leader.filter(|leader| !busy && *leader != to.leader && cluster.is_up(*leader)) {
                    Some(leader) => self.follow(leader, events),
                    None => self.on_refused(to.leader, first_seq, busy, now),
                }
            }
            QueueEvent::NoRoom { first_seq } => {
                let first_seq = first_seq.filter(|_| is_for_enqueuer);
                if first_seq == Some(FIRST_SEQ) {
                    self.recovery.on_first_publish_refused();
                }
                self.on_no_room(to.leader, now);
                self.on_refused(to.leader, first_seq, true, now);
            }
            QueueEvent::LeaderChanged => {
                // Assume that the queue has room. If it is still full, the new leader follows up with a `Status`.
                self.on_status(false, now);
                self.reconnect(to.leader, events);
            }
            QueueEvent::Status { reject } => self.on_status(reject, now),
            QueueEvent::Enqueued { .. }
            | QueueEvent::Deliver { .. }
            | QueueEvent::Released { .. }
            | QueueEvent::ActivityChanged { .. }
            | QueueEvent::Stats { .. }
            | QueueEvent::Ping
            | QueueEvent::Eol => {}
        }

        // Restart the timer only if the oldest operation was answered. If any reply restarted it, steady traffic would
        // hide a lost reply forever.
        if self.buffer.oldest() != oldest {
            self.restart_timer(now);
        }
        self.stop_timer_if_done();
        self.release_permit();
        Some(to)
    }

    /// Handles the reply to the publishes with the sequence numbers `first..=last`.
    fn on_enqueued(&mut self, first: u64, last: u64, outcome: EnqueueOutcome, now: Instant, events: &mut Events) {
        let head = self.buffer.head_seq();
        if last < head {
            // These publishes were already answered; this is the reply to a resend.
            return;
        }

        match outcome {
            // The reply to earlier publishes is lost, and only the queue knows whether it rejected them. Resend them,
            // but only once, because all further replies show the same gap.
            EnqueueOutcome::Enqueued | EnqueueOutcome::Rejected if first > head => {
                if !self.buffer.is_head_resent() {
                    self.rewind(events);
                }
            }
            EnqueueOutcome::Enqueued => {
                self.couple();
                self.recovery.on_accepted();
                self.on_publishes_answered();
                self.buffer.complete_publishes(last, |confirm| push_confirmed(events, confirm));
            }
            EnqueueOutcome::Rejected => {
                self.recovery.on_accepted();
                self.on_publishes_answered();
                self.buffer
                    .complete_publishes(last, |confirm| events.push(Event::Refused { confirm, cause: Cause::Full }));
            }
            // The queue has restarted, or this node was removed from the cluster.
            EnqueueOutcome::UnknownEnqueuer if head > FIRST_SEQ => {
                self.break_sequence(self.buffer.possibly_taken_below(first), events);
            }
            // An earlier request was lost, so resend under the same identity. If the lost request began the sequence, a
            // resend of it may be arriving at the queue just now, and a new identity would then enqueue the same
            // messages twice.
            EnqueueOutcome::UnknownEnqueuer | EnqueueOutcome::OutOfSequence => self.back_off(now + RETRY_AFTER),
            EnqueueOutcome::Unsupported => self.back_off(now + UNSUPPORTED_RETRY_AFTER),
        }
    }

    /// Handles a refusal by a node that names no other leader to try. `first_seq` is the first sequence number in the
    /// refused request.
    fn on_refused(&mut self, node: NodeId, first_seq: Option<u64>, is_busy: bool, now: Instant) {
        if self.leader.node.is_some_and(|leader| leader != node) {
            // Ignore the refusal: the stream has since resent everything to another leader.
            return;
        }

        if is_busy {
            self.back_off(now + RETRY_AFTER);
        } else {
            self.leader.node = None;
            self.back_off_without_leader(now);
        }

        // If the queue has taken none of the publishes, they need no room in the node's budget while they wait.
        if first_seq.is_some_and(|seq| seq <= self.buffer.head_seq()) {
            self.buffer.rewind();
        }
    }
}

/// Reports a confirm. Those of a session that publishes to one queue are consecutive, and become one event.
#[inline]
fn push_confirmed(events: &mut Events, confirm: Option<u64>) {
    let Some(number) = confirm else { return };
    match events.last_mut() {
        Some(Event::Confirmed(run)) if run.end == number => run.end += 1,
        _ => events.push(Event::Confirmed(number..number + 1)),
    }
}
