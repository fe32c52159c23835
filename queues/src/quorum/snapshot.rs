//! The encoded state: the same state always gives the same bytes, on every member.
//!
//! Format 2, in this order (integers are LEB128, see `wire.rs`; lists start with their count): format byte;
//! configuration; the last applied reference; last active; sessions; whose turn it is among the bands, and each band
//! that is not empty with its priority; returned messages; delayed messages with their times; dead messages that are
//! kept, the next message id of their worker, and the worker with what it holds; consumers with what they hold; the
//! service queue's keys. A message's reference is the distance from the one before it in its list. Indexes and counters
//! that follow from these are not stored. `messages/block.rs` describes the messages of a band.
//!
//! Format 3 appends the priority mode, whether the queue has expired, and recent purges (id, count, time). It is
//! written only once a command of machine version 3 has changed one of these, so members that know version 2 alone
//! never receive it.
//!
//! Format 4 appends to that the features, the deduplication keys, the groups with their blocked messages, the scheduled
//! messages, the counts of the blocked messages that were requeued, and the ready messages that have waited at one of
//! these gates. It is written once an operation of machine version 4 was applied.
//!
//! Format 6 is that of a queue that has used its outbox or taken from another's: the outbox, its receipts and its name
//! if it is closed, followed by a whole state of a lower format.
//!
//! Format 7 is that of a queue that puts have taken beyond its limits, or that has refused some: its allowance in
//! messages and bytes and the refused puts, followed by a whole state of another format.
//!
//! Format 8 is that of a queue with [`Drops`]: the four counts, followed by a whole state of a lower format.
//!
//! Format 9 is that of a queue from which messages were moved: the last such command, followed by a whole state of a
//! lower format.
//!
//! Format 20 is that of a queue that uses what machine version 6 added: its options, the last slot of its delivery rate,
//! its fair groups and its schedule ids. It stands after the prefix of format 7, and before that of format 6.
//!
//! Format 22 is that of a queue with deferral tokens: each deferred message's reference, token, due time and claimant,
//! and the number of each consumer's latest claim. It stands right after the prefix of format 20.
//!
//! Format 21 is that of a queue that has opted in to atomic commits: the outbox of its results, and the number of each
//! session's last commit. It stands after the prefixes of formats 20 and 22, and before that of format 6.
//!
//! Format 23 is that of a queue that is or was mirrored at machine version 11: the last message that a conversion copied,
//! and the times of arrival. It stands before all other prefixes, so that an import can leave it out.
//!
//! Format 5 is that of a queue that is or was mirrored: its rules, custody, base of consumer keys, exclusive consumer,
//! whether it has had a consumer, and rejected publishes, followed by a whole state of another format. A message
//! outside the bands has its priority above the 32 bits of its size.
//!
//! From machine version 10, such a message has its crashes above its priority, and a consumer can have an isolation.
//! From version 11, an isolation can have a window.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{BufMut, Bytes};
use warren_proto::ids::Reference;

use super::codec;
use super::commit::codec::CommitsPrefix;
use super::config::PriorityMode;
use super::consumer::{Consumer, Kind, Lifecycle, TimeoutSource};
use super::dlx::{Dead, Dlx, Worker};
use super::effects::DeadReason;
use super::messages::{
    Annotations, Bands, Cursor, Deferrals, Encoded, Gates, MAX_PRIORITY, Message, Messages, OptionalState, PackedFifo,
    When,
};
use super::mirror::Mirror;
use super::moved::Moves;
use super::outbox::codec::SnapshotPrefix;
use super::poison::Isolation;
use super::put::Puts;
use super::state::Queue;
use super::version::MV1;
use crate::arrivals::Arrivals;
use crate::checked_out::CheckedOut;
use crate::consumer::ConsumerKey;
use crate::consumers::{ConsumerCommon, Consumers};
use crate::drops::Drops;
use crate::enqueuer::Enqueuer;
use crate::purges::RecentPurges;
use crate::sessions::{Session, Sessions};
use crate::wire::{DecodeError, Reader, option, put_option, put_session, put_varint, put_zigzag};
use crate::withholding::Withholding;

