//! Reads commands, and refuses those that the machine version does not define.

use bytes::{Buf, Bytes};
use warren_proto::ids::{MachineVersion, NodeId};

use super::configuration::{config, priority_mode};
use super::consumer::{attach, consumer_id, consumer_ref, ids, modify};
use super::enqueue::{Head, Source, enqueue_head};
use super::tags::*;
use crate::consumer::ConsumerKey;
use crate::enqueuer::Origin;
use crate::message::StoredMessage;
use crate::outbox::Stamp;
use crate::pause::PauseEpoch;
use crate::put::Put;
use crate::quorum::command::{Attributes, Command, Enqueue};
use crate::quorum::commit::Commit;
use crate::quorum::commit::codec::{COMMIT, RESULT_STEPS, STAGE, stage};
use crate::quorum::deferral::Claim;
use crate::quorum::effects::TimerKey;
use crate::quorum::handling::{Features, Handling, Key, Operation};
use crate::quorum::mirror::Mirroring;
use crate::quorum::options::{Options, Schedule, Scheduled, Via};
use crate::quorum::outbox::Stamped;
use crate::quorum::outbox::codec::{self as outbox, CLOSE, STAMPED, STEPS};
use crate::quorum::version::{MV2, MV3, MV4, MV5, MV6, MV7, MV8, MV9, MV10};
use crate::selection::Selection;
use crate::session::SessionLoss;
use crate::wire::{DecodeError, Reader, option};

/// Reads the commands of one log entry, in their order.
#[derive(Debug)]
pub struct Decoder {
    version: MachineVersion,
    /// The origin of the entry's last publish, which the next one may leave out.
    last: Option<Origin>,
}

impl Decoder {
    /// A decoder for an entry of a group at `version`.
    pub fn new(version: MachineVersion) -> Self {
        Decoder { version, last: None }
    }

    /// Reads the next command. A message shares the buffer of `bytes`. After an error, later commands can still be
    /// read, except for publishes that derive their origin from the unreadable one.
    pub fn decode(&mut self, mut bytes: Bytes) -> Result<Command, DecodeError> {
        if bytes.first() != Some(&ENQUEUE) {
            return decode(self.version, bytes);
        }
        bytes.advance(1);
        let read = self.enqueue(bytes);
        match &read {
            Ok(enqueue) => self.last = enqueue.origin.or(self.last),
            Err(_) => self.last = None,
        }
        read.map(Command::Enqueue)
    }

