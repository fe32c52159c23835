//! The messages of a queue: which are ready in what order, how many there are, and how many bytes.
//!
//! Delivered messages are held by their consumers, and retained dead letters by the [`Dlx`](super::dlx::Dlx). Every
//! message passes through this module on its way there and back, so that the counters are kept in one place.

mod ascending;
mod bands;
mod block;
mod claims;
mod classic_order;
mod deferrals;
mod expiry;
mod fair;
mod fifo;
mod gates;
mod groups;
mod key_set;
mod keys;
mod lazy_index;
mod message;
mod optional;
mod packed;
mod pending;
mod schedule_ids;
mod selected;
mod throttle;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use warren_proto::ids::{MachineVersion, Reference};

use super::config::{DelayedRetry, PriorityMode, RetryOn};
use super::handling::Key;
use super::poison::{POISON_PAUSE_MS, SUSPECT_CRASHES};
use super::state::Meta;
use crate::defect::{Defect, broken};

pub use crate::annotations::Annotations;
pub(super) use bands::{Bands, MAX_PRIORITY};
pub use block::Block;
pub(super) use block::Cursor;
use block::RecordTotals;
use deferrals::Deferral;
pub(super) use deferrals::{Deferrals, Progress};
pub(super) use fair::Place;
use fifo::IndexedFifo;
pub(super) use gates::Gates;
pub(crate) use keys::Keys;
use lazy_index::LazyIndex;
pub(super) use message::{Message, When};
pub(super) use optional::OptionalState;
pub(super) use packed::{Encoded, PackedFifo};
pub(super) use pending::Pending;

/// Log bytes that a dead enqueue frees beyond its body.
const ENQUEUE_OVERHEAD: u64 = 256;

/// Whether a container is so empty that it should give memory back.
fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 4096.max(8 * len)
}

/// How a message is requeued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReturnRule {
    pub failed: bool,
    pub limit: Option<u32>,
    pub compare: Compare,
    pub retry: Option<DelayedRetry>,
    /// When the consumer wants it to be ready again; wins over `retry`.
    pub deliver_at: Option<u64>,
    /// The digest of the token by which it can be claimed until `deliver_at`. The queue must have its gates.
    pub token: Option<Key>,
    /// See [`Options::requeues_to_back`](super::Options::requeues_to_back).
    pub to_back: bool,
    /// Whether its consumer has ended, and that counts towards making it a [suspect](super::poison).
    pub crashed: bool,
    /// See [`Config::keeps_poison`](super::Config::keeps_poison).
    pub keeps_poison: bool,
    pub now_ms: u64,
}

/// The count that the delivery limit looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compare {
    /// Version 1.
    Acquired,
    /// From version 2.
    Deliveries,
}

impl ReturnRule {
    /// Whether the message, with its return counted, has come back too often.
    fn exceeded(&self, message: &Message) -> bool {
        let count = match self.compare {
            Compare::Acquired => message.acquired_count,
            Compare::Deliveries => message.delivery_count,
        };
        self.limit.is_some_and(|limit| count + u32::from(broken(Defect::LimitTooLow)) > limit)
    }

    /// When the message is to be ready again, if not at once.
    fn ready_at(&self, message: &Message) -> Option<u64> {
        if let Some(at) = self.deliver_at {
            return Some(at).filter(|at| *at > self.now_ms);
        }

        let retry = self.retry.filter(|retry| match retry.on {
            RetryOn::All => true,
            RetryOn::Failed => self.failed,
            RetryOn::Returned => !self.failed,
        })?;
        let delay = retry.min_ms.saturating_mul(u64::from(message.delivery_count.max(1))).min(retry.max_ms);
        (delay > 0).then(|| self.now_ms.saturating_add(delay))
    }
}

/// Numbers of messages and bytes of their bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Totals {
    pub held: u64,
    pub ready_bytes: u64,
    pub delayed_bytes: u64,
    pub held_bytes: u64,
}

/// Messages that nobody holds, and the counters of those that consumers hold.
#[derive(Debug, Default)]
pub(super) struct Messages {
    /// Never handed out.
    bands: Bands,
    /// Requeued, in the order of their return; served before the bands.
    returns: IndexedFifo<Message>,
    /// Requeued and not ready before their time.
    delayed: BTreeMap<(u64, Reference), Message>,
    /// The due time of each delayed message, by reference. Snapshots do not store it.
    delayed_index: LazyIndex<u64>,
    gates: Option<Box<Gates>>,
    totals: Totals,
    /// How many messages in `bands` and `returns` have an expiry time. It is recounted when a snapshot is read.
    expiring: u64,
    /// An estimate of the log bytes that a new snapshot would free. Members may differ in it.
    reclaimable: u64,
    /// Whether the current command has left `returns` of a mirrored queue out of order. It is false between commands.
    unsorted: bool,
    /// Whether the last command's version is below 10. Snapshots do not store this, so it is false after a restore, which
    /// at worst sets one needless timer.
    expires_only_heads: bool,
    /// The poison messages of a queue that keeps them, also those that consumers hold. It only feeds reports, and is
    /// rebuilt when a snapshot is read.
    poison: BTreeSet<Reference>,
}

