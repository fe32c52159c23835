//! Enqueuing, storing and confirming publishes.

use std::sync::Arc;

use warren_classic_store::NewMessage;
use warren_metastore::records::MqttShare;
use warren_queues::Origin;
use warren_queues::classic::{Content, Publish, Published};
use warren_queues::outbox::Stamp;

use super::confirms::{Confirm, OutcomeRuns};
use super::deduplication;
use super::queue::{ClassicQueue, State};
use crate::queue::put::Mark;
use crate::queue_rpc::protocol::{EnqueueOutcome, QueueEvent, QueuedMessage};

impl ClassicQueue {
    /// Whether the queue's messages must outlast a restart. The queue of an MQTT shared subscription can become durable
    /// while it holds messages, and before this node learns of that.
    pub(super) fn is_durable(&self) -> bool {
        self.record.durable || self.record.name.starts_with(MqttShare::QUEUE_PREFIX)
    }

    /// Takes messages with consecutive sequence numbers from `first` on. With `needs_sync`, a durable queue replies
    /// only once the messages are synced, or have left the queue.
    pub(super) fn publish(
        self: &Arc<Self>,
        state: &mut State,
        now_ms: u64,
        first: Origin,
        messages: &[QueuedMessage],
        may_repeat: bool,
        needs_sync: bool,
    ) {
        let durable = self.is_durable();
        let deduplicates = state.machine.deduplication().is_some();
        let counts_before = state.machine.gate_counts();

        let mut outcomes = OutcomeRuns::new();
        let mut has_durable = false;
        let mut holds_deliveries = false;
        let mut content = Vec::with_capacity(messages.len());
        for (seq, QueuedMessage { head, body, attributes }) in (first.seq..).zip(messages) {
            let (stamp, head) = Stamp::split(head);
            let (mark, head) = Mark::split(head).map_or((None, head), |(mark, head)| (Some(mark), head));
            let handling = if deduplicates { deduplication::handling(head) } else { Default::default() };

            let origin = Some(Origin { seq, ..first });
            holds_deliveries = holds_deliveries || durable && self.is_delivered_synced(head);
            let message = Content { head_size: head.len() as u32, body_size: body.len() as u32, durable };
            let publish =
                Publish { origin, content: message, attributes: *attributes, handling, redelivered: may_repeat };
            let published = match (mark.map(|mark| mark.put), stamp) {
                (Some(put), _) => state.machine.put(now_ms, publish, put, &mut state.events),
                (None, Some(stamp)) => state.machine.enqueue_stamped(now_ms, publish, stamp, &mut state.events),
                (None, None) => state.machine.enqueue(now_ms, publish, &mut state.events),
            };

            // A duplicate is confirmed on the strength of its original, which may have come without a confirm and still
            // be unsynced.
            has_durable |= match &published {
                Published::Enqueued(entry) | Published::DeadLettered(entry) => entry.durable,
                Published::Duplicate => durable,
                Published::Rejected | Published::OutOfSequence { .. } | Published::UnknownEnqueuer => false,
            };
            let outcome = match published {
                Published::Enqueued(entry) => {
                    content.push(NewMessage { entry, head, body });
                    EnqueueOutcome::Enqueued
                }
                Published::DeadLettered(entry) => {
                    content.push(NewMessage { entry, head, body });
                    EnqueueOutcome::Rejected
                }
                Published::Duplicate => EnqueueOutcome::Enqueued,
                Published::Rejected => EnqueueOutcome::Rejected,
                Published::OutOfSequence { .. } => EnqueueOutcome::OutOfSequence,
                Published::UnknownEnqueuer => EnqueueOutcome::UnknownEnqueuer,
            };
            if outcome == EnqueueOutcome::Rejected && stamp.is_some() {
                let (ready, _) = state.machine.extent();
                state.room_waiters.add(first.session, ready);
            }
            match outcomes.last_mut() {
                Some((_, last_seq, same)) if *same == outcome => *last_seq = seq,
                _ => outcomes.push((seq, seq, outcome)),
            }

            // Deliver after each publish, so that a message that a consumer takes at once does not count against the
            // length limit for the next one.
            state.advance(now_ms);
        }
        self.cx.totals.add(&counts_before, &state.machine.gate_counts());

        // The original of a duplicate is older than the messages that were stored with it. Without those, it may be any
        // message of the queue.
        let end = content.last().map_or(u64::MAX, |last| last.entry.position + 1);
        let confirm = Confirm { session: first.session, outcomes, end };
        let awaits_sync = needs_sync && has_durable;
        let must_wait = self.cx.store.append(self.record.group, &content) || awaits_sync;
        if holds_deliveries {
            self.hold_deliveries();
        }

        // Every confirm is sent under this lock, which keeps them in order.
        let mut confirms = self.confirms.lock();
        if !must_wait && confirms.is_empty() {
            return self.confirm(confirm);
        }
        confirms.push(confirm);
        drop(confirms);

        let queue = Arc::clone(self);
        let reply = move || {
            let mut confirms = queue.confirms.lock();
            confirms.take_written().into_iter().for_each(|confirm| queue.confirm(confirm));
        };
        if awaits_sync { self.cx.store.after_writes(reply) } else { self.cx.store.after_buffered_writes(reply) }
    }

    /// Sends the confirms whose messages have all been removed from the store.
    pub(super) fn confirm_removed(&self) {
        let mut confirms = self.confirms.lock();
        if confirms.is_empty() {
            return;
        }
        let first_position = self.cx.store.first_position(self.record.group);
        while let Some(confirm) = confirms.take_removed(first_position) {
            self.confirm(confirm);
        }
    }

    fn confirm(&self, Confirm { session, outcomes, .. }: Confirm) {
        for (first_seq, last_seq, outcome) in outcomes {
            self.send(session, QueueEvent::Enqueued { first_seq, last_seq, outcome });
        }
    }
}