const FORMAT: u8 = 2;
const FORMAT_MV3: u8 = 3;
const FORMAT_MV4: u8 = 4;
const FORMAT_MIRRORED: u8 = 5;
const FORMAT_PUTS: u8 = 7;
const FORMAT_DROPS: u8 = 8;
const FORMAT_MOVES: u8 = 9;
const FORMAT_OPTIONS: u8 = 20;
const FORMAT_DEFERRALS: u8 = 22;
const FORMAT_ARRIVALS: u8 = 23;

/// Message ids stay below this, so that counting on from a decoded one cannot overflow.
const MAX_MSG_ID: u64 = 1 << 62;

impl Queue {
    /// The state without bodies.
    pub fn encode_state(&self) -> Vec<u8> {
        let out = Vec::with_capacity(256 + 4 * self.messages.ready() as usize);
        self.encode_around_bands(out, |out| {
            put_bands(out, self.messages.bands().iter(), |out, part| match part {
                Encoded::Record(_) => {}
                Encoded::Block(block) => out.extend_from_slice(block.as_ref()),
            });
        })
    }

    /// Appends the state to `out`, but leaves the bands' FIFOs to `at_bands`.
    pub(super) fn encode_around_bands(&self, mut out: Vec<u8>, at_bands: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        if let Some(mirror) = self.mirror.as_ref().filter(|mirror| !mirror.arrivals.is_empty()) {
            out.put_u8(FORMAT_ARRIVALS);
            put_varint(&mut out, mirror.last_copy.0);
            mirror.arrivals.encode(&mut out);
        }
        if let Some(last) = self.moves.last {
            out.put_u8(FORMAT_MOVES);
            put_varint(&mut out, last.0);
        }
        if self.drops != Drops::default() {
            out.put_u8(FORMAT_DROPS);
            self.drops.encode(&mut out);
        }
        if !self.puts.is_empty() {
            out.put_u8(FORMAT_PUTS);
            self.puts.encode(&mut out);
        }
        if let Some(optional) = self.messages.optional().filter(|optional| !optional.is_unused()) {
            out.put_u8(FORMAT_OPTIONS);
            optional.encode(&mut out);
        }
        if let Some(deferrals) = self.messages.deferrals().filter(|deferrals| !deferrals.is_unused()) {
            out.put_u8(FORMAT_DEFERRALS);
            deferrals.encode(&mut out);
        }
        CommitsPrefix::encode(self, &mut out);
        SnapshotPrefix::encode(self, &mut out);

        // The lowest format that holds the state, so that older members can read it.
        let extended = self.priority_mode() != PriorityMode::Strict || self.expired || !self.purges.is_empty();
        let format = match self.messages.gates() {
            Some(_) => FORMAT_MV4,
            None if extended => FORMAT_MV3,
            None => FORMAT,
        };
        if let Some(mirror) = &self.mirror {
            out.put_u8(FORMAT_MIRRORED);
            mirror.encode(&mut out);
        }

        out.put_u8(format);
        codec::put_config(&mut out, &self.config);
        put_varint(&mut out, self.applied.0);
        put_varint(&mut out, self.last_active_ms);
        put_varint(&mut out, self.sessions.len() as u64);
        for (session, state) in self.sessions.iter() {
            put_known_session(&mut out, session, state);
        }

        let bands = self.messages.bands();
        out.put_u8(bands.turn());
        put_varint(&mut out, bands.iter().count() as u64);
        at_bands(&mut out);

        put_varint(&mut out, self.messages.returns().len() as u64);
        let mut last = 0;
        for message in self.messages.returns().iter() {
            put_message(&mut out, &mut last, message);
        }

        put_varint(&mut out, self.messages.delayed().len() as u64);
        let mut last = 0;
        let mut last_at = 0;
        for ((at, _), message) in self.messages.delayed() {
            put_varint(&mut out, at - last_at);
            last_at = *at;
            put_message(&mut out, &mut last, message);
        }
        put_dlx(&mut out, &self.dlx);

        put_varint(&mut out, self.consumers.len() as u64);
        for consumer in self.consumers.iter() {
            put_consumer(&mut out, consumer);
        }
        put_varint(&mut out, self.consumers.service().iter().count() as u64);
        for (_, key) in self.consumers.service().iter() {
            put_varint(&mut out, key.0);
        }

        if format >= FORMAT_MV3 {
            codec::put_priority_mode(&mut out, self.priority_mode());
            out.put_u8(u8::from(self.expired));
            self.purges.encode(&mut out);
        }
        if let Some(gates) = self.messages.gates() {
            gates.encode(&mut out);
            put_varint(&mut out, gates.groups.requeued.len() as u64);
            let mut last = 0;
            gates.groups.requeued.values().for_each(|message| put_message(&mut out, &mut last, message));
            put_admitted(&mut out, bands);
        }
        out
    }

