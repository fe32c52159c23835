//! How a quorum queue stores a message that is moved or restored, from version 5 on: see [`Put`].

use std::collections::BTreeMap;

use warren_proto::ids::SessionRef;

use super::Reply;
use super::command::Enqueue;
use super::effects::Effects;
use super::enqueue::OnRefusal;
use super::handling::{Handling, Key};
use super::options::Schedule;
use super::state::{Meta, Queue};
use crate::classic::Rejections;
use crate::enqueuer::Origin;
use crate::put::{Allowance, Put};
use crate::retention;
use crate::wire::{DecodeError, Reader, put_session, put_varint};

/// What puts leave in a queue's state besides their messages.
#[derive(Debug, Default)]
pub(super) struct Puts {
    pub allowance: Allowance,
    /// The sequence numbers of refused puts and publishes, by session. A mirrored queue keeps them in its own
    /// state instead, so that they outlast a handover.
    pub refusals: BTreeMap<SessionRef, Rejections>,
}

impl Puts {
    pub fn is_empty(&self) -> bool {
        self.allowance.is_none() && self.refusals.is_empty()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.allowance.messages);
        put_varint(out, self.allowance.bytes);
        put_varint(out, self.refusals.len() as u64);
        for (session, refusals) in &self.refusals {
            put_session(out, session);
            refusals.encode(out);
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let allowance = Allowance { messages: r.varint()?, bytes: r.varint()? };
        let mut refusals = BTreeMap::new();
        for _ in 0..r.count(18)? {
            refusals.insert(r.session()?, Rejections::decode(r)?);
        }
        Ok(Puts { allowance, refusals })
    }
}

impl Queue {
    pub(super) fn put(
        &mut self,
        meta: &Meta,
        enqueue: Enqueue,
        (handling, put): (Handling, Put),
        schedule: Option<Schedule>,
        fx: &mut Effects,
    ) -> Reply {
        if put == Put::Retried {
            let handling = Some(&handling).filter(|handling| **handling != Handling::default());
            return self.enqueue_with(meta, &enqueue, handling, schedule, OnRefusal::SenderRetries, fx);
        }

        // A put is never dropped as a duplicate, so a known key is ignored. A new key is recorded as usual.
        let handling = Handling { key: handling.key.filter(|key| !self.knows_key(key)), ..handling };
        let handling = Some(&handling).filter(|handling| **handling != Handling::default());
        if put == Put::Overflowing {
            return self.enqueue(meta, &enqueue, handling, schedule, fx);
        }

        if let Some(reply) = self.admit_put(&enqueue, put, fx) {
            self.messages.refused(enqueue.message.body_size());
            return reply;
        }

        // The sequence number and the limits were checked above, so the message is enqueued with the limits lifted.
        let max_length = self.config.max_length.take();
        let max_length_bytes = self.config.max_length_bytes.take();
        let message_ttl_ms = self.config.message_ttl_ms;
        if put == Put::BeyondLimitAndTtl {
            self.config.message_ttl_ms = None;
        }
        let reply = self.enqueue(meta, &Enqueue { origin: None, ..enqueue }, handling, schedule, fx);
        self.config.max_length = max_length;
        self.config.max_length_bytes = max_length_bytes;
        self.config.message_ttl_ms = message_ttl_ms;

        if matches!(put, Put::BeyondLimit | Put::BeyondLimitAndTtl) {
            self.puts.allowance = self.needed_allowance();
        }
        reply
    }

    /// `None` if the message is to be stored, else its reply.
    fn admit_put(&mut self, enqueue: &Enqueue, put: Put, fx: &mut Effects) -> Option<Reply> {
        if let Some(reply) = enqueue.origin.and_then(|origin| self.admit(origin, fx)) {
            return Some(reply);
        }

        let previous = enqueue.origin.and_then(Origin::previous);
        let previous_was_refused = previous.is_some_and(|previous| self.was_refused(previous));
        if !put.is_refused(self.is_full_for(enqueue.message.body_size()), previous_was_refused) {
            return None;
        }

        self.note_refusal(enqueue.origin);
        Some(Reply::NotFound)
    }

    pub(super) fn knows_key(&self, key: &Key) -> bool {
        self.messages.gates().is_some_and(|gates| gates.keys.contains(key))
    }

    /// Remembers a refused put or publish for [`was_refused`](Self::was_refused).
    pub(super) fn note_refusal(&mut self, origin: Option<Origin>) {
        if let Some(origin) = origin {
            let refusals = match &mut self.mirror {
                Some(mirror) => &mut mirror.rejections,
                None => &mut self.puts.refusals,
            };
            refusals.entry(origin.session).or_default().add(origin.seq);
        }
    }

    pub(super) fn is_full_for(&self, size: u32) -> bool {
        // A queue that blocks publishers accepts the publish that crosses its limit. The source of the put may hold
        // such a message too, so it must fit here.
        if self.blocks_publishers() {
            return self.over_limit();
        }
        let (messages, bytes) = self.counted();
        retention::exceeds(
            (messages + 1, bytes + u64::from(size)),
            self.config.max_length,
            self.config.max_length_bytes,
        )
    }

    /// Whether a publish or a put was refused, so that its resend must not be confirmed as a duplicate.
    pub(super) fn was_refused(&self, origin: Origin) -> bool {
        self.was_rejected(origin)
            || self.puts.refusals.get(&origin.session).is_some_and(|seqs| seqs.contains(origin.seq))
    }

    pub(super) fn needed_allowance(&self) -> Allowance {
        Allowance::of(self.counted(), self.config.max_length, self.config.max_length_bytes)
    }
}
