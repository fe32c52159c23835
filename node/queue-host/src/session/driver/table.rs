//! A session's [`OrderedStream`]s, one for each queue that it uses, with running totals of their states.
//!
//! A channel may use thousands of queues. After every batch it must know whether any stream is blocked, is waiting or
//! has something to send, without visiting them all. Borrowing a stream mutably subtracts its share from the totals,
//! and the next [`recount`](StreamTable::recount) adds its new share.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use warren_memory::budget::Budget;
use warren_proto::ids::GroupId;
use warren_raft::meter::Charge;

use crate::session::ordered::OrderedStream;

/// The idle streams that a tick visits on average. A session with no more streams than this visits all at each tick.
const IDLE_PER_TICK: usize = 16;

/// How many streams are in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::session) struct Load {
    /// Streams with so many publishes pending that their publisher should wait.
    pub blocked: usize,
    /// Streams with publishes that wait for their queue to be reachable.
    pub holding: usize,
    /// Streams with any operation that has no reply.
    pub busy: usize,
    /// Streams that refuse publishes for the time being.
    pub rejecting: usize,
    /// The number of publishes without a reply in all streams.
    pub publishes: usize,
    /// The memory of those publishes, in bytes.
    pub memory: usize,
    /// The part of `memory` for publishes that were sent and await a reply, a refusal or a timeout.
    pub memory_in_flight: usize,
    /// The memory of the claims of deferred messages that have no reply, in bytes.
    pub claim_bytes: usize,
}

impl Load {
    fn of(stream: &OrderedStream) -> Self {
        let pending = stream.pending();
        let holds_up_publisher = !stream.is_decoupled();
        Load {
            blocked: (holds_up_publisher && pending.is_full()).into(),
            holding: (holds_up_publisher && stream.memory_held() > 0).into(),
            busy: (!pending.is_empty()).into(),
            rejecting: (stream.refusal().is_some() && !stream.is_closed()).into(),
            publishes: pending.publishes(),
            memory: pending.memory(),
            memory_in_flight: pending.memory_in_flight(),
            claim_bytes: pending.commands.claim_bytes(),
        }
    }

    fn combine(self, other: Load, operation: impl Fn(usize, usize) -> usize) -> Self {
        Load {
            blocked: operation(self.blocked, other.blocked),
            holding: operation(self.holding, other.holding),
            busy: operation(self.busy, other.busy),
            rejecting: operation(self.rejecting, other.rejecting),
            publishes: operation(self.publishes, other.publishes),
            memory: operation(self.memory, other.memory),
            memory_in_flight: operation(self.memory_in_flight, other.memory_in_flight),
            claim_bytes: operation(self.claim_bytes, other.claim_bytes),
        }
    }
}

struct Slot {
    stream: OrderedStream,
    /// Charges the stream's publishes in flight to the node's budget.
    in_flight: Charge,
    /// Charges the publishes that wait for an unreachable queue. They have a separate budget, so that they do not slow
    /// traffic to other queues.
    held: Charge,
    /// Whether the sums include this stream.
    is_counted: bool,
    /// Whether it is listed in [`StreamTable::dirty`].
    is_dirty: bool,
    /// Whether it is listed in [`StreamTable::deferred`].
    is_deferred: bool,
    /// Whether it is listed in [`StreamTable::active`].
    is_active: bool,
}

#[derive(Default)]
struct Sums {
    counted: Load,
    /// The streams that were borrowed for a change, and are left out of `counted`.
    changing: Vec<GroupId>,
}

impl Sums {
    /// Takes a stream out of the sums, so that the caller may change it.
    #[inline]
    fn exempt<'a>(&mut self, slot: &'a mut Slot) -> &'a mut OrderedStream {
        if std::mem::take(&mut slot.is_counted) {
            self.counted = self.counted.combine(Load::of(&slot.stream), |sum, part| sum - part);
            self.changing.push(slot.stream.target().group);
        }
        &mut slot.stream
    }
}

/// Invariant: each stream is either counted, in the sums and in the node's budget, or listed as changing. A counted
/// stream with something to transmit is dirty or deferred, so none is forgotten.
#[derive(Default)]
pub(in crate::session) struct StreamTable {
    /// The slots are boxed because a stream is large and the map keeps spare capacity.
    slots: FxHashMap<GroupId, Box<Slot>>,
    sums: Sums,
    /// Streams that have something for the next flush.
    dirty: VecDeque<GroupId>,
    /// Streams whose publishes wait for room in the virtual host's admission window or the node's budget, oldest first.
    deferred: VecDeque<GroupId>,
    /// Streams that have [needed a tick](needs_tick) since the last one.
    active: Vec<GroupId>,
    /// The cost of the last visit to all streams, less what ticks and new streams have paid off since.
    sweep_debt: usize,
}