impl Messages {
    /// As decoded from a snapshot: what consumers hold is added with [`restore_held`](Self::restore_held).
    pub fn restore(bands: Bands, returns: VecDeque<Message>, delayed: BTreeMap<(u64, Reference), Message>) -> Self {
        let mut ready = RecordTotals::default();
        bands.iter().for_each(|(_, fifo)| ready.add(fifo.totals()));
        let unpacked = bands.admitted().map(|(.., message)| message).chain(&returns);
        unpacked.for_each(|message| ready.count(message.size, message.expiry));

        let totals = Totals {
            ready_bytes: ready.body_bytes,
            delayed_bytes: delayed.values().map(|m| u64::from(m.size)).sum(),
            ..Totals::default()
        };
        let expiring = ready.expiring;
        Messages { bands, returns: returns.into(), delayed, totals, expiring, ..Messages::default() }
    }

    pub fn restore_held(&mut self, message: &Message) {
        self.totals.held += 1;
        self.totals.held_bytes += u64::from(message.size);
    }

    pub fn ready(&self) -> u64 {
        (self.bands.len() + self.returns.len()) as u64
    }

    /// The number of messages that no consumer holds, ready or not.
    pub fn waiting(&self) -> u64 {
        self.ready() + self.delayed.len() as u64 + self.gates().map_or(0, Gates::len)
    }

    /// Bytes of the same.
    pub fn waiting_bytes(&self) -> u64 {
        self.totals.ready_bytes + self.totals.delayed_bytes + self.gates().map_or(0, Gates::bytes)
    }

    /// Bytes of memory, with the messages that consumers hold.
    pub fn memory(&self) -> usize {
        let unpacked = self.delayed.len() + self.totals.held as usize;
        let lists = self.bands.memory() + self.returns.memory() + self.delayed_index.memory();
        lists + unpacked * size_of::<Message>() + self.gates().map_or(0, Gates::memory)
    }

    /// The part of that for delays and groups.
    pub fn delay_and_group_memory(&self) -> usize {
        let retries = self.delayed.len() * size_of::<Message>() + self.delayed_index.memory();
        retries + self.bands.admitted_memory() + self.gates().map_or(0, Gates::message_memory)
    }

