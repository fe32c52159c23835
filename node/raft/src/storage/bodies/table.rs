//! Where each shared body is stored, and which commands refer to it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use rustc_hash::{FxHashMap, FxHashSet};
use slab::Slab;
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, Reference};

use crate::storage::index::Run;
use crate::storage::shared::Position;

/// Where a body is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub segment: u32,
    /// `None` if the body is a value in RocksDB.
    pub blob: Option<Position>,
}

/// A list of references: those of one group in one segment, appended or staged for one snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub segment: u32,
    pub group: GroupId,
    pub staged: u64,
}

struct Body {
    key: BodyKey,
    /// `None` only if recovery found a reference without its body.
    place: Option<Place>,
    references: u32,
    /// A read has failed, so the next entry that brings the body writes it again.
    is_damaged: bool,
}

/// A command that ends with a body. Each waiting copy of a message has one, so it is packed into 12 bytes.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct Link {
    command: Reference,
    slot: u32,
}

impl Link {
    fn command(self) -> Reference {
        self.command
    }
}

#[derive(Default)]
struct Links {
    /// In log order. Queues mostly add at the back and remove at the front.
    list: VecDeque<Link>,
    /// The sum of their bodies' sizes.
    bytes: u64,
}

/// Counts the references of alive entries to each body. While a batch is being filled, it is ahead of the disk.
///
/// A body is listed exactly as long as it has a reference. One that was freed is therefore never referred to again, but
/// written anew.
#[derive(Default)]
pub struct BodyTable {
    bodies: Slab<Body>,
    slots: FxHashMap<BodyKey, u32>,
    links: BTreeMap<Owner, Links>,
    /// The bytes of the bodies that each segment stores.
    stored: BTreeMap<u32, u64>,
    /// The sums over `links`.
    link_count: usize,
    linked_bytes: u64,
}

impl BodyTable {
    fn body(&self, key: BodyKey) -> Option<&Body> {
        self.slots.get(&key).map(|slot| &self.bodies[*slot as usize])
    }

    /// `None` if the body was freed, and `Some(None)` if it was lost.
    pub fn place(&self, key: BodyKey) -> Option<Option<Place>> {
        self.body(key).map(|body| body.place)
    }

    /// Whether a new entry can refer to the body without writing it.
    pub fn is_intact(&self, key: BodyKey) -> bool {
        self.body(key).is_some_and(|body| body.place.is_some() && !body.is_damaged)
    }

    /// Notes that a body cannot be read at `place`, unless it has moved since.
    pub fn mark_damaged(&mut self, key: BodyKey, place: Option<Place>) {
        if let Some(slot) = self.slots.get(&key) {
            let body = &mut self.bodies[*slot as usize];
            body.is_damaged |= body.place == place;
        }
    }

    /// Adds a reference. A body that is new to the table has no place until it [gets one](Self::set_place).
    pub fn refer(&mut self, owner: Owner, command: Reference, key: BodyKey) {
        let new = Body { key, place: None, references: 0, is_damaged: false };
        let slot = *self.slots.entry(key).or_insert_with(|| self.bodies.insert(new) as u32);
        self.bodies[slot as usize].references += 1;

        let Links { list, bytes } = self.links.entry(owner).or_default();
        list.insert(list.partition_point(|link| link.command() < command), Link { command, slot });
        *bytes += u64::from(key.length);
        self.link_count += 1;
        self.linked_bytes += u64::from(key.length);
    }

    /// Moves a body, and returns its old place. Does nothing for a body without references.
    pub fn set_place(&mut self, key: BodyKey, place: Place) -> Option<Place> {
        let body = &mut self.bodies[*self.slots.get(&key)? as usize];
        body.is_damaged = false;
        *self.stored.entry(place.segment).or_default() += u64::from(key.length);
        body.place.replace(place).inspect(|old| subtract(&mut self.stored, old.segment, key))
    }

    /// Removes the references of these entries of a run, and returns the bodies that have lost their last.
    pub fn release(&mut self, group: GroupId, run: &Run, dead: &RangeInclusive<u64>) -> Vec<(BodyKey, Place)> {
        let owner = Owner { segment: run.segment, group, staged: run.staged };
        let Some(Links { list, bytes }) = self.links.get_mut(&owner) else { return Vec::new() };
        let start = list.partition_point(|link| link.command().index() < *dead.start());
        let end = list.partition_point(|link| link.command().index() <= *dead.end());

        let mut freed = Vec::new();
        for Link { slot, .. } in list.drain(start..end) {
            let body = &mut self.bodies[slot as usize];
            body.references -= 1;
            *bytes -= u64::from(body.key.length);
            self.linked_bytes -= u64::from(body.key.length);
            if body.references == 0 {
                let Body { key, place, .. } = self.bodies.remove(slot as usize);
                self.slots.remove(&key);
                freed.extend(place.map(|place| (key, place)));
            }
        }

        self.link_count -= end - start;
        if list.is_empty() {
            self.links.remove(&owner);
        } else if list.len() < list.capacity() / 4 {
            list.shrink_to_fit();
        }
        freed.iter().for_each(|(key, place)| subtract(&mut self.stored, place.segment, *key));
        freed
    }

