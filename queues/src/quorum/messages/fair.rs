//! The groups of a fair queue, which take turns in a round robin.
//!
//! A group has a *line* for each priority, and each line *offers* one message at a time to the band of that priority.
//! When a consumer takes that message, the line offers its next one at the end of the band. The band thus is the round
//! robin, and dispatch never has to skip a message. All other messages of a line are *blocked* in its backlog.
//!
//! Offered, reserved and held messages are *active*, and a group has no more of them than its concurrency. A delayed message is
//! neither active nor blocked, and a requeued one goes back into its line, so neither holds up its group or others.

#![allow(clippy::disallowed_types, reason = "clients choose the keys, so the maps need a seed; listings are sorted")]

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::{BufMut, Bytes};
use smallvec::SmallVec;
use warren_proto::ids::Reference;

use super::ascending::AscendingMap;
use super::bands::MAX_PRIORITY;
use super::lazy_index::{Index, LazyIndex};
use super::message::{Message, When};
use crate::quorum::snapshot::{message, put_message};
use crate::selection::{Page, Selection};
use crate::wire::{DecodeError, Reader, put_varint};

/// The memory of a group with one line, in a map that is partly empty, and of that line's smallest buffer.
const GROUP_BYTES: usize = 400;
/// The memory of an entry in the map of members or in that of expiry times.
const ENTRY_BYTES: usize = 48;
const BLOCKED_BYTES: usize = size_of::<(Reference, Option<Message>)>();

type Map<K, V> = HashMap<K, V, foldhash::fast::RandomState>;

/// Names a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::quorum) struct LineId {
    pub group: u64,
    pub band: u8,
}

/// Where a group's message is while it is not blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::quorum) enum Place {
    /// It waits for its time, or for a retry.
    Delayed = 0,
    /// It is in a band.
    Offered = 1,
    /// A consumer has it.
    Held = 2,
    /// It is deferred, and waits only for the consumer that has claimed it. From version 9.
    Reserved = 3,
}

#[derive(Debug)]
struct WaitingLine {
    band: u8,
    has_offer: bool,
    backlog: AscendingMap<Reference, Message>,
}

#[derive(Debug, Default)]
struct Group {
    active: u32,
    blocked: u64,
    blocked_bytes: u64,
    /// By descending band.
    lines: SmallVec<WaitingLine, 1>,
}

/// After a change to a group, the caller takes its [offers](Self::next_offer). Between commands, no group has one left.
#[derive(Debug, Default)]
pub(in crate::quorum) struct FairGroups {
    /// The groups that have active or blocked messages.
    by_id: Map<u64, Group>,
    /// The messages that belong to a group and are not blocked.
    members: Map<Reference, (LineId, Place)>,
    /// The blocked messages that can expire, by expiry time.
    expiring: BTreeMap<(u64, Reference), LineId>,
    /// The line of each blocked message. Snapshots do not store it.
    index: LazyIndex<LineId>,
    /// The groups by their number of blocked messages, once the queue has overflowed. Snapshots do not store it.
    by_length: Option<BTreeSet<(u64, u64)>>,
    /// The same by the bytes of those messages, once the queue has exceeded a limit in bytes.
    by_bytes: Option<BTreeSet<(u64, u64)>>,
    blocked: u64,
    blocked_bytes: u64,
}

impl Group {
    fn line(&self, band: u8) -> Option<&WaitingLine> {
        self.lines.iter().find(|line| line.band == band)
    }

    fn line_or_insert(&mut self, band: u8) -> &mut WaitingLine {
        let at = self.lines.partition_point(|line| line.band > band);
        if self.lines.get(at).is_none_or(|line| line.band != band) {
            self.lines.insert(at, WaitingLine { band, has_offer: false, backlog: AscendingMap::default() });
        }
        &mut self.lines[at]
    }

    /// The band and the message that it has to offer now, of the highest priority first.
    fn owed_offer(&self, concurrency: u32) -> Option<(u8, Reference)> {
        if concurrency > 0 && self.active >= concurrency {
            return None;
        }
        let mut without_offer = self.lines.iter().filter(|line| !line.has_offer);
        without_offer.find_map(|line| Some((line.band, line.backlog.first_key()?)))
    }

    fn messages(&self) -> impl Iterator<Item = &Message> {
        self.lines.iter().flat_map(|line| line.backlog.values())
    }
}