    /// The messages that wait at a gate, or did so and are in a band now.
    pub fn gated_references(&self) -> impl Iterator<Item = Reference> + '_ {
        let pending = self.gates().into_iter().flat_map(Gates::messages).map(|pending| pending.reference);
        pending.chain(self.bands.admitted().map(|(.., message)| message.reference))
    }

    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    pub fn bands(&self) -> &Bands {
        &self.bands
    }

    pub fn shorten_blocks(&mut self, block_len: usize) {
        self.bands.shorten_blocks(block_len);
    }

    pub fn set_priority_mode(&mut self, mode: PriorityMode) {
        self.bands.mode = mode;
    }

    pub fn returns(&self) -> &IndexedFifo<Message> {
        &self.returns
    }

    pub fn delayed(&self) -> &BTreeMap<(u64, Reference), Message> {
        &self.delayed
    }

    #[allow(clippy::too_many_arguments)]
    pub fn enqueue(
        &mut self,
        priority: Option<u8>,
        version: MachineVersion,
        reference: Reference,
        size: u32,
        carried: u32,
        expiry: When,
    ) {
        self.bands.push(priority, version, reference, size, carried, expiry);
        self.totals.ready_bytes += u64::from(size);
        self.expiring += u64::from(expiry != When::NEVER);
    }

    /// Counts a publish that was not enqueued as reclaimable.
    pub fn refused(&mut self, size: u32) {
        self.reclaimed(u64::from(size) + ENQUEUE_OVERHEAD);
    }

    /// The messages that may be handed out next, as far as they may have been delivered before.
    pub fn requeued_heads(&self) -> impl Iterator<Item = &Message> {
        let returned = self.returns.front();
        returned.into_iter().chain(self.bands.admitted_heads().filter(move |_| returned.is_none()))
    }

    /// Hands out the next message: the caller holds it from here on.
    pub fn take(&mut self, version: MachineVersion) -> Option<Message> {
        let message = self.take_ready(version)?;
        self.totals.held_bytes += u64::from(message.size);
        self.totals.held += 1;
        self.handed_out(message.reference);
        Some(message)
    }

    /// Takes the next message out of the queue.
    pub fn take_ready(&mut self, version: MachineVersion) -> Option<Message> {
        let message = match self.bands.max_priority {
            Some(1..) => self.take_by_priority(version)?,
            Some(0) | None => self.returns.pop_front().or_else(|| self.bands.take(version))?,
        };
        self.uncount_ready(&message);
        Some(message)
    }

    /// Takes the message that makes room for others out of the queue: one of the longest fair group, or else the next
    /// one, or else one that is not ready.
    pub fn take_dropped(&mut self, version: MachineVersion) -> Option<Message> {
        if let Some(message) = self.gates.as_mut().and_then(|gates| gates.optional.fair.take_from_longest()) {
            return Some(message);
        }
        if broken(Defect::DropPassesReturns)
            && let Some(message) = self.bands.take(version)
        {
            self.uncount_ready(&message);
            return Some(message);
        }
        self.take_ready(version).or_else(|| self.take_delayed()).or_else(|| self.gates.as_mut()?.take_dropped())
    }

    /// Takes a message out of the queue that has expired and is at a head: of the returned ones, then of the bands from
    /// the highest to the lowest.
    pub fn take_expired(&mut self, now_ms: u64) -> Option<Message> {
        if self.expiring == 0 {
            return None;
        }
        let message = match self.returns.pop_front_if(|m| m.expiry.is_past(now_ms)) {
            Some(message) => message,
            None => self.bands.take_expired(now_ms)?,
        };
        self.uncount_ready(&message);
        Some(message)
    }

    /// Takes the delayed message out of the queue that would be ready first.
    pub fn take_delayed(&mut self) -> Option<Message> {
        let first = match broken(Defect::LateCountsUp) {
            true => self.delayed.keys().copied().min_by_key(|(_, reference)| *reference)?,
            false => *self.delayed.first_key_value()?.0,
        };
        self.remove_delayed(first)
    }

    fn remove_delayed(&mut self, key: (u64, Reference)) -> Option<Message> {
        let message = self.delayed.remove(&key)?;
        self.delayed_index.remove(message.reference);
        if let Some(gates) = &mut self.gates {
            gates.deferrals.remove(message.reference);
        }
        self.totals.delayed_bytes -= u64::from(message.size);
        Some(message)
    }

    /// Takes a message out of the counts of ready ones.
    fn uncount_ready(&mut self, message: &Message) {
        self.totals.ready_bytes -= u64::from(message.size);
        self.expiring -= u64::from(message.expiry != When::NEVER);
    }

    /// Takes the first delayed message out of the queue, if its time has come by `now_ms`.
    pub fn take_due(&mut self, now_ms: u64) -> Option<Message> {
        let ((at, _), _) = self.delayed.first_key_value()?;
        if *at <= now_ms { self.take_delayed() } else { None }
    }

    /// When something has to be done: a message expires, or a delayed one gets ready.
    pub fn next_due(&self) -> Option<u64> {
        let expiry = match self.expiring {
            0 => None,
            _ => self.returns.front().and_then(|m| m.expiry.get()).into_iter().chain(self.bands.next_expiry()).min(),
        };
        let delayed = self.delayed.first_key_value().map(|((at, _), _)| *at);
        expiry.into_iter().chain(self.next_sweep()).chain(delayed).chain(self.gates().and_then(Gates::next_due)).min()
    }

    /// A held message is gone for good.
    pub fn release(&mut self, message: &Message) {
        self.uncount_held(message);
        self.reclaim_message(message);
        self.depart(message.reference);
    }

    /// Takes a message out of the counts of held ones. The caller decides where it goes.
    pub fn uncount_held(&mut self, message: &Message) {
        self.totals.held_bytes -= u64::from(message.size);
        self.totals.held -= 1;
    }

    /// Counts a message's bytes in the log as reclaimable, once nothing refers to it.
    pub fn reclaim_message(&mut self, message: &Message) {
        self.reclaimed(u64::from(message.size) + ENQUEUE_OVERHEAD);
    }

    /// Requeues a held message. One that exceeds the delivery limit is returned instead, for the caller to dead-letter.
    pub fn requeue(&mut self, mut message: Message, rule: &ReturnRule) -> Option<Message> {
        self.uncount_held(&message);
        message.deadline = When::NEVER;
        message.count(rule.failed);
        if rule.exceeded(&message) {
            return Some(message);
        }
        if broken(Defect::ReturnLost) {
            return None;
        }

        message.set_crashes(if rule.crashed { message.crashes().saturating_add(1) } else { 0 });
        let mut ready_at = rule.ready_at(&message);
        if rule.keeps_poison && message.is_poison() {
            self.poison.insert(message.reference);
            // A time that the consumer has chosen stands, however soon it is.
            if rule.failed && rule.deliver_at.and(ready_at).is_none() {
                ready_at = ready_at.max(Some(rule.now_ms.saturating_add(POISON_PAUSE_MS)));
            }
        }

        if let Some((token, due_ms)) = rule.token.zip(rule.deliver_at.and(ready_at))
            && let Some(gates) = &mut self.gates
        {
            gates.deferrals.insert(message.reference, Deferral { token, due_ms, claim: None });
        }

        if rule.to_back
            && ready_at.is_none()
            && let Some(gates) = self.gates().filter(|gates| gates.group_of(message.reference).is_none())
        {
            self.admit(self.bands.band_of(None), gates.applying, message);
        } else if !self.block_again(&message, ready_at) {
            self.push_returned_at(ready_at, message);
        }
        None
    }

    fn push_returned_at(&mut self, ready_at: Option<u64>, message: Message) {
        match ready_at {
            Some(at) => {
                let reference = message.reference;
                self.leave_line_for_retry(reference);
                self.totals.delayed_bytes += u64::from(message.size);
                self.delayed_index.insert(reference, || at);
                self.delayed.insert((at, reference), message);
                self.resume_claim(reference);
            }
            None => self.push_returned(message),
        }
    }

    /// Puts a message behind the returned ones, or back into its fair group.
    pub fn push_returned(&mut self, message: Message) {
        let Some(message) = self.rejoin_line(message) else { return };
        self.totals.ready_bytes += u64::from(message.size);
        self.expiring += u64::from(message.expiry != When::NEVER);
        if broken(Defect::ReturnToLane) {
            let carried = message.carried();
            let expiry = message.expiry;
            return self.bands.push(None, MachineVersion(2), message.reference, message.size, carried, expiry);
        }
        match self.bands.max_priority {
            Some(_) => self.return_in_order(message),
            // A suspect may have been delivered alone, and must not fall behind the neighbours that waited meanwhile.
            None if message.crashes() >= SUSPECT_CRASHES => self.returns.insert_behind_older(message),
            None => self.returns.push_back(message),
        }
    }

    /// Puts a message behind all ready ones of the default priority or a lower one, or back into its fair group.
    pub fn push_last(&mut self, meta: &Meta, message: Message) {
        // A snapshot stores admitted messages only for a queue that has gates.
        self.gates_or_insert(meta);
        let Some(message) = self.rejoin_line(message) else { return };
        let band = self.bands.lengths().map(|(priority, _)| priority).fold(self.bands.band_of(None), u8::min);
        self.admit(band, meta.reference, message);
    }

    pub fn poison_len(&self) -> u64 {
        self.poison.len() as u64
    }

    pub fn set_poison(&mut self, poison: BTreeSet<Reference>) {
        self.poison = poison;
    }

    /// Drops all that is ready. Returns how many.
    pub fn purge(&mut self) -> u64 {
        let count = self.ready();
        self.reclaimed(self.totals.ready_bytes + count * ENQUEUE_OVERHEAD);
        self.bands.clear();
        self.returns = IndexedFifo::default();
        self.totals.ready_bytes = 0;
        self.expiring = 0;
        count
    }

    /// Drops all that is delayed. Returns how many.
    pub fn purge_delayed(&mut self) -> u64 {
        let count = self.delayed.len() as u64;
        self.reclaimed(self.totals.delayed_bytes + count * ENQUEUE_OVERHEAD);
        self.delayed.clear();
        self.delayed_index = LazyIndex::default();
        self.totals.delayed_bytes = 0;
        count
    }

    pub fn reclaimed(&mut self, bytes: u64) {
        self.reclaimable = self.reclaimable.saturating_add(bytes);
    }

    pub fn reclaimable(&self) -> u64 {
        self.reclaimable
    }

    pub fn reset_reclaimable(&mut self) {
        self.reclaimable = 0;
    }

    /// How many ready messages have an expiry time.
    pub fn expiring(&self) -> u64 {
        self.expiring
    }
}
