//! The quorum queue as the source and as the target of an [outbox](crate::outbox), from version 5 on.

pub(super) mod codec;

use std::num::NonZeroU64;

use warren_proto::ids::Reference;

use super::Reply;
use super::command::Enqueue;
use super::consumer::unnumbered;
use super::effects::{DeadReason, Delivered, Effects, push_dropped, push_kept};
use super::handling::Handling;
use super::messages::Message;
use super::options::Schedule;
use super::state::{Meta, Queue};
use super::version::{MV5, MV10};
use crate::outbox::{Letter, Outbox, OutboxKind, SourceName, Stamp, Step};

/// Log bytes that a step frees when it is dead.
const STEP_BYTES: u64 = 64;

/// A publish from another queue's outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped {
    /// A repeat of it returns `Ok`, and enqueues nothing.
    pub stamp: Stamp,
    /// As any other publish of the worker's session.
    pub enqueue: Enqueue,
    /// What the message asks of this queue.
    pub handling: Option<Handling>,
}

impl Queue {
    /// The letters that the queue has yet to pass on to other queues. Empty before version 5.
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// What the queue was called, once it is [closed](super::Operation::Close).
    pub fn closed(&self) -> Option<&SourceName> {
        self.closed.as_deref()
    }

    /// How many more dead letters the outbox takes. Before version 10, a quorum queue whose letters count for none of its
    /// limits drops those beyond [`Outbox::MAX_AT_MOST_ONCE`].
    pub fn outbox_room(&self) -> u64 {
        if self.version >= MV10 || self.keeps_dead_letters() {
            return u64::MAX;
        }
        Outbox::MAX_AT_MOST_ONCE.saturating_sub(self.outbox.len())
    }

    /// The dead letters that count as the queue's messages, and the bytes of their bodies.
    pub(super) fn listed_dead_letters(&self) -> (u64, u64) {
        if self.config.at_least_once() || self.classic_rules().is_some() {
            (self.dlx.len() + self.outbox.len(), self.dlx.bytes() + self.outbox.bytes())
        } else {
            (0, 0)
        }
    }

    /// The reference and body size of each message whose log entry one of the outboxes needs.
    pub(super) fn outbox_messages(&self) -> impl Iterator<Item = (Reference, u32)> {
        self.outbox.stored().chain(self.results().stored()).map(|letter| (Reference(letter.position), letter.size))
    }

    /// What an exchange's queue has released and still owes.
    pub(super) fn peek_released(&self) -> impl Iterator<Item = Delivered> {
        self.outbox.letters().take_while(|_| self.forwards()).map(|letter| Delivered {
            msg_id: 0,
            reference: Reference(letter.position),
            acquired_count: 0,
            delivery_count: letter.delivery_count,
            size: letter.size,
            annotations: letter.annotations.clone(),
        })
    }

    /// A message that is in no container any more has died.
    pub(super) fn dead_letter(&mut self, reason: DeadReason, message: Message, fx: &mut Effects) {
        self.messages.depart(message.reference);
        if self.version < MV5 {
            return self.dlx_dead_letter(reason, message, fx);
        }

        if self.config.dead_letter.is_none() || self.outbox_room() == 0 {
            self.messages.reclaim_message(&message);
            push_dropped(fx, reason);
        } else {
            self.post(reason, &message);
            push_kept(fx, reason);
        }
    }

    /// Whether this is the queue of an exchange.
    pub(super) fn forwards(&self) -> bool {
        self.features().forwards && self.config.at_least_once()
    }

    /// Releases all ready messages of an exchange's queue. One apply makes a bounded number ready.
    pub(super) fn forward(&mut self, meta: &Meta) {
        while self.forwards()
            && let Some(message) = self.messages.take_ready(meta.version)
        {
            self.messages.depart(message.reference);
            if meta.version < MV5 {
                self.dlx.push(DeadReason::Expired, message);
            } else {
                self.post(DeadReason::Expired, &message);
            }
        }
    }

    pub(super) fn post(&mut self, reason: DeadReason, message: &Message) {
        self.outbox.set_address(self.config.dead_letter.as_ref());
        let expires_at_ms = message.expiry.get().and_then(NonZeroU64::new);
        self.outbox.push(Letter { expires_at_ms, ..Letter::new(reason, unnumbered(message)) });
    }

    pub(super) fn apply_steps(&mut self, kind: OutboxKind, steps: &[Step]) -> Reply {
        self.messages.reclaimed(STEP_BYTES * steps.len() as u64);
        let freed = match kind {
            OutboxKind::Letters => self.outbox.apply(steps),
            OutboxKind::Results => {
                self.commits.is_used = true;
                self.commits.results.apply(steps)
            }
        };
        self.reclaim(&freed);
        Reply::Ok
    }

    /// Drops the letters if they count as the queue's messages, and returns how many. Otherwise they are their
    /// targets'.
    pub(super) fn purge_outbox(&mut self) -> u64 {
        if !self.config.at_least_once() {
            return 0;
        }
        let purged = self.outbox.purge(|_| true);
        self.reclaim(&purged);
        purged.len() as u64
    }

    fn reclaim(&mut self, letters: &[Letter]) {
        letters.iter().for_each(|letter| self.messages.refused(letter.size));
    }

    /// Forgets all but what it has passed on, the outboxes, and the settings that say how to drain them.
    pub(super) fn close(&mut self, name: SourceName) -> Reply {
        let empty = Queue::new(self.config.clone());
        let Queue { applied, version, mut outbox, commits, moves, mirror, .. } = std::mem::replace(self, empty);

        // End the leases of backups: a deleted queue cannot be backed up, and its whole log is about to be removed.
        drop(outbox.end_leases());
        self.outbox = outbox;
        self.commits = commits;
        self.moves = moves;
        self.applied = applied;
        self.version = version;
        self.expired = true;
        self.closed = Some(Box::new(name));
        if let Some(mirror) = mirror {
            self.set_mirror(*mirror);
        }
        Reply::Ok
    }

    pub(super) fn enqueue_stamped(
        &mut self,
        meta: &Meta,
        publish: &Stamped,
        schedule: Option<Schedule>,
        fx: &mut Effects,
    ) -> Reply {
        let Stamped { stamp, enqueue, handling } = publish;
        if self.receipts.contains(*stamp) {
            // The queue has already taken this envelope, and a new outbox worker is resending it. Drop the message but
            // consume its sequence number, so that the worker's next publish does not look like a gap.
            self.messages.refused(enqueue.message.body_size());
            return match enqueue.origin.and_then(|origin| self.admit(origin, fx)) {
                None | Some(Reply::NotFound) => Reply::Ok,
                Some(reply) => reply,
            };
        }

        let letters_before = self.outbox.next_id();
        let reply = self.enqueue(meta, enqueue, handling.as_ref(), schedule, fx);

        // Also confirm a message that this queue dead-lettered because it is full. After a nack the source would retry,
        // and each retry would be dead-lettered again.
        let overflowed = self.outbox.next_id() > letters_before;
        if reply == Reply::Ok || overflowed {
            self.receipts.insert(*stamp, meta.ts_ms);
            return Reply::Ok;
        }
        reply
    }
}
