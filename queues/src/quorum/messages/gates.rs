//! The *gates* that a publish passes before it is ready, in this order: deduplication, the wait behind earlier messages
//! of its group, and its delay.

use std::collections::BTreeSet;

use warren_proto::ids::Reference;

use super::deferrals::{Deferral, Deferrals};
use super::fair::{LineId, Place};
use super::groups::Groups;
use super::keys::Keys;
use super::lazy_index::{Index, LazyIndex};
use super::optional::OptionalState;
use super::schedule_ids::Named;
use super::{ENQUEUE_OVERHEAD, Message, Messages, Pending, When};
use crate::quorum::handling::{Deduplication, Features, Handling, Key};
use crate::quorum::options::Schedule;
use crate::quorum::state::Meta;
use crate::quorum::version::{MV5, MV10};
use crate::selection::{Page, Selection};
use crate::wire::{DecodeError, Reader};

/// The state of versions 4, 6 and 9. A queue has none until it uses one of the gates.
#[derive(Debug, Default)]
pub(in crate::quorum) struct Gates {
    pub features: Features,
    pub keys: Keys,
    pub groups: Groups,
    pub optional: OptionalState,
    pub deferrals: Deferrals,
    /// Waiting only for their time.
    pub scheduled: BTreeSet<Pending>,
    pub scheduled_bytes: u64,
    /// The due time of each scheduled message, by reference. Snapshots do not store it.
    scheduled_index: LazyIndex<u64>,
    /// The time and reference of the command that is being applied. Snapshots do not store them.
    pub(super) now_ms: u64,
    pub(super) applying: Reference,
    /// Whether that command's version is below 5, where a blocked message expires only once its turn has come.
    /// Snapshots do not store this, so it is false after a restore, which at worst sets one needless timer.
    keeps_expired: bool,
}

impl Gates {
    /// The gates of a queue that only deduplicates.
    pub fn with_keys(rules: Deduplication, keys: Keys) -> Self {
        Gates { features: Features { deduplication: Some(rules), ..Features::default() }, keys, ..Gates::default() }
    }