    /// Like [`decode`](Self::decode), but also reads the operations that versions 4 and later add.
    #[inline]
    pub fn decode_operation(&mut self, bytes: Bytes) -> Result<Operation, DecodeError> {
        match bytes.first().copied() {
            Some(tag @ (HANDLING | MIRRORING | SET_FEATURES | DELETE | PAUSE)) if self.version < MV4 => {
                Err(DecodeError::NotInVersion { tag, version: self.version })
            }
            Some(HANDLING) => self.handled(bytes).inspect_err(|_| self.last = None),
            Some(PUT) if self.version < MV5 => Err(DecodeError::NotInVersion { tag: PUT, version: self.version }),
            Some(PUT) => self.put(&bytes).inspect_err(|_| self.last = None),
            Some(tag @ (STEPS | STAMPED | CLOSE)) if self.version < MV5 => {
                Err(DecodeError::NotInVersion { tag, version: self.version })
            }
            Some(STAMPED) => self.stamped(bytes).inspect_err(|_| self.last = None),
            Some(STEPS | CLOSE) => outbox::operation(&bytes),
            Some(DELETE) => {
                let mut r = Reader::new(&bytes[1..]);
                let selection = Selection::decode(&mut r)?;
                r.end().map(|()| Operation::Delete(selection))
            }
            Some(PAUSE) => {
                let mut r = Reader::new(&bytes[1..]);
                let epoch = PauseEpoch(r.varint()?);
                r.end().map(|()| Operation::Pause(epoch))
            }
            Some(MIRRORING) => Mirroring::decode(&bytes.slice(1..)).map(Operation::Mirroring),
            Some(SET_FEATURES) => {
                let mut r = Reader::new(&bytes[1..]);
                let features = Features::decode(&mut r)?;
                r.end().map(|()| Operation::SetFeatures(features))
            }
            Some(tag @ (SET_OPTIONS | SCHEDULED | CANCEL_SCHEDULED)) if self.version < MV6 => {
                Err(DecodeError::NotInVersion { tag, version: self.version })
            }
            Some(SET_OPTIONS) => {
                let mut r = Reader::new(&bytes[1..]);
                let options = Options::decode(&mut r)?;
                if self.version < options.min_version() {
                    return Err(DecodeError::NotInVersion { tag: SET_OPTIONS, version: self.version });
                }
                r.end().map(|()| Operation::SetOptions(options))
            }
            Some(SCHEDULED) => self.scheduled(&bytes).inspect_err(|_| self.last = None),
            Some(CANCEL_SCHEDULED) => {
                let mut r = Reader::new(&bytes[1..]);
                let operation = Operation::CancelScheduled { id: r.array()?, call: r.u64_le()? };
                r.end().map(|()| operation)
            }
            Some(tag @ (STAGE | COMMIT | RESULT_STEPS)) if self.version < MV8 => {
                Err(DecodeError::NotInVersion { tag, version: self.version })
            }
            Some(STAGE) => Ok(Operation::Stage(Box::new(stage(&bytes)?))),
            Some(COMMIT) => Ok(Operation::Commit(Box::new(Commit::decode(self.version, &bytes)?))),
            Some(RESULT_STEPS) => outbox::operation(&bytes),
            Some(tag @ (DEFER | CLAIM)) if self.version < MV9 => {
                Err(DecodeError::NotInVersion { tag, version: self.version })
            }
            Some(DEFER) => self.deferred(&bytes),
            Some(CLAIM) => Ok(Operation::Claim(Box::new(Claim::decode(&bytes.slice(1..))?))),
            Some(POSTPONE) if self.version < MV10 => {
                Err(DecodeError::NotInVersion { tag: POSTPONE, version: self.version })
            }
            Some(POSTPONE) => {
                let mut r = Reader::new(&bytes[1..]);
                let operation = Operation::Postpone { key: ConsumerKey(r.varint()?), by_ms: r.varint()? };
                r.end().map(|()| operation)
            }
            _ => self.decode(bytes).map(Operation::Command),
        }
    }

    fn deferred(&self, bytes: &Bytes) -> Result<Operation, DecodeError> {
        let token: Key = Reader::new(&bytes[1..]).array()?;
        match decode(self.version, bytes.slice(1 + token.len()..))? {
            Command::Modify(modify) => Ok(Operation::Defer(modify, token)),
            _ => Err(DecodeError::Value("command with a token")),
        }
    }

    fn scheduled(&mut self, bytes: &Bytes) -> Result<Operation, DecodeError> {
        const NO_PUBLISH: DecodeError = DecodeError::Value("command with a schedule");
        let schedule = Schedule::decode(&mut Reader::new(&bytes[1..]))?;
        if self.version < schedule.min_version() {
            return Err(DecodeError::NotInVersion { tag: SCHEDULED, version: self.version });
        }

        let (via, enqueue, handling) = match self.decode_operation(behind_schedule(bytes).ok_or(NO_PUBLISH)?)? {
            Operation::Enqueue(enqueue, handling) => (Via::Client, enqueue, handling),
            Operation::Put(enqueue, handling, put) => (Via::Put(put), enqueue, handling),
            Operation::Stamped(publish) => {
                (Via::Outbox(publish.stamp), publish.enqueue, publish.handling.unwrap_or_default())
            }
            _ => return Err(NO_PUBLISH),
        };
        Ok(Operation::Scheduled(Box::new(Scheduled { schedule, via, enqueue, handling })))
    }

    fn put(&mut self, bytes: &Bytes) -> Result<Operation, DecodeError> {
        let [_, code, HANDLING, ..] = bytes[..] else { return Err(DecodeError::Value("put")) };
        let put = Put::from_code(code).filter(|put| *put != Put::Retried || self.version >= MV7);
        match (put, self.handled(bytes.slice(2..))?) {
            (Some(put), Operation::Enqueue(enqueue, handling)) => Ok(Operation::Put(enqueue, handling, put)),
            _ => Err(DecodeError::Value("put")),
        }
    }

    fn handled(&mut self, mut bytes: Bytes) -> Result<Operation, DecodeError> {
        let mut r = Reader::new(&bytes[1..]);
        let handling = Handling::decode(&mut r)?;
        let prefix = 1 + r.position();
        bytes.advance(prefix);
        match self.decode(bytes)? {
            Command::Enqueue(enqueue) => Ok(Operation::Enqueue(enqueue, handling)),
            _ => Err(DecodeError::Value("command with handling")),
        }
    }

