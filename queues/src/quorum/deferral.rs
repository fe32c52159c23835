//! Deferral tokens, from version 9: a consumer requeues messages with a delay and a token, and any consumer can later
//! *claim* that token to get them at once, ahead of the backlog.
//!
//! A claim only shortens a delay. Whatever happens to it, the message gets ready at its time.

use bytes::{BufMut, Bytes, BytesMut};
use warren_proto::ids::Reference;

use super::Reply;
use super::codec::{consumer_ref, put_consumer_ref};
use super::command::Modify;
use super::dispatch::deliver;
use super::effects::{DeadReason, Effects};
use super::handling::Key;
use super::messages::{Message, When};
use super::state::{Meta, Queue};
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::consumers::Schedulable;
use crate::drops::Drops;
use crate::wire::{DecodeError, Reader, put_varint};

/// A consumer asks for the messages that are deferred under some tokens now.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The consumer that is to get the messages.
    pub consumer: ConsumerRef,
    /// Grows with each claim of the consumer. A claim with an earlier number is a resend, and does nothing.
    pub serial: u64,
    /// The digests of the tokens, at most [`MAX_TOKENS`](Self::MAX_TOKENS).
    pub tokens: Vec<Key>,
}

impl Claim {
    /// The most tokens in one claim.
    pub const MAX_TOKENS: usize = 256;

    /// A claim with these fields.
    pub fn new(consumer: ConsumerRef, serial: u64, tokens: Vec<Key>) -> Self {
        Claim { consumer, serial, tokens }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_consumer_ref(out, &self.consumer);
        put_varint(out, self.serial);
        put_varint(out, self.tokens.len() as u64);
        self.tokens.iter().for_each(|token| out.put_slice(token));
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let consumer = consumer_ref(&mut r, bytes)?;
        let serial = r.varint()?;

        let count = r.count(size_of::<Key>())?;
        if count > Self::MAX_TOKENS {
            return Err(DecodeError::Value("number of tokens"));
        }
        let tokens = (0..count).map(|_| r.array()).collect::<Result<Vec<Key>, _>>()?;
        r.end().map(|()| Claim { consumer, serial, tokens })
    }
}

impl Queue {
    pub(super) fn defer(&mut self, meta: &Meta, modify: &Modify, token: Key, fx: &mut Effects) -> Reply {
        self.messages.deferrals_or_insert(meta);
        let reply = self.modify_under(meta, modify, Some(token), fx);

        // A single active consumer that makes way for another may have given up its last message.
        self.activate(fx);
        reply
    }

    pub(super) fn claim(&mut self, meta: &Meta, claim: &Claim) -> Reply {
        let consumer = self.consumers.key_of(&claim.consumer).and_then(|key| self.consumers.get(key));
        let Some(key) = consumer.filter(|consumer| consumer.attached()).map(|consumer| consumer.common.key) else {
            return Reply::NotFound;
        };
        let deferrals = self.messages.deferrals_or_insert(meta);
        if !deferrals.advance_serial(key, claim.serial) {
            return Reply::Ok;
        }

        // Take over the claims of consumers that are cut off. A client whose node has crashed claims its tokens again
        // through another node, long before its former consumer is removed, and would never learn that it got nothing.
        let gives_way = |other: ConsumerKey| {
            other != key && self.consumers.get(other).is_some_and(|other| other.suspected.is_some())
        };
        let mut tokens = claim.tokens.clone();
        tokens.sort_unstable();
        tokens.dedup();
        let mut claimed: Vec<Reference> =
            tokens.into_iter().flat_map(|token| deferrals.claimable(token, gives_way)).collect();

        claimed.sort_unstable();
        claimed.into_iter().for_each(|reference| self.messages.claim(reference, key));
        Reply::Ok
    }

    /// Whether a consumer has claimed messages that it has not received.
    pub(super) fn has_claims(&self, key: ConsumerKey) -> bool {
        self.messages.deferrals().is_some_and(|deferrals| deferrals.claimed_by(key).next().is_some())
    }

    /// How many messages a consumer could be given now: the ready ones, and those that it has claimed.
    pub(super) fn deliverable_to(&self, key: ConsumerKey) -> u64 {
        let deferrals = self.messages.deferrals().filter(|_| !self.is_stopped());
        self.deliverable() + deferrals.map_or(0, |deferrals| deferrals.deliverable_to(key))
    }

    /// The oldest claimed message whose claimant can take it. This ignores a pause and the delivery rate.
    #[inline]
    pub(super) fn next_claimed(&self) -> Option<(Reference, ConsumerKey)> {
        let can_receive = |key: ConsumerKey| self.consumers.get(key).is_some_and(Schedulable::can_receive);
        self.messages.deferrals()?.next_deliveries().filter(|(_, key)| can_receive(*key)).min()
    }

    /// Gives claimants their messages, and takes from `budget` what it moves.
    #[inline]
    pub(super) fn checkout_claimed(&mut self, meta: &Meta, budget: &mut usize, fx: &mut Effects) {
        while *budget > 0
            && let Some((reference, key)) = self.next_claimed()
            && !self.is_stopped()
            && let Some(message) = self.messages.take_claimed(reference)
        {
            *budget -= 1;
            self.deliver_claimed(meta, message, key, fx);
        }
    }

    fn deliver_claimed(&mut self, meta: &Meta, message: Message, key: ConsumerKey, fx: &mut Effects) {
        if message.expiry.is_past(meta.ts_ms) {
            self.count_drop(Drops::count_expiry);
            return self.dead_letter(DeadReason::Expired, message, fx);
        }

        let Some(consumer) = self.consumers.get_mut(key) else { return self.messages.push_returned(message) };
        let deadline = When::from(consumer.timeout_ms.map(|timeout| meta.ts_ms.saturating_add(timeout)));
        self.messages.hold_claimed(&message);
        deliver(consumer, message, deadline, fx);
        self.consumers.reschedule(key);
        self.arm_deadline(deadline, fx);
    }
}