    /// The messages that are scheduled or blocked.
    pub fn messages(&self) -> impl Iterator<Item = Pending> + '_ {
        let outline = |message: &Message| Pending { size: message.size, ..Pending::key(0, message.reference) };
        self.never_ready().copied().chain(self.optional.fair.messages().map(outline))
    }

    /// The messages that are scheduled, or blocked in an ordered group.
    pub fn never_ready(&self) -> impl Iterator<Item = &Pending> {
        self.scheduled.iter().chain(self.groups.messages())
    }

    /// The number of messages that are blocked in groups of either kind.
    pub fn blocked(&self) -> u64 {
        self.groups.blocked + self.optional.fair.blocked()
    }

    pub fn blocked_bytes(&self) -> u64 {
        self.groups.blocked_bytes + self.optional.fair.blocked_bytes()
    }

    /// The group of a head, or of any message in a fair group.
    pub fn group_of(&self, reference: Reference) -> Option<u64> {
        self.groups.of(reference).or_else(|| self.optional.fair.group_of(reference))
    }

    /// Whether neither a pause nor the delivery rate holds the next delivery back.
    #[inline]
    pub fn allows_delivery(&self) -> bool {
        !self.features.pause.is_paused() && self.optional.allows_delivery(self.now_ms)
    }

    pub fn len(&self) -> u64 {
        self.scheduled.len() as u64 + self.blocked()
    }

    pub fn bytes(&self) -> u64 {
        self.scheduled_bytes + self.blocked_bytes()
    }

    pub fn memory(&self) -> usize {
        self.message_memory() + (self.keys.len() * Deduplication::KEY_BYTES) as usize
    }

    /// The memory of the scheduled messages, their ids, the deferral tokens and the groups, without the deduplication keys.
    pub fn message_memory(&self) -> usize {
        // Count each scheduled message twice, because a B-tree's nodes stay half empty when keys are inserted in
        // ascending order.
        let scheduled = self.scheduled.len() * 2 * size_of::<Pending>() + self.scheduled_index.memory();
        let names = self.optional.ids.memory() + self.deferrals.memory();
        scheduled + names + self.groups.memory() + self.optional.fair.memory()
    }

    pub fn next_due(&self) -> Option<u64> {
        let scheduled = self.scheduled.first().map(|first| first.not_before_ms);
        let expiry = self.groups.next_expiry().filter(|_| !self.keeps_expired);
        [scheduled, expiry, self.optional.fair.next_expiry(), self.keys.next_sweep()].into_iter().flatten().min()
    }

    fn begin(&mut self, meta: &Meta) {
        self.now_ms = meta.ts_ms;
        self.applying = meta.reference;
        self.keeps_expired = meta.version < MV5;
    }

    fn schedule(&mut self, pending: Pending) {
        self.scheduled_bytes += u64::from(pending.size);
        self.scheduled_index.insert(pending.reference, || pending.not_before_ms);
        self.scheduled.insert(pending);
    }

    fn take_scheduled(&mut self) -> Option<Pending> {
        self.scheduled.pop_first().inspect(|first| self.unscheduled(first))
    }

    /// Takes the message with this schedule id, unless it is due.
    pub(super) fn take_named(&mut self, id: &Key) -> Option<Pending> {
        let (reference, Named { due_ms, group, .. }) = self.optional.ids.waiting(id, self.now_ms)?;
        let scheduled = self.scheduled.take(&Pending::key(due_ms, reference));
        scheduled.inspect(|pending| self.unscheduled(pending)).or_else(|| self.groups.remove(group, reference))
    }

    fn unscheduled(&mut self, pending: &Pending) {
        self.scheduled_bytes -= u64::from(pending.size);
        self.scheduled_index.remove(pending.reference);
    }

    pub(super) fn scheduled_index(&self) -> &Index<u64> {
        let all = self.scheduled.iter().map(|pending| (pending.reference, pending.not_before_ms));
        self.scheduled_index.get_or_build(self.scheduled.len(), all)
    }

    /// Offers the scheduled and the blocked messages to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        let read = |reference, at: &u64| self.scheduled.get(&Pending::key(*at, reference)).map(Pending::message);
        self.scheduled_index().fill(page, read);
        self.groups.fill(page);
        self.optional.fair.fill(page);
    }

    /// Removes those of the selected messages that are scheduled or blocked.
    pub fn delete(&mut self, selection: &Selection) -> Vec<Message> {
        let mut deleted = self.groups.delete(selection);
        deleted.extend(selection.references().filter_map(|reference| {
            let at = *self.scheduled_index().get(reference)?;
            self.scheduled.take(&Pending::key(at, reference)).inspect(|pending| self.unscheduled(pending))
        }));
        deleted.iter().map(Pending::message).chain(self.optional.fair.delete(selection)).collect()
    }

    /// Takes a message to make room for others: the one that is due first, or else a blocked one.
    pub fn take_dropped(&mut self) -> Option<Message> {
        self.take_scheduled().map(|pending| pending.message()).or_else(|| self.groups.take_blocked())
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.features.encode(out);
        self.keys.encode(out);
        self.groups.encode(out);
        Pending::encode_list(out, self.scheduled.len(), self.scheduled.iter());
    }

    pub fn decode(r: &mut Reader<'_>, applied: Reference) -> Result<Self, DecodeError> {
        let features = Features::decode(r)?;
        let keys = Keys::decode(r, applied)?;
        let groups = Groups::decode(r)?;
        let mut gates = Gates { features, keys, groups, ..Gates::default() };
        Pending::decode_list(r, |pending| gates.schedule(pending))?;
        Ok(gates)
    }
}

impl Messages {
    pub fn gates(&self) -> Option<&Gates> {
        self.gates.as_deref()
    }

    pub fn restore_gates(&mut self, gates: Gates) {
        self.gates = Some(Box::new(gates));
    }

    pub(super) fn gates_or_insert(&mut self, meta: &Meta) -> &mut Gates {
        self.gates.get_or_insert_with(|| {
            let mut gates = Box::<Gates>::default();
            gates.begin(meta);
            gates
        })
    }

    /// Comes before each command, so that no publish is dropped for a key that has expired.
    #[inline]
    pub fn begin(&mut self, meta: &Meta) {
        self.expires_only_heads = meta.version < MV10;
        if let Some(gates) = &mut self.gates {
            gates.begin(meta);
            gates.keys.expire(meta.ts_ms);
        }
    }