    /// All bodies and their places.
    pub fn bodies(&self) -> impl Iterator<Item = (BodyKey, Option<Place>)> {
        self.bodies.iter().map(|(_, body)| (body.key, body.place))
    }

    /// The lists of references in these segments, each with its commands and their bodies in log order.
    pub fn references(
        &self,
        segments: RangeInclusive<u32>,
    ) -> impl Iterator<Item = (Owner, impl Iterator<Item = (Reference, BodyKey)>)> {
        let first = Owner { segment: *segments.start(), group: GroupId(0), staged: 0 };
        let lists = self.links.range(first..).take_while(move |(owner, _)| segments.contains(&owner.segment));
        lists.map(|(owner, links)| (*owner, self.resolve(links)))
    }

    /// One group's references in a segment. Those of one entry are adjacent.
    pub fn references_of(&self, segment: u32, group: GroupId) -> Vec<(Reference, BodyKey)> {
        self.links_of(segment, group).flat_map(|links| self.resolve(links)).collect()
    }

    fn resolve<'a>(&'a self, links: &'a Links) -> impl Iterator<Item = (Reference, BodyKey)> {
        links.list.iter().map(|link| (link.command(), self.bodies[link.slot as usize].key))
    }

    fn links_of(&self, segment: u32, group: GroupId) -> impl Iterator<Item = &Links> {
        let owner = |staged| Owner { segment, group, staged };
        self.links.range(owner(0)..=owner(u64::MAX)).map(|(_, links)| links)
    }

    /// The sizes of the bodies that a group's entries in a segment refer to, wherever those are stored.
    pub fn referenced_bytes(&self, segment: u32, group: GroupId) -> u64 {
        self.links_of(segment, group).map(|links| links.bytes).sum()
    }

    /// The same over all segments, for each group.
    pub fn referenced_bytes_by_group(&self) -> BTreeMap<GroupId, u64> {
        let mut sums = BTreeMap::new();
        for (owner, links) in &self.links {
            *sums.entry(owner.group).or_default() += links.bytes;
        }
        sums
    }

    /// The other groups that refer to a damaged or lost body of `group`, each with the index of one such entry.
    pub fn sharers_of_damage(&self, group: GroupId) -> BTreeMap<GroupId, u64> {
        let own = self.links.iter().filter(|(owner, _)| owner.group == group).flat_map(|(_, links)| &links.list);
        let slots = own.map(|link| link.slot);
        let damaged: FxHashSet<u32> = slots.filter(|slot| !self.is_intact(self.bodies[*slot as usize].key)).collect();
        if damaged.is_empty() {
            return BTreeMap::new();
        }

        let mut sharers = BTreeMap::new();
        for (owner, links) in self.links.iter().filter(|(owner, _)| owner.group != group) {
            if let Some(link) = links.list.iter().find(|&&Link { slot, .. }| damaged.contains(&slot)) {
                sharers.entry(owner.group).or_insert(link.command().index());
            }
        }
        sharers
    }

    /// The sizes of the bodies that a segment stores.
    pub fn stored_bytes(&self, segment: u32) -> u64 {
        self.stored.get(&segment).copied().unwrap_or(0)
    }

    /// The bytes that are stored for each byte that is referred to.
    pub fn stored_fraction(&self) -> f64 {
        self.stored.values().sum::<u64>() as f64 / self.linked_bytes.max(1) as f64
    }

    /// Gives back the memory of a backlog that has drained.
    pub fn shrink(&mut self) {
        if self.slots.len() < self.slots.capacity() / 4 {
            self.slots.shrink_to_fit();
        }
        if self.bodies.len() < self.bodies.capacity() / 4 {
            self.bodies.shrink_to_fit();
        }
    }

    pub fn memory_bytes(&self) -> u64 {
        let bodies = self.bodies.capacity() * size_of::<Body>() + self.slots.capacity() * size_of::<(BodyKey, u32)>();
        // The lists and the tree's nodes are about two thirds full.
        let links = self.link_count * size_of::<Link>() + self.links.len() * size_of::<(Owner, Links)>();
        (bodies + links * 3 / 2) as u64
    }
}

fn subtract(stored: &mut BTreeMap<u32, u64>, segment: u32, key: BodyKey) {
    let bytes = stored.entry(segment).or_default();
    *bytes -= u64::from(key.length);
    if *bytes == 0 {
        stored.remove(&segment);
    }
}
