//! Publishing to a classic queue: registers publishers, recognises resent messages, and applies the length limits.

use std::collections::VecDeque;
use std::ops::Range;

use warren_proto::ids::SessionRef;

use super::Response;
use super::config::Overflow;
use super::entry::Entry;
use super::event::Events;
use super::state::Machine;
use crate::enqueuer::{Admission, Origin};
use crate::outbox::Stamp;
use crate::quorum::{Attributes, DeadReason, Handling};
use crate::retention;
use crate::wire::{DecodeError, Reader, put_varint};

/// Runs of rejected publishes that are remembered exactly, per session.
const MAX_REJECTED_RUNS: usize = 256;

/// What the machine has to know of the content that its host keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Content {
    /// Bytes of the head.
    pub head_size: u32,
    /// Bytes of the body.
    pub body_size: u32,
    /// Whether it survives a restart.
    pub durable: bool,
}

/// A publish with all that it can ask for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Publish {
    /// Its place in its session's sequence.
    pub origin: Option<Origin>,
    /// What the host keeps of it.
    pub content: Content,
    /// Its priority, time to live and failed deliveries.
    pub attributes: Attributes,
    /// Only the key and its window count: a classic queue has neither delays nor groups.
    pub handling: Handling,
    /// A consumer may have seen a copy.
    pub redelivered: bool,
}

/// What became of a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Published {
    /// It is in the queue: the host stores its content.
    Enqueued(Entry),
    /// The publish is a resend of an enqueued message, or its deduplication key is known.
    Duplicate,
    /// The queue is full, or was when it first came.
    Rejected,
    /// The queue is full and dead-letters it: the host keeps its content until then.
    DeadLettered(Entry),
    /// An earlier publish of the session is missing.
    OutOfSequence {
        /// The sequence number expected next.
        expected: u64,
    },
    /// The queue does not know the session.
    UnknownEnqueuer,
}

/// The sequence numbers of a session that were rejected, so that a resend is not confirmed as a duplicate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rejections(VecDeque<Range<u64>>);

impl Rejections {
    pub fn add(&mut self, seq: u64) {
        match self.0.back_mut() {
            Some(last) if last.end == seq => last.end += 1,
            _ => self.0.push_back(seq..seq + 1),
        }
        // Bound the list by merging its two oldest runs. A resend from between them is then nacked although it was
        // enqueued, which is safe. Forgetting a run would confirm a rejected message, and so lose it.
        if self.0.len() > MAX_REJECTED_RUNS
            && let Some(oldest) = self.0.pop_front()
        {
            self.0[0].start = oldest.start;
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        self.0.iter().flat_map(|run| [run.start, run.end]).for_each(|seq| put_varint(out, seq));
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        (0..r.count(2)?).map(|_| Ok(r.varint()?..r.varint()?)).collect::<Result<_, _>>().map(Rejections)
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.0.get(self.0.partition_point(|run| run.end <= seq)).is_some_and(|run| run.contains(&seq))
    }
}

impl Machine {
    /// Makes a session known before it publishes. Returns `Registered`.
    pub fn register(&mut self, session: SessionRef, fx: &mut Events) -> Response {
        let enqueuer = self.sessions.enqueuer_or_insert(session, fx);
        Response::Registered { next_seq: enqueuer.next_seq, blocked: false }
    }

    /// Publishes a message. Without an `origin` it is neither sequenced nor deduplicated.
    pub fn publish(
        &mut self,
        now_ms: u64,
        origin: Option<Origin>,
        content: Content,
        attributes: &Attributes,
        fx: &mut Events,
    ) -> Published {
        self.enqueue(now_ms, Publish { origin, content, attributes: *attributes, ..Publish::default() }, fx)
    }

    /// Publishes a message of which a consumer may have seen a copy. It waits for its turn, and counts as redelivered.
    pub fn publish_again(
        &mut self,
        now_ms: u64,
        origin: Option<Origin>,
        content: Content,
        attributes: &Attributes,
        fx: &mut Events,
    ) -> Published {
        self.enqueue(
            now_ms,
            Publish { origin, content, attributes: *attributes, redelivered: true, ..Publish::default() },
            fx,
        )
    }