impl StreamTable {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn get(&self, group: &GroupId) -> Option<&OrderedStream> {
        self.slots.get(group).map(|slot| &slot.stream)
    }

    #[inline]
    pub fn get_mut(&mut self, group: &GroupId) -> Option<&mut OrderedStream> {
        self.slots.get_mut(group).map(|slot| self.sums.exempt(slot))
    }

    #[inline]
    pub fn get_or_insert(
        &mut self,
        group: GroupId,
        budget: &Budget,
        new: impl FnOnce() -> OrderedStream,
    ) -> &mut OrderedStream {
        let slot = self.slots.entry(group).or_insert_with(|| {
            self.sums.changing.push(group);
            // New streams hasten the next sweep, or those to deleted queues could pile up faster than ticks find them.
            self.sweep_debt = self.sweep_debt.saturating_sub(2);
            Box::new(Slot {
                stream: new(),
                in_flight: budget.publishes.charge(0),
                held: budget.held_publishes.charge(0),
                is_counted: false,
                is_dirty: false,
                is_deferred: false,
                is_active: false,
            })
        });
        self.sums.exempt(slot)
    }

    pub fn remove(&mut self, group: &GroupId) -> Option<OrderedStream> {
        // Recounting empties `changing`. A stale entry there would count a later stream to the same queue twice.
        self.recount();
        let stream = self.slots.remove(group)?.stream;
        self.sums.counted = self.sums.counted.combine(Load::of(&stream), |sum, part| sum - part);
        if self.slots.capacity() > 8 * self.slots.len().max(1) {
            self.slots.shrink_to(2 * self.slots.len());
        }
        if self.active.len() > 2 * self.slots.len() {
            self.active.retain(|group| self.slots.contains_key(group));
        }
        Some(stream)
    }

    pub fn values(&self) -> impl Iterator<Item = &OrderedStream> {
        self.slots.values().map(|slot| &slot.stream)
    }

    /// The queue ids of the streams that match `is_wanted`. They are collected so that the caller can change the
    /// session while it iterates.
    pub fn select(&self, is_wanted: impl Fn(&OrderedStream) -> bool) -> Vec<GroupId> {
        self.values().filter(|stream| is_wanted(stream)).map(|stream| stream.target().group).collect()
    }

    /// [`select`](Self::select) among the streams to `groups`.
    pub fn select_among(&self, groups: &[GroupId], is_wanted: impl Fn(&OrderedStream) -> bool) -> Vec<GroupId> {
        groups.iter().copied().filter(|group| self.get(group).is_some_and(&is_wanted)).collect()
    }

