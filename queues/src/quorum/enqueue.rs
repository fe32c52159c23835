//! Publishing.

use warren_proto::ids::SessionRef;

use super::Reply;
use super::command::Enqueue;
use super::effects::{Effect, Effects};
use super::handling::Handling;
use super::messages::Pending;
use super::state::{Meta, Queue};
use crate::enqueuer::{Admission, Enqueuer, Origin};

impl Queue {
    pub(super) fn register(&mut self, session: SessionRef, fx: &mut Effects) -> Reply {
        self.sessions.enqueuer_or_insert(session, fx);
        if self.rejects() {
            self.sessions.block(session);
        }

        let &mut Enqueuer { next_seq, blocked } = self.sessions.enqueuer_or_insert(session, fx);
        if blocked {
            // The session may have missed the earlier notice.
            fx.push(Effect::QueueStatus { session, reject: true });
        }
        Reply::Registered { next_seq, blocked }
    }

    pub(super) fn enqueue(
        &mut self,
        meta: &Meta,
        enqueue: &Enqueue,
        handling: Option<&Handling>,
        fx: &mut Effects,
    ) -> Reply {
        let size = enqueue.message.body_size();
        let refusal = match enqueue.origin {
            None => None,
            Some(origin) => self.admit(origin, fx),
        };
        if let (None, Some(rules)) = (&refusal, self.classic_rules()) {
            return self.enqueue_by_rules(meta, rules, enqueue, handling, fx);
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
                self.messages.enqueue_gated(meta, pending, handling);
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