    /// The general form of [`publish`](Self::publish).
    pub fn enqueue(&mut self, now_ms: u64, publish: Publish, fx: &mut Events) -> Published {
        let Publish { origin, content, ref attributes, handling, redelivered } = publish;
        if let Some(outcome) = origin.and_then(|origin| self.admit(origin, fx)) {
            return outcome;
        }

        // The limit is checked before the key, so that a rejected publish leaves no key behind.
        if self.config.overflow == Overflow::DropHead || !self.exceeds_limits_with(1, content.body_size) {
            if let Some(deduplicator) = &mut self.departures.deduplicator
                && !deduplicator.admit(now_ms, self.next_position, &handling)
            {
                return Published::Duplicate;
            }
            let mut entry = Entry { redelivered, ..self.new_entry(now_ms, content, attributes) };
            // Dispatch expires a redelivered message 1 ms earlier than a fresh one. Compensate for that, so that a time
            // to live of 0 still allows one delivery.
            entry.expires_at_ms = entry.expires_at_ms.max(now_ms.saturating_add(redelivered.into()));
            self.messages.enqueue(entry);
            return Published::Enqueued(entry);
        }

        // The queue is full. Record the sequence number, so that a resend of this publish is rejected too.
        if let Some(origin) = origin {
            self.rejections.entry(origin.session).or_default().add(origin.seq);
        }
        if self.config.overflow == Overflow::RejectPublish {
            return Published::Rejected;
        }

        // Make the dead letter transient: the publisher gets a nack and keeps the message, so this copy need not
        // survive a restart.
        let entry = self.new_entry(now_ms, Content { durable: false, ..content }, attributes);
        self.departures.dead_letter(&self.config, DeadReason::MaxLen, entry, fx);
        Published::DeadLettered(entry)
    }

    /// [`enqueue`](Self::enqueue) for an envelope of another queue's [outbox](crate::outbox). A repeat is a
    /// `Duplicate`.
    pub fn enqueue_stamped(&mut self, now_ms: u64, publish: Publish, stamp: Stamp, fx: &mut Events) -> Published {
        if self.receipts.contains(stamp) {
            // The queue has already taken this envelope, and a new outbox worker is resending it. Drop the message but
            // consume its sequence number, so that the worker's next publish does not look like a gap.
            return match publish.origin.and_then(|origin| self.admit(origin, fx)) {
                None | Some(Published::Rejected) => Published::Duplicate,
                Some(outcome) => outcome,
            };
        }

        let outcome = match self.enqueue(now_ms, publish, fx) {
            // A nack would make the source retry, and each retry would be dead-lettered again. So this queue confirms
            // the message, and must then store it as the only copy.
            Published::DeadLettered(entry) if self.config.dead_letter.is_some() => {
                Published::Enqueued(Entry { durable: publish.content.durable, ..entry })
            }
            outcome => outcome,
        };
        if matches!(outcome, Published::Enqueued(_) | Published::Duplicate) {
            self.receipts.insert(stamp, now_ms);
        }
        outcome
    }

    /// Checks a publish's sequence number. Returns `None` and advances the sequence if the publish is the next one, and
    /// otherwise its outcome.
    #[inline]
    pub(super) fn admit(&mut self, origin: Origin, fx: &mut Events) -> Option<Published> {
        match self.sessions.admit(origin, fx) {
            Some(Admission::Next) => None,
            Some(Admission::Duplicate) if self.was_rejected(origin) => Some(Published::Rejected),
            Some(Admission::Duplicate) => Some(Published::Duplicate),
            Some(Admission::Ahead { expected }) => Some(Published::OutOfSequence { expected }),
            None => Some(Published::UnknownEnqueuer),
        }
    }

    pub(super) fn was_rejected(&self, origin: Origin) -> bool {
        self.rejections.get(&origin.session).is_some_and(|seqs| seqs.contains(origin.seq))
    }

    /// Whether the ready messages would exceed a length limit if `messages` and `bytes` were added.
    pub(super) fn exceeds_limits_with(&self, messages: u64, bytes: u32) -> bool {
        let totals = self.messages.totals();
        let length = (totals.ready.messages + messages, totals.ready.bytes + u64::from(bytes));
        retention::exceeds(length, self.config.max_length, self.config.max_length_bytes)
    }

    fn new_entry(
        &mut self,
        now_ms: u64,
        Content { head_size, body_size, durable }: Content,
        attributes: &Attributes,
    ) -> Entry {
        self.note_arrival(now_ms);
        let position = self.next_position;
        self.next_position += 1;

        Entry {
            position,
            expires_at_ms: match retention::time_to_live(attributes.ttl_ms, self.config.message_ttl_ms) {
                None => Entry::NEVER,
                Some(ttl_ms) => retention::classic_expiry(now_ms, ttl_ms),
            },
            head_size,
            body_size,
            delivery_count: attributes.delivery_count,
            priority: attributes.priority.unwrap_or(0).min(self.config.max_priority),
            durable,
            redelivered: false,
        }
    }
}
