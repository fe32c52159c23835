//! Mirrored classic queues: the settings with which this machine follows the rules of a classic queue.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use warren_proto::ids::{MachineVersion, Reference, SessionRef};
use warren_proto::table::TableRef;

use super::command::{Attach, Enqueue, Mode};
use super::config::{Config, DeadLetter, DeadLetterStrategy, Overflow};
use super::effects::{DeadReason, Effects};
use super::handling::Handling;
use super::messages::{Message, Pending, When};
use super::state::{Meta, Queue};
use super::version::{MV4, MV5, MV6, MV8, MV10, MV11};
use super::{Reply, codec};
use crate::arrivals::Arrivals;
use crate::classic::{self, Rejections};
use crate::consumer::ConsumerKey;
use crate::enqueuer::Origin;
use crate::retention;
use crate::wire::{DecodeError, Reader, option, put_bytes, put_option, put_session, put_varint};

/// The argument by which a consumer of a mirrored queue asks that only messages which a consumer has held are marked as
/// redelivered. Its value does not matter.
///
/// Every assignment to a consumer is in the log, so a new leader knows those messages exactly. Before version 10 it
/// marks the rest of the backlog too, unless the consumer has this argument. MQTT needs it there, because it drops marked
/// messages at QoS 0.
pub const EXACT_MARKS_ARGUMENT: &str = "x-warren-exact-marks";

/// Makes a queue behave as a classic one:
///
/// - A requeued message returns to its original position within its priority, however often.
/// - A full queue rejects each publish by itself, with [`Reply::NotFound`], and blocks no publisher.
/// - Dead letters are kept for a worker whatever the strategy, and count neither for limits nor for a purge.
/// - A consumer can be exclusive, and one without a prefetch limit can hold any number of messages.
/// - A single active consumer does not make way for a higher priority, and does not prevent a dequeue.
/// - Before version 10, a new leader delivers the messages that it found as redelivered, as a promoted mirror of RabbitMQ
///   does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClassicRules {
    /// The highest priority; 0 for a plain queue. A message without one has 0.
    pub max_priority: u8,
    /// A rejected publish is dead-lettered.
    pub dead_letters_rejected: bool,
    /// The queue [expires](Queue::is_expired) with its last consumer.
    pub auto_delete: bool,
}

/// The operations of mirrored queues.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mirroring {
    /// Replaces the rules. `None` makes it a quorum queue for good, unless it has priorities.
    SetRules(Option<ClassicRules>),
    /// Attaches a consumer that must be the only one. Returns `Attached` or `ExclusiveUse`. From version 10, a quorum
    /// queue honours it too.
    AttachExclusive(Box<Attach>),
    /// The session has written messages out to a consumer without a prefetch limit.
    Sent {
        /// The consumer.
        key: ConsumerKey,
        /// The number of messages.
        count: u32,
    },
    /// Replaces the state by the encoded result of [`Queue::from_classic`]. Only a queue that never had rules takes it.
    Import(Bytes),
    /// Forgets everything, since the result of [`Queue::to_classic`] takes over.
    Release,
    /// Takes back the deliveries that a consumer's client has not seen. They return to their places unmarked, and the
    /// consumer gets nothing until it attaches again. Returns `Ok` or `NotFound`. From version 6.
    Withhold {
        /// The consumer.
        key: ConsumerKey,
        /// The first id that the client has not seen.
        from_msg_id: u64,
        /// Counts from 1. An operation whose number is not above that of the last one is a repeat, and changes nothing.
        serial: u64,
    },
}

/// How a mirrored queue came by its messages. A change of it is the commit point of a conversion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Custody {
    /// It was mirrored from the start.
    #[default]
    Declared,
    /// It took them over from a classic queue.
    Imported,
    /// The queue has handed its messages over to a classic queue.
    Released,
}