    /// The state that [`encode_state`](Self::encode_state) wrote. Bytes that cannot be one are refused.
    pub fn decode_state(state: &[u8]) -> Result<Queue, DecodeError> {
        Queue::decode_shifted(state, 0)
    }

    /// An encoded state without its times of arrival, which a member that lacks version 11 cannot read.
    pub fn without_arrivals(state: Bytes) -> Bytes {
        let mut r = Reader::new(&state);
        let length = arrivals_prefix(&mut r, &state).map_or(0, |_| r.position());
        state.slice(length..)
    }

    /// Like [`Self::decode_state`], with `shift_ms` added to all times, except those of sessions and leases.
    pub(super) fn decode_shifted(state: &[u8], shift_ms: i64) -> Result<Queue, DecodeError> {
        let bytes = Bytes::copy_from_slice(state);
        let mut r = Reader::shifted(&bytes, shift_ms);

        // The optional prefixes, outermost first.
        let (last_copy, arrivals) = arrivals_prefix(&mut r, state)?;
        let last_move = match state.get(r.position()) {
            Some(&FORMAT_MOVES) => Some(Reference(r.u8().and_then(|_| r.varint())?)),
            _ => None,
        };
        let drops = match state.get(r.position()) {
            Some(&FORMAT_DROPS) => r.u8().and_then(|_| Drops::decode(&mut r))?,
            _ => Drops::default(),
        };
        let puts = match state.get(r.position()) {
            Some(&FORMAT_PUTS) => r.u8().and_then(|_| Puts::decode(&mut r))?,
            _ => Puts::default(),
        };
        let optional = match state.get(r.position()) {
            Some(&FORMAT_OPTIONS) => Some(r.u8().and_then(|_| OptionalState::decode(&mut r, &bytes))?),
            _ => None,
        };
        let deferrals = match state.get(r.position()) {
            Some(&FORMAT_DEFERRALS) => Some(r.u8().and_then(|_| Deferrals::decode(&mut r))?),
            _ => None,
        };
        let commits = CommitsPrefix::decode(&mut r, state)?;
        let SnapshotPrefix { outbox, receipts, closed } = SnapshotPrefix::decode(&mut r, state)?;
        let (mirror, format) = match r.u8()? {
            FORMAT_MIRRORED => (Some(Box::new(Mirror { last_copy, arrivals, ..Mirror::decode(&mut r)? })), r.u8()?),
            format => (None, format),
        };
        if !matches!(format, FORMAT | FORMAT_MV3 | FORMAT_MV4) {
            return Err(DecodeError::Value("state format"));
        }

        let config = codec::config(&mut r)?;
        let applied = Reference(r.varint()?);
        let last_active_ms = r.time()?;

        let mut sessions = Sessions::default();
        let mut last_session = None;
        for _ in 0..r.count(18)? {
            let session = r.session()?;
            let state = known_session(&mut r)?;
            if last_session.replace(session) >= Some(session) {
                return Err(DecodeError::Value("order of sessions"));
            }
            sessions.restore(session, state);
        }
        let commits = commits.restore(&mut sessions)?;

        let mut bands = Bands::default();
        bands.max_priority = mirror.as_ref().and_then(|mirror| mirror.rules).map(|rules| rules.max_priority);
        bands.converted_at = mirror.as_ref().and_then(|mirror| mirror.converted_at);
        bands.restore_turn(r.u8()?);
        let mut above = None;
        for _ in 0..r.count(2)? {
            let priority = r.u8()?;
            if priority > MAX_PRIORITY.max(bands.max_priority.unwrap_or(0))
                || above.replace(priority).is_some_and(|above| above <= priority)
            {
                return Err(DecodeError::Value("order of priorities"));
            }
            bands.restore(priority, band(&mut r)?);
        }

        let mut returns = VecDeque::new();
        let mut last = 0;
        for _ in 0..r.count(5)? {
            returns.push_back(message(&mut r, &bytes, &mut last)?);
        }

        let mut delayed = BTreeMap::new();
        let mut last = 0;
        let mut at = 0u64;
        for _ in 0..r.count(6)? {
            at = at.checked_add(r.varint()?).ok_or(DecodeError::Value("time"))?;
            let message = message(&mut r, &bytes, &mut last)?;
            if delayed.insert((r.rebase(at), message.reference), message).is_some() {
                return Err(DecodeError::Value("delayed message"));
            }
        }
        let dlx = dlx(&mut r, &bytes)?;
        let mut messages = Messages::restore(bands, returns, delayed);

        let mut consumers = Consumers::default();
        let mut last_key = None;
        for _ in 0..r.count(24)? {
            let consumer = consumer(&mut r, &bytes)?;
            let key = consumer.common.key;
            if last_key.replace(key) >= Some(key) || consumers.by_id(&consumer.common.id).is_some() {
                return Err(DecodeError::Value("consumers"));
            }
            consumer.held.iter().for_each(|(_, message)| messages.restore_held(message));
            consumers.insert(consumer);
        }
        for _ in 0..r.count(1)? {
            if !consumers.enlist_restored(ConsumerKey(r.varint()?)) {
                return Err(DecodeError::Value("service queue"));
            }
        }

        // Read the fields that formats 3 and 4 append.
        let (expired, purges) = if format >= FORMAT_MV3 {
            messages.set_priority_mode(codec::priority_mode(&mut r)?);
            (r.flag("expired")?, RecentPurges::decode(&mut r)?)
        } else {
            (false, RecentPurges::default())
        };
        if format == FORMAT_MV4 {
            let mut gates = Gates::decode(&mut r, applied)?;
            let mut last = 0;
            for _ in 0..r.count(5)? {
                let message = message(&mut r, &bytes, &mut last)?;
                gates.groups.requeued.insert(message.reference, message);
            }
            messages.restore_gates(gates);
            admitted(&mut r, &bytes, &mut messages)?;
        }
        if let Some(optional) = optional {
            messages.restore_optional(optional);
        }
        if let Some(deferrals) = &deferrals {
            messages.restore_deferrals(deferrals);
        }
        r.end()?;

        let mut queue = Queue {
            config,
            applied,
            last_active_ms,
            messages,
            sessions,
            consumers,
            dlx,
            outbox,
            commits,
            receipts,
            closed,
            expired,
            moves: Moves { last: last_move, recorded: None },
            puts,
            purges,
            drops,
            mirror,
            armed_expiry: None,
            armed_deadline: None,
            version: MV1,
            undecodable: 0,
        };

        // Timers are not stored. They follow from the state, and the invariants expect them to be set.
        queue.armed_expiry = queue.next_due();
        queue.armed_deadline = queue.next_deadline();
        queue.find_poison();
        queue.check_invariants().map_err(|_| DecodeError::Value("state"))?;
        Ok(queue)
    }