    /// The queues that a tick has to visit: those that are `consumed`, and those whose streams [need it](needs_tick).
    /// An idle stream only has to be freed if its queue is deleted, so a sweep over all comes the more rarely the more
    /// there are.
    pub fn begin_tick(&mut self, consumed: impl Iterator<Item = GroupId>) -> Vec<GroupId> {
        self.recount();
        self.active.retain(|group| {
            let Some(slot) = self.slots.get_mut(group) else { return false };
            slot.is_active = needs_tick(&slot.stream);
            slot.is_active
        });

        self.sweep_debt = self.sweep_debt.min(self.slots.len()).saturating_sub(IDLE_PER_TICK);
        if self.sweep_debt == 0 {
            self.sweep_debt = self.slots.len();
            return self.select(|_| true);
        }

        let mut groups: Vec<_> = self.active.iter().copied().chain(consumed).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// The totals over all streams. The cost grows with the number of streams that were changed since the last
    /// [`recount`](Self::recount).
    pub fn load(&self) -> Load {
        let changing = self.sums.changing.iter().filter_map(|group| self.get(group)).map(Load::of);
        changing.fold(self.sums.counted, |sum, part| sum.combine(part, |a, b| a + b))
    }

    /// The publishes without a reply of the streams that have not changed since the last [`recount`](Self::recount).
    pub fn counted_publishes(&self) -> usize {
        self.sums.counted.publishes
    }

    /// Whether a stream that has not changed since the last [`recount`](Self::recount) holds publishes back.
    pub fn is_holding(&self) -> bool {
        self.sums.counted.holding > 0
    }

    /// Brings the sums, the node's budget and the list for the next flush up to date.
    pub fn recount(&mut self) {
        for group in self.sums.changing.drain(..) {
            let Some(slot) = self.slots.get_mut(&group) else { continue };
            debug_assert!(!slot.is_counted, "a stream is listed as changing twice");
            slot.is_counted = true;
            self.sums.counted = self.sums.counted.combine(Load::of(&slot.stream), |a, b| a + b);

            update(&mut slot.in_flight, slot.stream.pending().memory_in_flight());
            update(&mut slot.held, slot.stream.memory_held());

            if !slot.is_dirty && slot.stream.wants_transmit() {
                slot.is_dirty = true;
                self.dirty.push_back(group);
            }
            if !slot.is_active && needs_tick(&slot.stream) {
                slot.is_active = true;
                self.active.push(group);
            }
        }
    }

    /// Whether some stream had something to flush at the last [`recount`](Self::recount).
    pub fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub fn pop_dirty(&mut self) -> Option<GroupId> {
        let group = self.dirty.pop_front()?;
        if let Some(slot) = self.slots.get_mut(&group) {
            slot.is_dirty = false;
        }
        Some(group)
    }

    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Has a stream wait for its turn. One that waits already keeps its place.
    pub fn defer(&mut self, group: GroupId) {
        if let Some(slot) = self.slots.get_mut(&group).filter(|slot| !slot.is_deferred) {
            slot.is_deferred = true;
            self.deferred.push_back(group);
        }
    }

    pub fn first_deferred(&self) -> Option<GroupId> {
        self.deferred.front().copied()
    }

    pub fn pop_deferred(&mut self) {
        if let Some(slot) = self.deferred.pop_front().and_then(|group| self.slots.get_mut(&group)) {
            slot.is_deferred = false;
        }
    }

    pub fn check_invariants(&self) {
        let mut sums = Load::default();
        let mut counted = 0;
        for Slot { stream, in_flight, held, is_dirty, is_deferred, is_active, .. } in
            self.slots.values().map(Box::as_ref).filter(|slot| slot.is_counted)
        {
            sums = sums.combine(Load::of(stream), |a, b| a + b);
            counted += 1;
            assert_eq!(in_flight.bytes(), stream.pending().memory_in_flight(), "wrong charge for publishes in flight");
            assert_eq!(held.bytes(), stream.memory_held(), "wrong charge for held publishes");
            assert!(*is_dirty || *is_deferred || !stream.wants_transmit(), "no flush would transmit a stream");
            assert!(*is_active || !needs_tick(stream), "no tick would visit a stream");
        }

        assert_eq!(self.sums.counted, sums, "the sums differ from the streams");
        assert_eq!(counted + self.sums.changing.len(), self.slots.len(), "a stream is counted twice or not at all");
    }
}

/// Whether a stream waits for a reply, a timeout or its queue's node.
fn needs_tick(stream: &OrderedStream) -> bool {
    !stream.pending().is_empty() || stream.poll_timeout().is_some() || stream.is_home_lost()
}

/// Sets a charge only if its value has changed, because all sessions of the node contend for the same meter.
fn update(charge: &mut Charge, bytes: usize) {
    if bytes != charge.bytes() {
        charge.set(bytes);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::session::fixtures::{GROUP, publish, stream};

    #[test]
    fn the_sums_include_a_stream_while_it_changes_and_not_after_its_removal() {
        let mut streams = StreamTable::default();
        stream(&mut streams).publish(publish(1));
        assert_eq!((streams.load().publishes, streams.counted_publishes()), (1, 0));
        streams.check_invariants();

        streams.recount();
        assert_eq!((streams.load().publishes, streams.counted_publishes()), (1, 1));
        streams.check_invariants();

        stream(&mut streams).publish(publish(2));
        streams.remove(&GROUP);
        assert_eq!(streams.load(), Load::default());
        streams.check_invariants();
    }

    #[test]
    fn a_stream_is_listed_once_for_a_flush_and_once_for_a_turn() {
        let mut streams = StreamTable::default();
        for confirm in 1..=2 {
            stream(&mut streams).publish(publish(confirm));
            streams.recount();
            streams.defer(GROUP);
        }
        assert_eq!((streams.pop_dirty(), streams.pop_dirty()), (Some(GROUP), None));
        streams.check_invariants();

        streams.pop_deferred();
        assert!(!streams.has_deferred());
    }

    #[test]
    fn ticks_visit_busy_and_consumed_queues_always_and_idle_ones_rarely() {
        let mut streams = StreamTable::default();
        stream(&mut streams).publish(publish(1));
        for number in 1..100 * IDLE_PER_TICK as u64 {
            let mut other = StreamTable::default();
            stream(&mut other);
            streams.slots.insert(GroupId(GROUP.0 + number), other.slots.remove(&GROUP).unwrap());
        }

        let consumed = GroupId(GROUP.0 + 1);
        for _ in 0..2 {
            assert_eq!(streams.begin_tick([consumed].into_iter()).len(), streams.len());
            for _ in 1..100 {
                assert_eq!(streams.begin_tick([consumed].into_iter()), [GROUP, consumed]);
            }
        }
    }
}