/// The state of a queue that is or was mirrored.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    pub rules: Option<ClassicRules>,
    pub custody: Custody,
    /// Added to the keys of new consumers, so that they are above all that an earlier machine gave out.
    pub key_base: u64,
    /// Counts only while that consumer is attached.
    pub exclusive: Option<ConsumerKey>,
    pub had_consumer: bool,
    pub rejections: BTreeMap<SessionRef, Rejections>,
    /// The last change of leader; `None` in a group's first term.
    pub promotion: Option<Promotion>,
    /// The command that made it a quorum queue, if that was at version 5 or later.
    pub converted_at: Option<Reference>,
    /// From version 11: when the messages arrived, which a conversion in either direction carries over.
    pub arrivals: Arrivals,
    /// From version 11: the last message that a conversion has copied into the log.
    pub last_copy: Reference,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Promotion {
    pub term: u64,
    /// The first command of that term. Messages before it were published under an earlier leader.
    pub at: Reference,
}

impl ClassicRules {
    /// Takes the settings of a classic queue that [`Config::mirrored`] cannot express.
    pub fn new(config: &classic::Config, auto_delete: bool) -> Self {
        let dead_letters_rejected = config.overflow == classic::Overflow::RejectPublishDlx;
        ClassicRules { max_priority: config.max_priority, dead_letters_rejected, auto_delete }
    }

    /// A plain queue uses the band of messages without a priority, so its order holds when it becomes a quorum queue.
    pub(super) fn band(self, priority: Option<u8>) -> Option<u8> {
        (self.max_priority > 0).then(|| priority.unwrap_or(0).min(self.max_priority))
    }
}

impl Config {
    /// The configuration of a classic queue that is mirrored.
    pub fn mirrored(config: &classic::Config) -> Self {
        Config {
            delivery_limit: None,
            keeps_poison: false,
            consumer_disconnected_timeout_ms: 0,
            consumer_timeout_ms: config.consumer_timeout_ms,
            max_length: config.max_length,
            max_length_bytes: config.max_length_bytes,
            overflow: match config.overflow {
                classic::Overflow::DropHead => Overflow::DropHead,
                classic::Overflow::RejectPublish | classic::Overflow::RejectPublishDlx => Overflow::RejectPublish,
            },
            message_ttl_ms: config.message_ttl_ms,
            expires_ms: config.expires_ms,
            single_active: config.single_active,
            dead_letter: config
                .dead_letter
                .clone()
                .map(|to| DeadLetter { strategy: DeadLetterStrategy::AtMostOnce, ..to }),
            delayed_retry: None,
        }
    }
}

impl Queue {
    /// The rules in force, if it is a mirrored queue.
    #[inline]
    pub fn classic_rules(&self) -> Option<ClassicRules> {
        self.mirror.as_ref()?.rules
    }

    /// Whether the queue is mirrored, and follows a classic queue in the details that version 11 has aligned.
    #[inline]
    pub(super) fn has_exact_classic_rules(&self, meta: &Meta) -> bool {
        meta.version >= MV11 && self.classic_rules().is_some()
    }

    /// `None` if the queue never had classic rules.
    pub fn custody(&self) -> Option<Custody> {
        self.mirror.as_ref().map(|mirror| mirror.custody)
    }

    /// The consumer beside which the queue takes no other.
    pub fn exclusive_consumer(&self) -> Option<ConsumerKey> {
        if self.classic_rules().is_none() {
            // An exclusive consumer is the only attached one, so the search can end at the first.
            let first = self.consumers.iter().find(|c| c.attached())?;
            return first.is_exclusive.then_some(first.common.key);
        }
        self.mirror.as_ref()?.exclusive.filter(|key| self.consumers.get(*key).is_some_and(|c| c.attached()))
    }

    /// The key of a consumer that the command at `reference` creates.
    pub(super) fn key_at(&self, reference: Reference) -> ConsumerKey {
        ConsumerKey(reference.0.wrapping_add(self.mirror.as_ref().map_or(0, |mirror| mirror.key_base)))
    }

    pub(super) fn set_mirror(&mut self, mirror: Mirror) {
        self.messages.set_max_priority(mirror.rules.map(|rules| rules.max_priority));
        self.messages.set_converted_at(mirror.converted_at);
        self.mirror = Some(Box::new(mirror));
    }