    pub fn set_features(&mut self, meta: &Meta, features: Features) {
        let gates = self.gates_or_insert(meta);
        gates.features = Features { pause: features.pause.max(gates.features.pause), ..features };
        match features.deduplication {
            Some(deduplication) => gates.keys.shrink_to(deduplication.max_keys),
            None => gates.keys.clear(),
        }
    }

    /// Passes a new message through the gates: it is dropped as a duplicate, blocked, scheduled or made ready. A delayed
    /// one gets the token of its `schedule`, or its id unless another message waits under that.
    pub fn enqueue_gated(&mut self, meta: &Meta, pending: Pending, handling: &Handling, schedule: Option<Schedule>) {
        let Pending { reference, size, carried, expiry, priority, not_before_ms } = pending;
        let is_delayed = not_before_ms > meta.ts_ms;
        let band = self.bands.band_of(priority);
        let gates = self.gates_or_insert(meta);

        if let Some((key, deduplication)) = handling.key.zip(gates.features.deduplication) {
            let until_ms = meta.ts_ms.saturating_add(handling.key_ttl_ms.unwrap_or(deduplication.ttl_ms));
            if !gates.keys.insert(key, reference, until_ms) {
                return self.refused(size);
            }
            gates.keys.evict_beyond(deduplication.max_keys);
        }

        if let Some(Schedule::Deferred(token)) = schedule.filter(|_| is_delayed) {
            gates.deferrals.insert(reference, Deferral { token, due_ms: not_before_ms, claim: None });
        }
        let id = schedule.and_then(Schedule::own_id);
        if let Some(id) = id.filter(|id| is_delayed && gates.optional.ids.waiting(id, meta.ts_ms).is_none()) {
            let named = Named { id, due_ms: not_before_ms, group: handling.group.unwrap_or(0) };
            gates.optional.ids.insert(reference, named);
        }

        if let Some(group) = handling.group {
            let line = LineId { group, band };
            if !gates.optional.options.is_fair() {
                // A message behind an earlier one of its group waits until the earlier one has left.
                if !gates.groups.join(group, pending) {
                    return;
                }
            } else if is_delayed {
                gates.optional.fair.add(reference, line, Place::Delayed);
            } else {
                return self.join_line(line, pending.message());
            }
        }

        if is_delayed {
            self.delay(pending);
        } else {
            self.enqueue(priority, meta.version, reference, size, carried, expiry);
        }
    }

    /// Keeps a message that was never ready until its time. One that another queue had deferred waits among the delayed
    /// retries, as it did there.
    fn delay(&mut self, pending: Pending) {
        if self.token_of(pending.reference).is_some() {
            self.push_returned_at(Some(pending.not_before_ms), pending.message());
        } else if let Some(gates) = &mut self.gates {
            gates.schedule(pending);
        }
    }

    /// Makes the first scheduled message ready if its time has come, and returns whether it did.
    pub fn admit_due(&mut self, meta: &Meta) -> bool {
        let Some(gates) = &mut self.gates else { return false };
        let is_due = gates.scheduled.first().is_some_and(|first| first.not_before_ms <= meta.ts_ms);
        let Some(mut due) = is_due.then(|| gates.take_scheduled()).flatten() else { return false };

        // Extend the expiry by the time that the message is overdue. Otherwise a late timer or an outage could expire a
        // message that was never available to consumers.
        due.expiry = When::from(due.expiry.get().map(|at| at.saturating_add(meta.ts_ms - due.not_before_ms)));
        gates.optional.ids.remove(due.reference);
        if let Some(message) = self.rejoin_line(due.message()) {
            self.admit(self.bands.band_of(due.priority), meta.reference, message);
        }
        true
    }

    /// Takes an expired message out of its group, where it would count for the length limit while the group is stuck.
    #[inline]
    pub fn take_expired_blocked(&mut self) -> Option<Message> {
        let gates = self.gates.as_mut().filter(|gates| !gates.keeps_expired)?;
        gates.groups.take_expired(gates.now_ms).or_else(|| gates.optional.fair.take_expired(gates.now_ms))
    }

    /// Puts a message at the end of a band, as if the command at `position` had published it.
    pub fn admit(&mut self, band: u8, position: Reference, message: Message) {
        self.totals.ready_bytes += u64::from(message.size);
        self.expiring += u64::from(message.expiry != When::NEVER);
        self.bands.admit(band, position, message);
    }