    fn stamped(&mut self, mut bytes: Bytes) -> Result<Operation, DecodeError> {
        let mut r = Reader::new(&bytes);
        let (stamp, handling) = stamp_prefix(&mut r, &bytes)?;
        let prefix = r.position();
        bytes.advance(prefix);
        match self.decode(bytes)? {
            Command::Enqueue(enqueue) => Ok(Operation::Stamped(Box::new(Stamped { stamp, enqueue, handling }))),
            _ => Err(DecodeError::Value("command with a stamp")),
        }
    }

    /// Reads an enqueue after its tag.
    fn enqueue(&self, mut bytes: Bytes) -> Result<Enqueue, DecodeError> {
        let mut r = Reader::new(&bytes);
        let Head { source, attributes, meta_size } = enqueue_head(&mut r)?;
        let head = r.position();
        bytes.advance(head);
        let message = StoredMessage::new(meta_size, bytes).ok_or(DecodeError::Truncated)?;

        let origin = match source {
            Source::Untracked => None,
            Source::Origin(origin) => Some(origin),
            Source::Next if self.version < MV2 => {
                return Err(DecodeError::NotInVersion { tag: ENQUEUE, version: self.version });
            }
            Source::Next => {
                let last = self.last.ok_or(DecodeError::Value("enqueue that follows none"))?;
                Some(Origin { seq: last.seq.wrapping_add(1), ..last })
            }
        };

        let Attributes { delivery_count, priority, ttl_ms } = attributes;
        Ok(Enqueue { origin, delivery_count, priority, ttl_ms, message })
    }
}

/// The publish that follows a command's schedule, if the command is of that kind.
fn behind_schedule(command: &Bytes) -> Option<Bytes> {
    let start = 1 + Schedule::BYTES;
    let is_publish =
        matches!((command.first(), command.get(start)), (Some(&SCHEDULED), Some(&(HANDLING | STAMPED | PUT))));
    is_publish.then(|| command.slice(start..))
}

/// Reads what [`outbox::put_stamp`] wrote. `command` is what `r` reads.
fn stamp_prefix(r: &mut Reader<'_>, command: &[u8]) -> Result<(Stamp, Option<Handling>), DecodeError> {
    r.u8()?;
    let stamp = Stamp::decode(r)?;
    if command.get(r.position()) != Some(&HANDLING) {
        return Ok((stamp, None));
    }
    r.u8()?;
    Ok((stamp, Some(Handling::decode(r)?)))
}