    pub(super) fn mirroring(&mut self, meta: &Meta, operation: Mirroring, fx: &mut Effects) -> Reply {
        match operation {
            Mirroring::SetRules(rules) => self.set_rules(meta, rules, fx),
            Mirroring::AttachExclusive(_) if self.expired => Reply::NotFound,
            Mirroring::AttachExclusive(attach) => self.attach_by_rules(meta, &attach, true, fx),
            Mirroring::Sent { key, count } => {
                if let Some(consumer) = self.consumers.get_mut(key) {
                    consumer.unsent = consumer.unsent.map(|_| consumer.in_flight().saturating_sub(count));
                    self.consumers.reschedule(key);
                }
                Reply::Ok
            }
            Mirroring::Import(state) => self.import(meta, &state),
            Mirroring::Release => self.release(),
            Mirroring::Withhold { key, from_msg_id, serial } => self.withhold(meta, key, from_msg_id, serial, fx),
        }
    }

    fn set_rules(&mut self, meta: &Meta, rules: Option<ClassicRules>, fx: &mut Effects) -> Reply {
        let max_priority = rules.map_or(0, |rules| rules.max_priority);
        // Refuse to change the highest priority, or to make a converted quorum queue classic again, as a leader with
        // stale metadata might ask.
        if self.mirror.is_some() && self.classic_rules().is_none_or(|old| old.max_priority != max_priority) {
            return Reply::Unsupported;
        }

        let kept_dead = self.keeps_dead_letters();
        let old = *self.mirror.take().unwrap_or_default();
        self.set_mirror(Mirror { rules, exclusive: rules.and(old.exclusive), ..old });
        if rules.is_none() && meta.version >= MV5 {
            self.inherit_backlog(meta);
        }
        self.dlx_rules_changed(kept_dead, fx);
        Reply::Ok
    }

    pub(super) fn attach_by_rules(&mut self, meta: &Meta, attach: &Attach, exclusive: bool, fx: &mut Effects) -> Reply {
        let is_classic = self.classic_rules().is_some();
        if !is_classic && meta.version < super::version::MV10 {
            return self.attach(meta, attach, fx);
        }

        if exclusive || self.exclusive_consumer().is_some() {
            // Remove the other consumers if all of them are on unreachable nodes, and refuse the attach otherwise. The
            // removed consumers find out when their nodes return.
            let others = self.consumers.iter().filter(|c| c.attached() && c.common.id != attach.consumer);
            let absent: Option<Vec<_>> = others.map(|c| c.suspected.map(|_| c.common.key)).collect();
            let Some(absent) = absent.filter(|_| !self.config.single_active) else { return Reply::ExclusiveUse };
            for key in absent {
                self.remove(meta, &key.into(), fx);
            }
        }

        let reply = self.attach(meta, attach, fx);
        let Some(consumer) = self.consumers.by_id_mut(&attach.consumer) else { return reply };
        if !is_classic {
            consumer.is_exclusive = exclusive;
        } else if let Some(mirror) = &mut self.mirror {
            let key = consumer.common.key;
            let is_unlimited = attach.meta.ack && attach.mode == Mode::SimplePrefetch(0);
            mirror.exclusive = exclusive.then_some(key);
            consumer.unsent = is_unlimited.then(|| consumer.unsent.unwrap_or(0));
            self.consumers.reschedule(key);
        }
        reply
    }