    /// A message has left the queue, consumed or not: its key may expire, its id and token are free, and its group goes on.
    #[inline]
    pub fn depart(&mut self, reference: Reference) {
        self.poison.remove(&reference);
        let Some(gates) = &mut self.gates else { return };
        gates.keys.depart(reference, gates.now_ms);
        gates.optional.ids.remove(reference);
        gates.deferrals.remove(reference);
        match gates.optional.fair.remove(reference) {
            Some(line) => self.admit_offers(line.group),
            None => self.advance_group(reference),
        }
    }

    fn advance_group(&mut self, head: Reference) {
        let Some(gates) = &mut self.gates else { return };
        let Some(next) = gates.groups.depart(head) else { return };
        let position = gates.applying;
        let due = Some(next.not_before_ms).filter(|due| *due > gates.now_ms);
        if due.is_none() {
            gates.optional.ids.remove(next.reference);
            gates.deferrals.remove(next.reference);
        }

        match gates.groups.requeued.remove(&next.reference) {
            Some(message) => self.push_returned_at(due, message),
            None if due.is_some() => self.delay(next),
            // The group's next message goes behind all ready messages, so groups take turns however long one of them
            // is.
            None => self.admit(self.bands.band_of(next.priority), position, next.message()),
        }
    }

    /// Takes back a message that has left the queue: the caller holds it from here on.
    pub fn hold_again(&mut self, message: &Message, group: Option<u64>) {
        self.restore_held(message);
        let Some((gates, group)) = self.gates.as_mut().zip(group) else { return };
        if gates.optional.options.is_fair() {
            gates.optional.fair.add(message.reference, LineId { group, band: self.bands.band_of(None) }, Place::Held);
        } else {
            gates.groups.add_head(message.reference, group);
        }
    }

    /// Returns whether a requeued message now waits in its group, for others that were delivered with it.
    pub(super) fn block_again(&mut self, message: &Message, ready_at: Option<u64>) -> bool {
        let Some(gates) = &mut self.gates else { return false };
        let is_blocked = gates.groups.block_again(message, ready_at.unwrap_or(0));
        if is_blocked {
            self.advance_group(message.reference);
        }
        is_blocked
    }

    /// The group of a message that is being delivered, and how many may follow it. A redelivery comes alone, so that a
    /// poison message does not use up the delivery limit of others.
    #[inline]
    pub fn followers(&self, head: &Message) -> Option<(u64, u16)> {
        let gates = self.gates().filter(|gates| gates.features.group_followers > 0 && head.acquired_count == 0)?;
        Some((gates.groups.of(head.reference)?, gates.features.group_followers))
    }

    /// Hands out a group's next message: the holder of its head holds it from here on.
    pub fn take_follower(&mut self, group: u64) -> Option<Message> {
        let gates = self.gates.as_mut().filter(|gates| gates.allows_delivery())?;
        let message = gates.groups.take_follower(group, gates.now_ms)?.message();
        gates.optional.ids.remove(message.reference);
        gates.deferrals.remove(message.reference);
        gates.optional.count_delivery(gates.now_ms);
        self.restore_held(&message);
        Some(message)
    }

    /// Drops what is scheduled or blocked, and returns how many. Of the other messages, only those `held` are left.
    pub fn purge_gated(&mut self, held: impl Iterator<Item = Reference>) -> u64 {
        let Some(gates) = &mut self.gates else { return 0 };
        let count = gates.len();
        let bytes = gates.bytes();
        let held = BTreeSet::from_iter(held);

        gates.scheduled = BTreeSet::new();
        gates.scheduled_bytes = 0;
        gates.scheduled_index = LazyIndex::default();
        gates.groups.purge(|head| held.contains(head));
        gates.optional.fair.purge();
        gates.optional.ids.clear();
        gates.deferrals = gates.deferrals.without_messages();

        let purged: Vec<Reference> = gates.keys.references().filter(|reference| !held.contains(reference)).collect();
        purged.into_iter().for_each(|reference| gates.keys.depart(reference, gates.now_ms));
        self.reclaimed(bytes + count * ENQUEUE_OVERHEAD);
        count
    }
}