impl FairGroups {
    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.by_id.is_empty()
    }

    /// The number of groups with active or blocked messages.
    pub fn len(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub fn blocked(&self) -> u64 {
        self.blocked
    }

    pub fn blocked_bytes(&self) -> u64 {
        self.blocked_bytes
    }

    pub fn memory(&self) -> usize {
        let ranks: usize = self.by_length.iter().chain(&self.by_bytes).map(BTreeSet::len).sum();
        let entries = self.members.len() + self.expiring.len() + ranks;
        self.by_id.len() * GROUP_BYTES
            + self.blocked as usize * BLOCKED_BYTES
            + entries * ENTRY_BYTES
            + self.index.memory()
    }

    /// Adds a message to the backlog of its line, in the order of publishing.
    pub fn block(&mut self, line: LineId, message: Message) {
        self.index.insert(message.reference, || line);
        if let Some(at) = message.expiry.get() {
            self.expiring.insert((at, message.reference), line);
        }
        let size = u64::from(message.size);
        self.blocked += 1;
        self.blocked_bytes += size;

        let group = self.by_id.entry(line.group).or_default();
        group.line_or_insert(line.band).backlog.insert(message.reference, message);
        group.blocked += 1;
        rank(&mut self.by_length, line.group, group.blocked - 1, group.blocked);
        group.blocked_bytes += size;
        rank(&mut self.by_bytes, line.group, group.blocked_bytes - size, group.blocked_bytes);
    }

    fn unblock(&mut self, line: LineId, reference: Reference) -> Option<Message> {
        let group = self.by_id.get_mut(&line.group)?;
        let message = group.line_or_insert(line.band).backlog.remove(&reference)?;
        group.blocked -= 1;
        rank(&mut self.by_length, line.group, group.blocked + 1, group.blocked);
        let size = u64::from(message.size);
        group.blocked_bytes -= size;
        rank(&mut self.by_bytes, line.group, group.blocked_bytes + size, group.blocked_bytes);

        self.index.remove(reference);
        if let Some(at) = message.expiry.get() {
            self.expiring.remove(&(at, reference));
        }
        self.blocked -= 1;
        self.blocked_bytes -= size;
        Some(message)
    }

    /// Notes where a message is that is neither blocked nor a member so far.
    pub fn add(&mut self, reference: Reference, line: LineId, place: Place) {
        self.members.insert(reference, (line, place));
        if place != Place::Delayed {
            let group = self.by_id.entry(line.group).or_default();
            group.active += 1;
            if place == Place::Offered {
                group.line_or_insert(line.band).has_offer = true;
            }
        }
    }

    /// Undoes [`add`](Self::add). `None` for a message that is blocked or in no group.
    #[inline]
    pub fn remove(&mut self, reference: Reference) -> Option<LineId> {
        if self.members.is_empty() {
            return None;
        }

        let (line, place) = self.members.remove(&reference)?;
        shrink(&mut self.members);
        if place != Place::Delayed {
            let group = self.by_id.get_mut(&line.group)?;
            group.active -= 1;
            if place == Place::Offered {
                group.line_or_insert(line.band).has_offer = false;
            }
        }
        Some(line)
    }

    /// A consumer has taken an offered message. Returns its group, if it has one.
    #[inline]
    pub fn hand_out(&mut self, reference: Reference) -> Option<u64> {
        if self.members.is_empty() {
            return None;
        }

        let (line, place) = self.members.get_mut(&reference)?;
        *place = Place::Held;
        self.by_id.get_mut(&line.group)?.line_or_insert(line.band).has_offer = false;
        Some(line.group)
    }

    /// The group of a message that is [delayed](Place::Delayed).
    pub fn group_of_delayed(&self, reference: Reference) -> Option<u64> {
        self.members.get(&reference).filter(|(_, place)| *place == Place::Delayed).map(|(line, _)| line.group)
    }

    /// Makes a delayed message active if its group has room, and returns whether it did.
    pub fn reserve(&mut self, reference: Reference, concurrency: u32) -> bool {
        let Some(&(line, Place::Delayed)) = self.members.get(&reference) else { return false };
        let has_room = concurrency == 0 || self.by_id.get(&line.group).is_none_or(|group| group.active < concurrency);
        if has_room {
            self.add(reference, line, Place::Reserved);
        }
        has_room
    }

    /// A consumer has taken a reserved message.
    pub fn hold_reserved(&mut self, reference: Reference) {
        if let Some((_, place)) = self.members.get_mut(&reference) {
            debug_assert_eq!(*place, Place::Reserved);
            *place = Place::Held;
        }
    }

    /// A message that the caller has to put at the end of this band. Once there is none, the group's idle lines are
    /// forgotten, and so is a group without messages.
    pub fn next_offer(&mut self, id: u64, concurrency: u32) -> Option<(u8, Message)> {
        let group = self.by_id.get_mut(&id)?;
        let Some((band, reference)) = group.owed_offer(concurrency) else {
            group.lines.retain(|line| line.has_offer || line.backlog.len() > 0);
            if group.active == 0 {
                debug_assert_eq!(group.blocked, 0);
                self.by_id.remove(&id);
                shrink(&mut self.by_id);
            }
            return None;
        };

        let line = LineId { group: id, band };
        let message = self.unblock(line, reference)?;
        self.add(reference, line, Place::Offered);
        Some((band, message))
    }

    /// Takes a message from the longest backlog, so that a flood evicts only its own.
    pub fn take_from_longest(&mut self) -> Option<Message> {
        if self.blocked == 0 {
            return None;
        }

        let lengths = self.by_id.iter().filter(|(_, group)| group.blocked > 0).map(|(id, group)| (group.blocked, *id));
        let (_, group) = *self.by_length.get_or_insert_with(|| lengths.collect()).last()?;
        self.take_oldest(group)
    }

    /// The most bytes that one group has blocked, and that group.
    pub fn largest_backlog(&mut self) -> Option<(u64, u64)> {
        if self.blocked_bytes == 0 {
            return None;
        }

        let sizes = self.by_id.iter().map(|(id, group)| (group.blocked_bytes, *id)).filter(|(bytes, _)| *bytes > 0);
        self.by_bytes.get_or_insert_with(|| sizes.collect()).last().copied()
    }

    /// Takes the oldest blocked message of a group's lowest priority.
    pub fn take_oldest(&mut self, group: u64) -> Option<Message> {
        let mut lines = self.by_id.get(&group)?.lines.iter().rev();
        let (band, reference) = lines.find_map(|line| Some((line.band, line.backlog.first_key()?)))?;
        self.unblock(LineId { group, band }, reference)
    }

    /// When the first blocked message expires.
    pub fn next_expiry(&self) -> Option<u64> {
        self.expiring.first_key_value().map(|((at, _), _)| *at)
    }

    /// Takes a blocked message that has expired, wherever it is in its line.
    pub fn take_expired(&mut self, now_ms: u64) -> Option<Message> {
        let (&(_, reference), &line) = self.expiring.first_key_value().filter(|((at, _), _)| *at <= now_ms)?;
        self.unblock(line, reference)
    }

    /// The lines that have blocked messages, in no order.
    fn backlogs(&self) -> impl Iterator<Item = (LineId, &AscendingMap<Reference, Message>)> {
        let lines = self.by_id.iter().flat_map(|(id, group)| group.lines.iter().map(move |line| (*id, line)));
        let filled = lines.filter(|(_, line)| line.backlog.len() > 0);
        filled.map(|(group, line)| (LineId { group, band: line.band }, &line.backlog))
    }

    fn sorted_backlogs(&self) -> Vec<(LineId, &AscendingMap<Reference, Message>)> {
        let mut backlogs = Vec::from_iter(self.backlogs());
        backlogs.sort_unstable_by_key(|(line, _)| *line);
        backlogs
    }

    /// The blocked messages, line by line.
    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.sorted_backlogs().into_iter().flat_map(|(_, backlog)| backlog.values())
    }

    /// Each message that is not blocked, with its place, in no order.
    pub fn members(&self) -> impl Iterator<Item = (Reference, Place)> + '_ {
        self.members.iter().map(|(reference, (_, place))| (*reference, *place))
    }

    /// For each group with blocked messages, in no order: its id, and the number of its active and blocked messages.
    pub fn sizes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let blocking = self.by_id.iter().filter(|(_, group)| group.blocked > 0);
        blocking.map(|(id, group)| (*id, u64::from(group.active) + group.blocked))
    }

    /// A group's next blocked message.
    pub fn first_blocked(&self, id: u64) -> Option<&Message> {
        self.by_id.get(&id)?.messages().next()
    }

    fn index(&self) -> &Index<LineId> {
        let all = self.backlogs().flat_map(|(line, backlog)| backlog.iter().map(move |(at, _)| (*at, line)));
        self.index.get_or_build(self.by_id.len() + self.blocked as usize, all)
    }

    /// The group of a message, wherever that is.
    pub fn group_of(&self, reference: Reference) -> Option<u64> {
        let member = self.members.get(&reference).map(|(line, _)| line);
        member.or_else(|| self.index().get(reference)).map(|line| line.group)
    }

    /// Offers the blocked messages to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        self.index().fill(page, |reference, line| {
            self.by_id.get(&line.group)?.line(line.band)?.backlog.get(&reference).cloned()
        });
    }

    /// Removes those of the selected messages that are blocked.
    pub fn delete(&mut self, selection: &Selection) -> Vec<Message> {
        let delete = |reference| {
            let line = *self.index().get(reference)?;
            self.unblock(line, reference)
        };
        selection.references().filter_map(delete).collect()
    }

    /// Forgets all messages except those that consumers hold.
    pub fn purge(&mut self) {
        for (reference, (line, place)) in std::mem::take(self).members {
            if place == Place::Held {
                self.add(reference, line, place);
            }
        }
    }

    /// Recounts everything, and checks that each group keeps to its concurrency and owes no offer.
    pub fn is_consistent(&self, concurrency: u32) -> bool {
        let mut active = BTreeMap::<u64, u32>::new();
        let mut offers = Vec::new();
        for (line, place) in self.members.values().filter(|(_, place)| *place != Place::Delayed) {
            *active.entry(line.group).or_default() += 1;
            offers.extend((*place == Place::Offered).then_some(*line));
        }

        let is_sound = |(id, group): (&u64, &Group)| {
            active.get(id) == Some(&group.active)
                && (concurrency == 0 || group.active <= concurrency)
                && group.owed_offer(concurrency).is_none()
                && group.blocked == group.messages().count() as u64
                && group.blocked_bytes == group.messages().map(|m| u64::from(m.size)).sum::<u64>()
        };
        let has_offer = |line: &LineId| {
            self.by_id.get(&line.group).and_then(|group| group.line(line.band)).is_some_and(|line| line.has_offer)
        };
        let lines = self.by_id.values().flat_map(|group| &group.lines);
        let blocked = || self.by_id.values().flat_map(Group::messages);

        active.len() == self.by_id.len()
            && self.by_id.iter().all(is_sound)
            && offers.iter().all(has_offer)
            && offers.len() == lines.filter(|line| line.has_offer).count()
            && blocked().all(|m| m.deadline == When::NEVER && m.delivery_count <= m.acquired_count)
            && self.expiring.len() == blocked().filter(|m| m.expiry != When::NEVER).count()
            && self.blocked == blocked().count() as u64
            && self.blocked_bytes == blocked().map(|m| u64::from(m.size)).sum::<u64>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut members = Vec::from_iter(&self.members);
        members.sort_unstable_by_key(|(reference, _)| **reference);
        put_varint(out, members.len() as u64);
        let mut last = 0;
        for (reference, (line, place)) in members {
            put_varint(out, reference.0 - last);
            last = reference.0;
            line.encode(out);
            out.put_u8(*place as u8);
        }

        let backlogs = self.sorted_backlogs();
        put_varint(out, backlogs.len() as u64);
        for (line, backlog) in backlogs {
            line.encode(out);
            put_varint(out, backlog.len() as u64);
            let mut last = 0;
            backlog.values().for_each(|message| put_message(out, &mut last, message));
        }
    }

    /// `bytes` is what `r` reads.
    pub fn decode(r: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut groups = FairGroups::default();
        let mut reference = Reference(0);
        for _ in 0..r.count(11)? {
            reference.0 = reference.0.saturating_add(r.varint()?);
            let line = LineId::decode(r)?;
            let places = [Place::Delayed, Place::Offered, Place::Held, Place::Reserved];
            let place = *places.get(usize::from(r.u8()?)).ok_or(DecodeError::Value("place in a group"))?;
            groups.add(reference, line, place);
        }

        for _ in 0..r.count(10)? {
            let line = LineId::decode(r)?;
            let mut last = 0;
            for _ in 0..r.count(5)? {
                groups.block(line, message(r, bytes, &mut last)?);
            }
        }
        Ok(groups)
    }
}

impl LineId {
    fn encode(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.group);
        out.put_u8(self.band);
    }

    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let line = LineId { group: r.u64_le()?, band: r.u8()? };
        if line.band <= MAX_PRIORITY { Ok(line) } else { Err(DecodeError::Value("priority")) }
    }
}

/// Moves a group whose backlog has changed, if the ranking is in use.
fn rank(ranking: &mut Option<BTreeSet<(u64, u64)>>, group: u64, before: u64, after: u64) {
    let Some(ranking) = ranking else { return };
    ranking.remove(&(before, group));
    if after > 0 {
        ranking.insert((after, group));
    }
}

fn shrink<K: Eq + std::hash::Hash, V>(map: &mut Map<K, V>) {
    if super::is_sparse(map.len(), map.capacity()) {
        map.shrink_to(2 * map.len());
    }
}