    /// Takes or rejects a publish that is next in its sequence.
    pub(super) fn enqueue_by_rules(
        &mut self,
        meta: &Meta,
        rules: ClassicRules,
        enqueue: &Enqueue,
        handling: Option<&Handling>,
        fx: &mut Effects,
    ) -> Reply {
        let size = enqueue.message.body_size();
        let carried = enqueue.delivery_count;
        let length = || (self.messages.waiting() + 1, self.messages.waiting_bytes() + u64::from(size));
        let Config { overflow, max_length, max_length_bytes, .. } = self.config;

        if overflow == Overflow::DropHead || !retention::exceeds(length(), max_length, max_length_bytes) {
            let is_exact = self.has_exact_classic_rules(meta);
            let expiry = match retention::time_to_live(enqueue.ttl_ms, self.config.message_ttl_ms) {
                Some(ttl_ms) if is_exact => When::at(retention::classic_expiry(meta.ts_ms, ttl_ms)),
                _ => self.expiry(meta, enqueue.ttl_ms),
            };
            if is_exact && let Some(mirror) = &mut self.mirror {
                let was_empty = self.messages.waiting() + self.messages.totals().held == 0;
                mirror.arrivals.note(meta.reference.0, meta.ts_ms, was_empty);
            }

            let priority = rules.band(enqueue.priority);
            match handling.filter(|handling| handling.key.is_some() && meta.version >= MV5) {
                // Apply only the deduplication key, because a classic queue has neither delays nor groups.
                Some(handling) => {
                    let pending =
                        Pending { not_before_ms: 0, reference: meta.reference, size, carried, expiry, priority };
                    self.messages.enqueue_gated(meta, pending, &Handling { group: None, ..*handling }, None);
                }
                None => self.messages.enqueue(priority, meta.version, meta.reference, size, carried, expiry),
            }

            // A message with a time to live of 0 goes to a consumer that can take it now, or expires with this command.
            if expiry.is_past(meta.ts_ms) && self.messages.ready() == 1 {
                self.checkout(meta, &mut 1, fx);
            }
            return Reply::Ok;
        }

        // The queue is full. Record the sequence number, so that a resend of this publish is rejected too.
        if let (Some(mirror), Some(origin)) = (&mut self.mirror, enqueue.origin) {
            mirror.rejections.entry(origin.session).or_default().add(origin.seq);
        }
        if rules.dead_letters_rejected {
            self.dead_letter(DeadReason::MaxLen, Message::fresh(meta.reference, size, carried, When::NEVER), fx);
        } else {
            self.messages.refused(size);
        }
        Reply::NotFound
    }

    pub(super) fn was_rejected(&self, origin: Origin) -> bool {
        let rejections = self.mirror.as_ref().and_then(|mirror| mirror.rejections.get(&origin.session));
        rejections.is_some_and(|rejections| rejections.contains(origin.seq))
    }

    /// Follows every command, before anything is delivered.
    #[inline]
    pub(super) fn keep_classic_rules(&mut self, meta: &Meta) {
        let Some(mirror) = &mut self.mirror else { return };
        mirror.promotion = mirror.promotion_at(meta);
        self.messages.sort_returns();

        if mirror.rules.is_some_and(|rules| rules.auto_delete) {
            let has_consumer = self.consumers.iter().any(|consumer| consumer.attached());
            self.expired |= mirror.had_consumer && !has_consumer;
            mirror.had_consumer |= has_consumer;
        }
    }
}

const SET_RULES: u8 = 0;
const ATTACH_EXCLUSIVE: u8 = 1;
const SENT: u8 = 2;
const IMPORT: u8 = 3;
const RELEASE: u8 = 4;
const WITHHOLD: u8 = 5;

const HAD_CONSUMER: u8 = 1;
const WITH_PROMOTION: u8 = 2;
const CONVERTED: u8 = 4;

impl Mirroring {
    pub(super) fn min_version(&self) -> MachineVersion {
        if matches!(self, Mirroring::Withhold { .. }) { MV6 } else { MV4 }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Mirroring::SetRules(rules) => {
                out.put_u8(SET_RULES);
                put_rules(out, *rules);
            }
            Mirroring::AttachExclusive(attach) => {
                out.put_u8(ATTACH_EXCLUSIVE);
                codec::put_attach(out, attach);
            }
            Mirroring::Sent { key, count } => {
                out.put_u8(SENT);
                put_varint(out, key.0);
                put_varint(out, u64::from(*count));
            }
            Mirroring::Import(state) => {
                out.put_u8(IMPORT);
                put_bytes(out, state);
            }
            Mirroring::Release => out.put_u8(RELEASE),
            Mirroring::Withhold { key, from_msg_id, serial } => {
                out.put_u8(WITHHOLD);
                put_varint(out, key.0);
                put_varint(out, *from_msg_id);
                put_varint(out, *serial);
            }
        }
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let operation = match r.u8()? {
            SET_RULES => Mirroring::SetRules(rules(&mut r)?),
            ATTACH_EXCLUSIVE => Mirroring::AttachExclusive(Box::new(codec::attach(&mut r, bytes)?)),
            SENT => Mirroring::Sent { key: ConsumerKey(r.varint()?), count: r.u32("count")? },
            IMPORT => Mirroring::Import(bytes.slice(r.bytes()?)),
            RELEASE => Mirroring::Release,
            WITHHOLD => {
                Mirroring::Withhold { key: ConsumerKey(r.varint()?), from_msg_id: r.varint()?, serial: r.varint()? }
            }
            _ => return Err(DecodeError::Value("operation of a mirrored queue")),
        };
        r.end().map(|()| operation)
    }
}