    /// A number that equal states share: FNV-1a of the encoded state.
    pub fn digest(&self) -> u64 {
        self.encode_state()
            .iter()
            .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
    }
}

/// Reads the prefix of format 23, if the state begins with one.
fn arrivals_prefix(r: &mut Reader<'_>, state: &[u8]) -> Result<(Reference, Arrivals), DecodeError> {
    if state.first() != Some(&FORMAT_ARRIVALS) {
        return Ok(Default::default());
    }
    r.u8()?;
    Ok((Reference(r.varint()?), Arrivals::decode(r)?))
}

fn put_known_session(out: &mut Vec<u8>, session: &warren_proto::ids::SessionRef, state: &Session) {
    put_session(out, session);
    let blocked = state.enqueuer.is_some_and(|enqueuer| enqueuer.blocked);
    out.put_u8(u8::from(state.suspected) | u8::from(blocked) << 1);
    put_varint(out, u64::from(state.consumers));
    // Sequence numbers start at 1, so 0 means that the session has no enqueuer.
    put_varint(out, state.enqueuer.map_or(0, |enqueuer| enqueuer.next_seq));
}

fn known_session(r: &mut Reader<'_>) -> Result<Session, DecodeError> {
    let flags = r.u8()?;
    let consumers = r.u32("consumers of a session")?;
    let next_seq = r.varint()?;
    let suspected = flags & 1 != 0;
    let blocked = flags & 2 != 0;
    if flags > 3 || (blocked && next_seq == 0) {
        return Err(DecodeError::Value("session flags"));
    }
    Ok(Session {
        suspected,
        consumers,
        last_commit: 0,
        enqueuer: (next_seq > 0).then_some(Enqueuer { next_seq, blocked }),
    })
}

