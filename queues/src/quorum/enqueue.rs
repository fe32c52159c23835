//! Publishing to a quorum queue: registers publishers, and enqueues or refuses their messages.

use warren_proto::ids::SessionRef;

use super::Reply;
use super::command::Enqueue;
use super::effects::{DeadReason, Effect, Effects};
use super::handling::Handling;
use super::messages::{Message, Pending, When};
use super::options::{Schedule, Scheduled, Via};
use super::outbox::Stamped;
use super::state::{Meta, Queue};
use crate::enqueuer::{Admission, Enqueuer, Origin};

/// What becomes of a publish that a full queue refuses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnRefusal {
    /// It is dead-lettered if the queue's overflow says so.
    FollowOverflow,
    /// Its sender tries again, so each dead letter would be one more copy.
    SenderRetries,
}

impl Queue {
    pub(super) fn register(&mut self, session: SessionRef, fx: &mut Effects) -> Reply {
        self.sessions.enqueuer_or_insert(session, fx);
        if self.rejects() {
            self.sessions.block(session);
        }

        let &mut Enqueuer { next_seq, blocked } = self.sessions.enqueuer_or_insert(session, fx);
        if blocked {
            // Tell the session again that it is blocked, because it may have missed the earlier notice.
            fx.push(Effect::QueueStatus { session, reject: true });
        }
        Reply::Registered { next_seq, blocked }
    }

    #[inline]
    pub(super) fn enqueue(
        &mut self,
        meta: &Meta,
        enqueue: &Enqueue,
        handling: Option<&Handling>,
        schedule: Option<Schedule>,
        fx: &mut Effects,
    ) -> Reply {
        self.enqueue_with(meta, enqueue, handling, schedule, OnRefusal::FollowOverflow, fx)
    }

    pub(super) fn enqueue_with(
        &mut self,
        meta: &Meta,
        enqueue: &Enqueue,
        handling: Option<&Handling>,
        schedule: Option<Schedule>,
        on_refusal: OnRefusal,
        fx: &mut Effects,
    ) -> Reply {
        let size = enqueue.message.body_size();
        let refusal = match enqueue.origin {
            None => None,
            Some(origin) => self.admit(origin, fx),
        };
        if let (None, Some(mut rules)) = (&refusal, self.classic_rules()) {
            rules.dead_letters_rejected &= on_refusal == OnRefusal::FollowOverflow;
            return self.enqueue_by_rules(meta, rules, enqueue, handling, fx);
        }
        if refusal.is_none()
            && (schedule.is_some() || self.refuses_each_publish())
            && let Some(reply) = self.screen(meta, enqueue, handling, schedule, on_refusal, fx)
        {
            return reply;
        }

        match (refusal, handling) {
            (None, Some(handling)) => {
                // A delayed message's time to live starts when it is due.
                let not_before_ms = handling.not_before_ms.unwrap_or(0);
                let when_due = Meta { ts_ms: meta.ts_ms.max(not_before_ms), ..*meta };
                let expiry = self.expiry(&when_due, enqueue.ttl_ms);
                let carried = enqueue.delivery_count;
                let priority = enqueue.priority.filter(|_| !self.forwards());
                let pending = Pending { not_before_ms, reference: meta.reference, size, carried, expiry, priority };
                self.messages.enqueue_gated(meta, pending, handling, schedule);
                Reply::Ok
            }
            (None, None) => {
                let expiry = self.expiry(meta, enqueue.ttl_ms);
                let carried = enqueue.delivery_count;
                self.messages.enqueue(enqueue.priority, meta.version, meta.reference, size, carried, expiry);
                Reply::Ok
            }
            (Some(reply), _) => {
                self.messages.refused(size);
                reply
            }
        }
    }

    pub(super) fn enqueue_scheduled(&mut self, meta: &Meta, publish: Scheduled, fx: &mut Effects) -> Reply {
        let Scheduled { schedule, via, enqueue, handling } = publish;
        match via {
            Via::Client => self.enqueue(meta, &enqueue, Some(&handling), Some(schedule), fx),
            Via::Put(put) => self.put(meta, enqueue, (handling, put), Some(schedule), fx),
            Via::Outbox(stamp) => {
                self.enqueue_stamped(meta, &Stamped { stamp, enqueue, handling: Some(handling) }, Some(schedule), fx)
            }
        }
    }

    /// Applies the schedule of a publish that is next in its sequence, and refuses the publish if the queue is full.
    /// Returns `None` if it is to be enqueued, and otherwise its reply.
    fn screen(
        &mut self,
        meta: &Meta,
        enqueue: &Enqueue,
        handling: Option<&Handling>,
        schedule: Option<Schedule>,
        on_refusal: OnRefusal,
        fx: &mut Effects,
    ) -> Option<Reply> {
        let size = enqueue.message.body_size();
        let is_duplicate = handling.and_then(|handling| handling.key).is_some_and(|key| self.knows_key(&key));
        let has_room = match schedule {
            Some(Schedule::Cancel(id)) => {
                self.messages.cancel_scheduled(&id);
                self.messages.refused(size);
                return Some(Reply::Ok);
            }
            Some(Schedule::Invalid) => {
                self.note_refusal(enqueue.origin);
                self.messages.refused(size);
                return Some(Reply::NotFound);
            }
            // A duplicate needs no room, because it is about to be dropped. It must not replace its scheduled original,
            // or neither message would be delivered.
            _ if is_duplicate => true,
            // A replacement takes the room of the message that it removes.
            Some(Schedule::Replace(id)) => self.messages.cancel_scheduled(&id),
            Some(Schedule::Keep(_) | Schedule::Deferred(_)) | None => false,
        };
        if has_room || !self.refuses_each_publish() || !self.is_full_for(size) {
            return None;
        }

        self.note_refusal(enqueue.origin);
        if self.options().dead_letters_rejected && on_refusal == OnRefusal::FollowOverflow {
            let message = Message::fresh(meta.reference, size, enqueue.delivery_count, When::NEVER);
            self.dead_letter(DeadReason::MaxLen, message, fx);
        } else {
            self.messages.refused(size);
        }
        Some(Reply::NotFound)
    }

    /// Checks a publish's sequence number. Returns `None` and advances the sequence if the publish is to be enqueued,
    /// and otherwise its reply.
    pub(super) fn admit(&mut self, origin: Origin, fx: &mut Effects) -> Option<Reply> {
        match self.sessions.admit(origin, fx) {
            None => Some(Reply::UnknownEnqueuer),
            Some(Admission::Next) => None,
            Some(Admission::Duplicate) if self.was_refused(origin) => Some(Reply::NotFound),
            Some(Admission::Duplicate) => Some(Reply::Ok),
            Some(Admission::Ahead { expected }) => Some(Reply::OutOfSequence { expected }),
        }
    }
}