impl Mirror {
    pub fn new(rules: ClassicRules) -> Self {
        Mirror { rules: Some(rules), ..Mirror::default() }
    }

    /// The last change of leader, counting one that this command is the first to show.
    pub fn promotion_at(&self, meta: &Meta) -> Option<Promotion> {
        let known_term = self.promotion.map_or(1, |promotion| promotion.term);
        if meta.term > known_term { Some(Promotion { term: meta.term, at: meta.reference }) } else { self.promotion }
    }

    /// Before version 10, marks a message that is about to be delivered if it was published under an earlier leader.
    /// `arguments` are those of the consumer, which may opt out with [`EXACT_MARKS_ARGUMENT`].
    pub fn mark(&self, meta: &Meta, arguments: &[u8], message: &mut Message) {
        let is_inherited = self.promotion_at(meta).is_some_and(|promotion| message.reference < promotion.at);
        let wants_exact_marks = || meta.version >= MV8 && TableRef::new(arguments).get(EXACT_MARKS_ARGUMENT).is_some();
        if meta.version < MV10 && self.rules.is_some() && is_inherited && !wants_exact_marks() {
            message.acquired_count = message.acquired_count.max(1);
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_rules(out, self.rules);
        out.put_u8(self.custody as u8);
        put_varint(out, self.key_base);
        put_option(out, self.exclusive.map(|key| key.0));

        out.put_u8(
            (u8::from(self.had_consumer) * HAD_CONSUMER)
                | self.promotion.map_or(0, |_| WITH_PROMOTION)
                | self.converted_at.map_or(0, |_| CONVERTED),
        );
        if let Some(Promotion { term, at }) = self.promotion {
            put_varint(out, term);
            put_varint(out, at.0);
        }
        if let Some(at) = self.converted_at {
            put_varint(out, at.0);
        }

        put_varint(out, self.rejections.len() as u64);
        for (session, rejections) in &self.rejections {
            put_session(out, session);
            rejections.encode(out);
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let custodies = [Custody::Declared, Custody::Imported, Custody::Released];
        let rules = rules(r)?;
        let custody = *custodies.get(usize::from(r.u8()?)).ok_or(DecodeError::Value("custody"))?;
        let key_base = r.varint()?;
        let exclusive = option(r)?.map(ConsumerKey);
        let flags = r.u8()?;
        if flags & !(HAD_CONSUMER | WITH_PROMOTION | CONVERTED) != 0 {
            return Err(DecodeError::Value("flags of a mirrored queue"));
        }

        Ok(Mirror {
            rules,
            custody,
            key_base,
            exclusive,
            had_consumer: flags & HAD_CONSUMER != 0,
            promotion: match flags & WITH_PROMOTION {
                0 => None,
                _ => Some(Promotion { term: r.varint()?, at: Reference(r.varint()?) }),
            },
            converted_at: match flags & CONVERTED {
                0 => None,
                _ => Some(Reference(r.varint()?)),
            },
            rejections: (0..r.count(18)?)
                .map(|_| Ok((r.session()?, Rejections::decode(r)?)))
                .collect::<Result<_, _>>()?,
            // A snapshot has the arrivals in a prefix of their own.
            ..Mirror::default()
        })
    }
}

fn put_rules(out: &mut impl BufMut, rules: Option<ClassicRules>) {
    out.put_u8(rules.is_some().into());
    if let Some(ClassicRules { max_priority, dead_letters_rejected, auto_delete }) = rules {
        out.put_slice(&[max_priority, dead_letters_rejected.into(), auto_delete.into()]);
    }
}

fn rules(r: &mut Reader<'_>) -> Result<Option<ClassicRules>, DecodeError> {
    if !r.flag("classic rules")? {
        return Ok(None);
    }
    Ok(Some(ClassicRules {
        max_priority: r.u8()?,
        dead_letters_rejected: r.flag("overflow")?,
        auto_delete: r.flag("auto-delete")?,
    }))
}
