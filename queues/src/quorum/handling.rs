//! The operations that versions 4 to 10 add to the log. They are separate from [`Command`], because users of this crate
//! match its variants and fields exhaustively.

use bytes::BufMut;

use super::command::{Command, Enqueue, Modify};
use crate::outbox::{SourceName, Step};
use crate::pause::PauseEpoch;
use crate::selection::Selection;
use crate::wire::{DecodeError, Reader, put_varint};

const WITH_TIME: u8 = 1;
const WITH_KEY: u8 = 2;
const WITH_KEY_TTL: u8 = 4;
const WITH_GROUP: u8 = 8;

/// Anything that a log of any version can hold.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// A command of versions 1 to 3.
    Command(Command),
    /// A publish that is delayed, deduplicated or in a group. A duplicate returns `Ok` too. From version 4.
    Enqueue(Enqueue, Handling),
    /// A message that is moved or restored. Returns as a publish does, or `NotFound` if it is refused. From version 5.
    Put(Enqueue, Handling, crate::Put),
    /// Replaces the queue's features. From version 4.
    SetFeatures(Features),
    /// An operation of mirrored classic queues. From version 4.
    Mirroring(super::Mirroring),
    /// Drops those of these messages that no consumer holds, without dead-lettering them. Returns `Purged`. From
    /// version 4.
    Delete(Selection),
    /// Sets [`Features::pause`] alone. From version 4.
    Pause(PauseEpoch),
    /// Changes the queue's [outbox](crate::outbox). From version 5.
    Outbox(Vec<Step>),
    /// A publish from another queue's outbox. From version 5.
    Stamped(Box<super::Stamped>),
    /// The queue was deleted: drops all but its outbox. From version 5.
    Close(SourceName),
    /// Replaces the queue's options. From version 6.
    SetOptions(super::Options),
    /// A publish that names a schedule id. Returns as it would without one. From version 6.
    Scheduled(Box<super::Scheduled>),
    /// Drops the delayed message with a schedule id, unless it is due. Returns `Purged` with 1 or 0. From version 6.
    CancelScheduled {
        /// The digest of the id.
        id: Key,
        /// Chosen at random by the caller. A repeat drops nothing, and gets the first reply.
        call: u64,
    },
    /// A result of the commit that follows in the same entry. From version 8.
    Stage(Box<super::Stage>),
    /// Settles deliveries and accepts the staged results, or does neither. From version 8.
    Commit(Box<super::Commit>),
    /// Changes the outbox of the queue's [results](super::Queue::results). From version 8.
    Results(Vec<Step>),
    /// A [`Command::Modify`] whose messages can be claimed by the token with this digest until their delivery time. The
    /// token means nothing unless that time is in the future. From version 9.
    Defer(Box<Modify>, Key),
    /// Gives a consumer the messages that are deferred under some tokens, as its credit allows. Returns `Ok`, also for
    /// unknown tokens, or `NotFound` unless the consumer is attached. From version 9.
    Claim(Box<super::Claim>),
    /// Gives a consumer more time for each message that it holds, but no more than a whole timeout from now. Returns
    /// `Ok`, also for an unknown consumer. From version 10.
    Postpone {
        /// The consumer.
        key: crate::ConsumerKey,
        /// The additional time.
        by_ms: u64,
    },
}

/// The digest of a deduplication key.
pub type Key = [u8; 16];

/// What a publish asks for. The leader reads it from the message, so no member's state depends on a parser of headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Handling {
    /// It is not ready before this time of the log, in ms.
    pub not_before_ms: Option<u64>,
    /// A queue with [`Deduplication`] drops it if it knows this key.
    pub key: Option<Key>,
    /// Takes the place of [`Deduplication::ttl_ms`].
    pub key_ttl_ms: Option<u64>,
    /// It is not ready before all earlier messages of this group have left the queue.
    pub group: Option<u64>,
}

/// The part of a queue's configuration that came with version 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Features {
    /// Switching it off forgets all keys.
    pub deduplication: Option<Deduplication>,
    /// Ready messages go to the dead-letter worker and not to consumers; their priority and time to live are left to
    /// their next queue. It needs [`Config::at_least_once`](super::Config::at_least_once).
    pub forwards: bool,
    /// How many later messages of its group a consumer may be given together with a message.
    pub group_followers: u16,
    /// Whether deliveries are stopped. It never goes back.
    pub pause: PauseEpoch,
}

/// Which keys a queue knows, besides those of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deduplication {
    /// For how long after its publish a key is known, in ms; `u64::MAX` = until it is evicted.
    pub ttl_ms: u64,
    /// Keys beyond this number are evicted.
    pub max_keys: u64,
}

impl Deduplication {
    /// The memory that a key takes, whatever the length of its header.
    pub const KEY_BYTES: u64 = 96;
}

impl Handling {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let Handling { not_before_ms, key, key_ttl_ms, group } = *self;
        out.put_u8(
            not_before_ms.map_or(0, |_| WITH_TIME)
                | key.map_or(0, |_| WITH_KEY)
                | key_ttl_ms.map_or(0, |_| WITH_KEY_TTL)
                | group.map_or(0, |_| WITH_GROUP),
        );
        not_before_ms.into_iter().for_each(|at| put_varint(out, at));
        key.into_iter().for_each(|key| out.put_slice(&key));
        key_ttl_ms.into_iter().for_each(|ttl| put_varint(out, ttl));
        group.into_iter().for_each(|group| out.put_u64_le(group));
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let flags = r.u8()?;
        if flags & !(WITH_TIME | WITH_KEY | WITH_KEY_TTL | WITH_GROUP) != 0 {
            return Err(DecodeError::Value("handling flags"));
        }
        let with = |flag: u8| flags & flag != 0;
        Ok(Handling {
            not_before_ms: with(WITH_TIME).then(|| r.varint()).transpose()?,
            key: with(WITH_KEY).then(|| r.array()).transpose()?,
            key_ttl_ms: with(WITH_KEY_TTL).then(|| r.varint()).transpose()?,
            group: with(WITH_GROUP).then(|| r.u64_le()).transpose()?,
        })
    }
}

impl Features {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(u8::from(self.forwards));
        out.put_u16_le(self.group_followers);
        put_varint(out, self.pause.0);
        out.put_u8(u8::from(self.deduplication.is_some()));
        if let Some(Deduplication { ttl_ms, max_keys }) = self.deduplication {
            put_varint(out, ttl_ms);
            put_varint(out, max_keys);
        }
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let forwards = r.flag("forwarding")?;
        let group_followers = u16::from_le_bytes(r.array()?);
        let pause = PauseEpoch(r.varint()?);
        let deduplication = match r.flag("deduplication")? {
            true => Some(Deduplication { ttl_ms: r.varint()?, max_keys: r.varint()? }),
            false => None,
        };
        Ok(Features { deduplication, forwards, group_followers, pause })
    }
}