/// Writes the bands, except for the blocks that it leaves to `visit`.
pub(super) fn put_bands<'a>(
    out: &mut Vec<u8>,
    bands: impl Iterator<Item = (u8, &'a PackedFifo)>,
    mut visit: impl FnMut(&mut Vec<u8>, Encoded<'a>),
) {
    for (priority, band) in bands {
        out.put_u8(priority);
        put_varint(out, band.len() as u64);
        band.encode(out, &mut visit);
    }
}

fn band(r: &mut Reader<'_>) -> Result<PackedFifo, DecodeError> {
    let mut band = PackedFifo::default();
    let mut cursor = Cursor::default();
    for _ in 0..r.count(2)? {
        let last = cursor.reference;
        let record = cursor.read(r)?;
        if record.reference <= last {
            return Err(DecodeError::Value("order of references"));
        }
        band.push(record.reference, record.size, record.carried, record.expiry);
    }
    Ok(band)
}

fn put_admitted(out: &mut Vec<u8>, bands: &Bands) {
    put_varint(out, bands.admitted().count() as u64);
    let mut last = 0;
    let mut last_position = 0;
    for (band, position, message) in bands.admitted() {
        out.put_u8(band);
        put_zigzag(out, position.0.wrapping_sub(last_position) as i64);
        last_position = position.0;
        put_message(out, &mut last, message);
    }
}

fn admitted(r: &mut Reader<'_>, bytes: &Bytes, messages: &mut Messages) -> Result<(), DecodeError> {
    let mut last = 0;
    let mut position = 0u64;
    for _ in 0..r.count(10)? {
        let band = r.u8()?;
        position = position.wrapping_add_signed(r.zigzag()?);
        let message = message(r, bytes, &mut last)?;
        // Delivery counts need not be zero here: from version 6, admitted messages can be requeued ones.
        if band > MAX_PRIORITY || message.deadline != When::NEVER || message.delivery_count > message.acquired_count {
            return Err(DecodeError::Value("admitted message"));
        }
        messages.admit(band, Reference(position), message);
    }
    Ok(())
}

pub(super) fn put_message(out: &mut Vec<u8>, last: &mut u64, message: &Message) {
    put_zigzag(out, message.reference.0.wrapping_sub(*last) as i64);
    *last = message.reference.0;
    put_varint(out, u64::from(message.crashes()) << 40 | u64::from(message.priority()) << 32 | u64::from(message.size));
    for field in [message.acquired_count, message.delivery_count, message.carried()] {
        put_varint(out, u64::from(field));
    }
    put_option(out, message.expiry.get());
    put_option(out, message.deadline.get());
    Annotations::encode(message.annotations(), out);
}

pub(super) fn message(r: &mut Reader<'_>, bytes: &Bytes, last: &mut u64) -> Result<Message, DecodeError> {
    *last = last.wrapping_add(r.zigzag()? as u64);
    let size = r.varint()?;
    let [priority, crashes] = u16::try_from(size >> 32).map_err(|_| DecodeError::Value("size"))?.to_le_bytes();
    let acquired_count = r.u32("acquired count")?;
    let delivery_count = r.u32("delivery count")?;
    let carried = r.u32("carried delivery count")?;
    let expiry = When::from(option(r)?.map(|at| r.rebase(at)));
    let deadline = When::from(option(r)?);
    let annotations = Annotations::decode(r, bytes)?;

    let mut message = Message::fresh(Reference(*last), size as u32, carried, expiry).with_priority(priority);
    (message.acquired_count, message.delivery_count, message.deadline) = (acquired_count, delivery_count, deadline);
    message.set_crashes(crashes);
    if let Some(annotations) = annotations {
        message.extra.get_or_insert_default().annotations = annotations;
    }
    Ok(message)
}

fn put_dead(out: &mut Vec<u8>, last: &mut u64, (reason, message): &Dead) {
    out.put_u8(match reason {
        DeadReason::Rejected => 0,
        DeadReason::DeliveryLimit => 1,
        DeadReason::Expired => 2,
        DeadReason::MaxLen => 3,
    });
    put_message(out, last, message);
}

fn dead(r: &mut Reader<'_>, bytes: &Bytes, last: &mut u64) -> Result<Dead, DecodeError> {
    let reason = match r.u8()? {
        0 => DeadReason::Rejected,
        1 => DeadReason::DeliveryLimit,
        2 => DeadReason::Expired,
        3 => DeadReason::MaxLen,
        _ => return Err(DecodeError::Value("reason of death")),
    };
    Ok((reason, message(r, bytes, last)?))
}

fn put_dlx(out: &mut Vec<u8>, dlx: &Dlx) {
    put_varint(out, dlx.discards().len() as u64);
    let mut last = 0;
    for message in dlx.discards() {
        put_dead(out, &mut last, message);
    }
    put_varint(out, dlx.next_id());

    let Some(worker) = dlx.worker() else {
        out.put_u8(0);
        return;
    };
    out.put_u8(1);
    put_session(out, &worker.session);
    put_varint(out, u64::from(worker.prefetch));

    put_varint(out, worker.held.len() as u64);
    let mut last = 0;
    let mut last_id = 0;
    for (id, message) in worker.held.iter() {
        put_varint(out, id - last_id);
        last_id = id;
        put_dead(out, &mut last, message);
    }
}

fn dlx(r: &mut Reader<'_>, bytes: &Bytes) -> Result<Dlx, DecodeError> {
    let mut discards = VecDeque::new();
    let mut last = 0;
    for _ in 0..r.count(6)? {
        discards.push_back(dead(r, bytes, &mut last)?);
    }
    let next_id = next_id(r)?;
    if !r.flag("worker")? {
        return Ok(Dlx::restore(discards, None, next_id));
    }
    let session = r.session()?;
    let prefetch = r.u32("prefetch of the worker")?;
    let held = held(r, next_id, 7, |r, last| dead(r, bytes, last))?;
    Ok(Dlx::restore(discards, Some(Worker { session, prefetch, held }), next_id))
}

fn next_id(r: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let next_id = r.varint()?;
    if next_id < MAX_MSG_ID { Ok(next_id) } else { Err(DecodeError::Value("message id")) }
}

/// Reads the messages of a consumer or worker: ascending ids below `next_id`, each with a record of at least `least`
/// bytes.
fn held<T>(
    r: &mut Reader<'_>,
    next_id: u64,
    least: usize,
    mut one: impl FnMut(&mut Reader<'_>, &mut u64) -> Result<T, DecodeError>,
) -> Result<CheckedOut<T>, DecodeError> {
    let mut held = BTreeMap::new();
    let mut last = 0;
    let mut id_above = 0u64;
    for _ in 0..r.count(least)? {
        id_above = id_above.saturating_add(r.varint()?);
        if id_above >= next_id || held.insert(id_above, one(r, &mut last)?).is_some() {
            return Err(DecodeError::Value("message id"));
        }
    }
    Ok(CheckedOut::restore(next_id, held))
}

const WAITING: u8 = 1;
const DRAIN: u8 = 2;
const WITH_UNSENT: u8 = 4;
const WITH_WITHHOLDING: u8 = 8;
/// From version 9: the consumer follows the queue's timeout, and its node's default is stored after its timeout.
const FOLLOWS_TIMEOUT: u8 = 16;
/// From version 10.
const WITH_ISOLATION: u8 = 32;
/// From version 10.
const EXCLUSIVE: u8 = 64;
/// From version 11: the isolation has more than one suspect, or a window above 1.
const WITH_WINDOW: u8 = 128;

fn put_consumer(out: &mut Vec<u8>, consumer: &Consumer) {
    put_varint(out, consumer.common.key.0);
    codec::put_consumer_id(out, &consumer.common.id);
    out.put_u8(match consumer.kind {
        Kind::Subscription => 0,
        Kind::Dequeue => 1,
    });
    codec::put_mode(out, consumer.mode);
    put_zigzag(out, i64::from(consumer.common.priority));
    codec::put_meta(out, &consumer.meta);

    out.put_u8(match consumer.lifecycle {
        Lifecycle::Up => 0,
        Lifecycle::Cancelled => 1,
        Lifecycle::Quiescing => 2,
    });
    let flags = if consumer.waiting { WAITING } else { 0 } | if consumer.drain { DRAIN } else { 0 };
    let flags = flags | if consumer.timeout_source == TimeoutSource::Fixed { 0 } else { FOLLOWS_TIMEOUT };
    let flags = flags | consumer.isolation.as_ref().map_or(0, |_| WITH_ISOLATION);
    let widened = consumer.isolation.as_deref().filter(|at| at.window > 1 || at.first_id != at.last_id);
    let flags = flags | widened.map_or(0, |_| WITH_WINDOW);
    let flags = flags | if consumer.is_exclusive { EXCLUSIVE } else { 0 };
    let withholding = Some(consumer.withholding).filter(|withholding| *withholding != Withholding::default());
    out.put_u8(flags | consumer.unsent.map_or(0, |_| WITH_UNSENT) | withholding.map_or(0, |_| WITH_WITHHOLDING));
    consumer.unsent.into_iter().for_each(|unsent| put_varint(out, unsent.into()));
    withholding.iter().for_each(|withholding| withholding.encode(out));
    if let Some(&Isolation { last_id, until, .. }) = consumer.isolation.as_deref() {
        put_varint(out, last_id);
        put_option(out, until.get());
    }
    if let Some(&Isolation { first_id, window, .. }) = widened {
        put_varint(out, first_id);
        put_varint(out, window.into());
    }
    put_option(out, consumer.suspected);
    put_option(out, consumer.timeout_ms);
    if let TimeoutSource::Queue { default_ms } = consumer.timeout_source {
        put_option(out, default_ms);
    }

    put_varint(out, consumer.timed_out.len() as u64);
    let mut last_id = 0;
    for id in &consumer.timed_out {
        put_varint(out, id - last_id);
        last_id = *id;
    }

    put_varint(out, u64::from(consumer.granted));
    put_varint(out, u64::from(consumer.delivery_count));
    put_varint(out, consumer.held.next_id());
    put_varint(out, consumer.held.len() as u64);
    let mut last = 0;
    let mut last_id = 0;
    for (id, message) in consumer.held.iter() {
        put_varint(out, id - last_id);
        last_id = id;
        put_message(out, &mut last, message);
    }
}

fn isolation(r: &mut Reader<'_>, flags: u8) -> Result<Box<Isolation>, DecodeError> {
    let last_id = r.varint()?;
    let until = When::from(option(r)?);
    let (first_id, window) = if flags & WITH_WINDOW == 0 { (last_id, 1) } else { (r.varint()?, r.u32("window")?) };
    if first_id > last_id || window == 0 {
        return Err(DecodeError::Value("isolation"));
    }
    Ok(Box::new(Isolation { first_id, last_id, window, until }))
}

fn consumer(r: &mut Reader<'_>, bytes: &Bytes) -> Result<Consumer, DecodeError> {
    let key = ConsumerKey(r.varint()?);
    let id = codec::consumer_id(r, bytes)?.detached();
    let kind = if r.flag("consumer kind")? { Kind::Dequeue } else { Kind::Subscription };
    let mode = codec::mode(r)?;
    let priority = r.i32("priority")?;
    let meta = codec::meta(r, bytes)?.detached();

    let lifecycle = match r.u8()? {
        0 => Lifecycle::Up,
        1 => Lifecycle::Cancelled,
        2 => Lifecycle::Quiescing,
        _ => return Err(DecodeError::Value("consumer status")),
    };
    let flags = r.u8()?;
    if flags & (WITH_ISOLATION | WITH_WINDOW) == WITH_WINDOW {
        return Err(DecodeError::Value("consumer flags"));
    }
    let unsent = (flags & WITH_UNSENT != 0).then(|| r.u32("unsent messages")).transpose()?;
    let withholding = (flags & WITH_WITHHOLDING != 0).then(|| Withholding::decode(r)).transpose()?.unwrap_or_default();
    let isolation = (flags & WITH_ISOLATION != 0).then(|| isolation(r, flags)).transpose()?;
    let suspected = option(r)?;
    let timeout_ms = option(r)?;
    let timeout_source = match flags & FOLLOWS_TIMEOUT {
        0 => TimeoutSource::Fixed,
        _ => TimeoutSource::Queue { default_ms: option(r)? },
    };

    let mut timed_out = BTreeSet::new();
    let mut last_id = 0u64;
    for _ in 0..r.count(1)? {
        last_id = last_id.saturating_add(r.varint()?);
        timed_out.insert(last_id);
    }

    let granted = r.u32("credit")?;
    let delivery_count = r.u32("delivery count")?;
    let next_id = next_id(r)?;
    let held = held(r, next_id, 9, |r, last| message(r, bytes, last))?;

    Ok(Consumer {
        common: ConsumerCommon::new(id, key, priority),
        kind,
        mode,
        meta,
        lifecycle,
        waiting: flags & WAITING != 0,
        suspected,
        timeout_ms,
        timeout_source,
        timed_out,
        held,
        granted,
        delivery_count,
        drain: flags & DRAIN != 0,
        unsent,
        withholding,
        is_exclusive: flags & EXCLUSIVE != 0,
        isolation,
    })
}
