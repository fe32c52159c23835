//! The settings and operations that version 6 adds. The types of earlier versions are released, and gain no fields.

use std::num::NonZeroU32;

use bytes::BufMut;
use warren_proto::ids::MachineVersion;

use super::command::Enqueue;
use super::handling::{Handling, Key};
use super::version::{MV6, MV8, MV9};
use crate::outbox::Stamp;
use crate::put::Put;
use crate::wire::{DecodeError, Reader, put_varint};

const WITH_RATE: u8 = 1;
const SCHEDULE_IDS: u8 = 2;
const DEAD_LETTERS_REJECTED: u8 = 4;
const REQUEUES_TO_BACK: u8 = 8;
const ATOMIC_COMMIT: u8 = 16;

/// The part of a queue's configuration that came with version 6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// How many messages of a group may be with consumers at once; 0 for any number. Only 1 keeps a group's order. Any
    /// other value makes it a *fair* queue, and cannot change while that has messages in groups.
    pub group_concurrency: u32,
    /// The limit on the deliveries to all consumers together.
    pub delivery_rate: Option<DeliveryRate>,
    /// Publishes may have a [`Schedule`]. Those must reach a full queue too, so with
    /// [`RejectPublish`](super::Overflow::RejectPublish) the queue refuses each publish itself and blocks no publisher.
    pub schedule_ids: bool,
    /// A full queue refuses and dead-letters each publish, whatever its [`Overflow`](super::Overflow).
    pub dead_letters_rejected: bool,
    /// A message that its consumer [returns](super::Command::Return) as failed goes behind the ready ones of the default
    /// priority, unless it has a group or waits for a retry.
    pub requeues_to_back: bool,
    /// Channels commit their settlements and their publishes in one entry of this queue's log. From version 8.
    pub atomic_commit: bool,
}

/// A number of deliveries that are spread evenly over a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryRate {
    messages: NonZeroU32,
    period_ms: NonZeroU32,
}

/// What a publish does to the delayed message that has a *schedule id*. Each variant has the id's digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Schedule {
    /// It removes the message that waits under the id, and gets the id if it is delayed.
    Replace(Key),
    /// It gets the id if it is delayed and no other message waits under the id. For dead letters and moved messages.
    Keep(Key),
    /// It removes the message that waits under the id, and is not stored.
    Cancel(Key),
    /// Its id is invalid, so it is refused with `NotFound`.
    Invalid,
    /// It has no schedule id, but was [deferred](super::Operation::Defer) under the token with this digest in the queue
    /// that it comes from. It can be claimed if it is delayed. From version 9.
    Deferred(Key),
}

/// How a publish came to its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Via {
    /// As in [`Operation::Enqueue`](super::Operation::Enqueue).
    Client,
    /// As in [`Operation::Stamped`](super::Operation::Stamped).
    Outbox(Stamp),
    /// As in [`Operation::Put`](super::Operation::Put).
    Put(Put),
}

/// A publish that names a schedule id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scheduled {
    /// What it does with the id.
    pub schedule: Schedule,
    /// How it came.
    pub via: Via,
    /// The message.
    pub enqueue: Enqueue,
    /// What else the message asks of this queue.
    pub handling: Handling,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            group_concurrency: 1,
            delivery_rate: None,
            schedule_ids: false,
            dead_letters_rejected: false,
            requeues_to_back: false,
            atomic_commit: false,
        }
    }
}

impl Options {
    /// The first machine version that has all of these options.
    pub fn min_version(&self) -> MachineVersion {
        if self.atomic_commit { MV8 } else { MV6 }
    }

    /// Whether groups take turns without an order.
    pub fn is_fair(&self) -> bool {
        self.group_concurrency != 1
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let Options {
            group_concurrency,
            delivery_rate,
            schedule_ids,
            dead_letters_rejected,
            requeues_to_back,
            atomic_commit,
        } = *self;
        out.put_u8(
            delivery_rate.map_or(0, |_| WITH_RATE)
                | (u8::from(schedule_ids) * SCHEDULE_IDS)
                | (u8::from(dead_letters_rejected) * DEAD_LETTERS_REJECTED)
                | (u8::from(requeues_to_back) * REQUEUES_TO_BACK)
                | (u8::from(atomic_commit) * ATOMIC_COMMIT),
        );
        put_varint(out, group_concurrency.into());
        if let Some(DeliveryRate { messages, period_ms }) = delivery_rate {
            put_varint(out, messages.get().into());
            put_varint(out, period_ms.get().into());
        }
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let flags = r.u8()?;
        if flags & !(WITH_RATE | SCHEDULE_IDS | DEAD_LETTERS_REJECTED | REQUEUES_TO_BACK | ATOMIC_COMMIT) != 0 {
            return Err(DecodeError::Value("option flags"));
        }

        let group_concurrency = r.u32("group concurrency")?;
        let delivery_rate = match flags & WITH_RATE {
            0 => None,
            _ => Some(DeliveryRate::new(r.varint()?, r.varint()?).ok_or(DecodeError::Value("delivery rate"))?),
        };
        Ok(Options {
            group_concurrency,
            delivery_rate,
            schedule_ids: flags & SCHEDULE_IDS != 0,
            dead_letters_rejected: flags & DEAD_LETTERS_REJECTED != 0,
            requeues_to_back: flags & REQUEUES_TO_BACK != 0,
            atomic_commit: flags & ATOMIC_COMMIT != 0,
        })
    }
}

impl DeliveryRate {
    /// `None` unless both numbers are from 1 to `u32::MAX`.
    pub fn new(messages: u64, period_ms: u64) -> Option<Self> {
        let positive = |number: u64| NonZeroU32::new(u32::try_from(number).ok()?);
        Some(DeliveryRate { messages: positive(messages)?, period_ms: positive(period_ms)? })
    }

    /// The time between two deliveries in nanoseconds, rounded up. The lower of two rates has the longer one.
    pub fn interval_ns(self) -> u64 {
        (u64::from(self.period_ms.get()) * 1_000_000).div_ceil(self.messages.get().into())
    }
}

impl Schedule {
    /// The length of the encoded form.
    pub(super) const BYTES: usize = 1 + size_of::<Key>();

    /// The id that the message itself may get.
    pub(super) fn own_id(self) -> Option<Key> {
        match self {
            Schedule::Replace(id) | Schedule::Keep(id) => Some(id),
            Schedule::Cancel(_) | Schedule::Invalid | Schedule::Deferred(_) => None,
        }
    }

    /// The first machine version that has it.
    pub(super) fn min_version(self) -> MachineVersion {
        if matches!(self, Schedule::Deferred(_)) { MV9 } else { MV6 }
    }

    pub(super) fn encode(self, out: &mut impl BufMut) {
        let (code, id) = match self {
            Schedule::Replace(id) => (0, id),
            Schedule::Keep(id) => (1, id),
            Schedule::Cancel(id) => (2, id),
            Schedule::Invalid => (3, Key::default()),
            Schedule::Deferred(token) => (4, token),
        };
        out.put_u8(code);
        out.put_slice(&id);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match (r.u8()?, r.array()?) {
            (0, id) => Ok(Schedule::Replace(id)),
            (1, id) => Ok(Schedule::Keep(id)),
            (2, id) => Ok(Schedule::Cancel(id)),
            (3, _) => Ok(Schedule::Invalid),
            (4, token) => Ok(Schedule::Deferred(token)),
            _ => Err(DecodeError::Value("schedule")),
        }
    }
}