/// Reads a command that is no enqueue.
fn decode(version: MachineVersion, bytes: Bytes) -> Result<Command, DecodeError> {
    let mut r = Reader::new(&bytes);
    let tag = r.u8()?;
    if matches!(tag, RETURN_FAILED | CONSUMER_DISCONNECTED | CONSUMER_DEADLINES | DELAYED_RETRY_NOW) && version < MV2 {
        return Err(DecodeError::NotInVersion { tag, version });
    }
    if matches!(tag, PURGE_ONCE | RENEW | EXPIRE | SET_PRIORITY_MODE | DLX_PREFETCH) && version < MV3 {
        return Err(DecodeError::NotInVersion { tag, version });
    }

    let command = match tag {
        REGISTER => Command::RegisterEnqueuer { session: r.session()? },
        ATTACH => Command::Attach(Box::new(attach(&mut r, &bytes)?)),
        DEQUEUE | DEQUEUE_SETTLED => {
            let consumer = consumer_id(&mut r, &bytes)?;
            Command::Dequeue { consumer, settled: tag == DEQUEUE_SETTLED, default_timeout_ms: option(&mut r)? }
        }
        SETTLE => Command::Settle { consumer: consumer_ref(&mut r, &bytes)?, ids: ids(&mut r)? },
        RETURN | RETURN_FAILED => {
            Command::Return { consumer: consumer_ref(&mut r, &bytes)?, ids: ids(&mut r)?, failed: tag == RETURN_FAILED }
        }
        DISCARD => Command::Discard { consumer: consumer_ref(&mut r, &bytes)?, ids: ids(&mut r)? },
        CANCEL => Command::Cancel { consumer: consumer_ref(&mut r, &bytes)? },
        REMOVE => Command::Remove { consumer: consumer_ref(&mut r, &bytes)? },
        PURGE => Command::Purge,
        SESSION_GONE => Command::SessionDown { session: r.session()?, loss: SessionLoss::Gone },
        SESSION_NO_CONNECTION => Command::SessionDown { session: r.session()?, loss: SessionLoss::NoConnection },
        NODE_UP => Command::NodeUp { node: NodeId(r.u64_le()?) },
        PURGE_NODES => {
            let count = r.count(8)?;
            let nodes = (0..count).map(|_| Ok(NodeId(r.u64_le()?))).collect::<Result<_, DecodeError>>()?;
            Command::PurgeNodes { nodes }
        }
        UPDATE_CONFIG => {
            let update = Command::UpdateConfig(config(&mut r)?);
            if version < update.min_version() {
                return Err(DecodeError::NotInVersion { tag, version });
            }
            update
        }
        CONSUMER_DISCONNECTED => Command::Timeout(TimerKey::ConsumerDisconnected(ConsumerKey(r.varint()?))),
        CONTINUE => Command::Continue,
        MODIFY => Command::Modify(Box::new(modify(&mut r, &bytes)?)),
        CREDIT => Command::Credit {
            consumer: consumer_ref(&mut r, &bytes)?,
            credit: r.u32("credit")?,
            delivery_count: r.u32("delivery count")?,
            drain: r.flag("drain")?,
        },
        EXPIRE_MESSAGES => Command::Timeout(TimerKey::ExpireMessages),
        CONSUMER_DEADLINES => Command::Timeout(TimerKey::ConsumerDeadlines),
        DLX_ATTACH => Command::DlxAttach { session: r.session()?, prefetch: r.u32("prefetch")? },
        DLX_SETTLE => Command::DlxSettle { session: r.session()?, ids: ids(&mut r)? },
        DELAYED_RETRY_NOW => Command::DelayedRetryNow { count: option(&mut r)? },
        PURGE_ONCE => Command::PurgeOnce { id: r.varint()? },
        DLX_PREFETCH => Command::DlxPrefetch { session: r.session()?, prefetch: r.u32("prefetch")? },
        RENEW => Command::Renew,
        EXPIRE => Command::Expire,
        SET_PRIORITY_MODE => Command::SetPriorityMode(priority_mode(&mut r)?),
        _ => return Err(DecodeError::UnknownTag(tag)),
    };
    r.end()?;
    Ok(command)
}

/// The message inside an encoded enqueue or stage, sharing its buffer: how bodies are read back from the log. `None` if
/// the command is another one.
pub fn stored_message(command: &Bytes) -> Option<StoredMessage> {
    stored_publish(command).map(|(message, _)| message)
}

/// The annotations inside an encoded [`Command::Modify`] or [`Operation::Defer`], sharing its buffer.
pub fn stored_annotations(command: &Bytes) -> Option<Vec<(Bytes, Bytes)>> {
    match Decoder::new(MV10).decode_operation(command.clone()).ok()? {
        Operation::Command(Command::Modify(modify)) | Operation::Defer(modify, _) => Some(modify.annotations),
        _ => None,
    }
}

/// The time until which the message of an encoded enqueue is delayed, if it is.
pub fn stored_due_time(command: &Bytes) -> Option<u64> {
    stored_publish(command)?.1?.not_before_ms
}

#[inline]
fn stored_publish(command: &Bytes) -> Option<(StoredMessage, Option<Handling>)> {
    if let Some(publish) = behind_schedule(command) {
        return stored_publish(&publish);
    }
    if let [PUT, _, HANDLING, ..] = command[..] {
        return stored_publish(&command.slice(2..));
    }

    // Reads the prefixes that may stand before the enqueue.
    let mut r = Reader::new(command);
    let handling = match command.first() {
        Some(&HANDLING) => Some(r.u8().and_then(|_| Handling::decode(&mut r)).ok()?),
        Some(&STAGE) => return Some((stage(command).ok()?.message, None)),
        Some(&STAMPED) => stamp_prefix(&mut r, command).ok()?.1,
        _ => None,
    };

    if r.u8() != Ok(ENQUEUE) {
        return None;
    }
    let head = enqueue_head(&mut r).ok()?;
    Some((StoredMessage::new(head.meta_size, command.slice(r.position()..))?, handling))
}
