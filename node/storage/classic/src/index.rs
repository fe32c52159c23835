//! Where each live record is, and how much of each segment is live.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use rustc_hash::FxHashMap;
use warren_proto::ids::GroupId;

use crate::body_keys::BodyKeys;
use crate::cache::Cache;
use crate::checkpoint::MessageCounts;
use crate::directory::SegmentId;
use crate::hold::Held;
use crate::record::{BlockHeader, BodyId, Key, Summary, bit, bits_below};
use crate::removals::Removal;
use crate::segment::Location;
use crate::traffic::{DiskTraffic, Traffic};

/// A block in the index: 40 bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Block {
    pub first: u64,
    /// The messages that are still in the queue.
    pub live: u64,
    pub body: Option<BodyId>,
    pub location: Location,
    /// Messages in the record.
    stored: u8,
    durable: bool,
}

impl Block {
    pub fn new(header: &BlockHeader, location: Location) -> Self {
        let BlockHeader { first, present, body, durable, .. } = *header;
        Block { first, live: present, body, location, stored: present.count_ones() as u8, durable }
    }

    /// The live messages' share of the frame.
    fn live_bytes(&self) -> u64 {
        (u64::from(self.location.len) * u64::from(self.live.count_ones())).div_ceil(self.stored.into())
    }
}

/// The blocks of one queue, ascending. Dead ones stay until they are at the front or in the majority.
#[derive(Default)]
struct Blocks {
    list: VecDeque<Block>,
    dead: usize,
}

impl Blocks {
    /// The place of the first block that may hold `position` or a later one.
    fn search(&self, position: u64) -> usize {
        self.list.partition_point(|block| block.first <= position).saturating_sub(1)
    }

    fn drop_dead(&mut self) {
        while self.list.pop_front_if(|block| block.live == 0).is_some() {
            self.dead -= 1;
        }
        if self.dead > self.list.len() / 2 {
            self.list.retain(|block| block.live != 0);
            self.dead = 0;
        }
        if self.list.capacity() > 64.max(self.list.len() * 4) {
            self.list.shrink_to(self.list.len() * 2);
        }
    }

    fn check_invariants(&self) {
        assert!(self.list.iter().is_sorted_by(|a, b| a.first < b.first), "a queue's blocks are out of order");
        assert!(self.list.front().is_some_and(|block| block.live != 0), "a queue begins with no live block");

        let dead = self.list.iter().filter(|block| block.live == 0).count();
        assert_eq!(self.dead, dead, "the count of dead blocks has drifted");
        assert!(dead <= self.list.len() / 2, "most of a queue's blocks are dead");
    }
}

#[derive(Debug, Default)]
struct Body {
    location: Location,
    references: u32,
}

/// The total and live bytes of a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub total: u64,
    pub live: u64,
    /// Counts the removals since the store was opened. One under a hold is written without changing `live`.
    pub removals: u64,
}

#[derive(Default)]
pub(crate) struct Index {
    queues: FxHashMap<GroupId, Blocks>,
    bodies: FxHashMap<BodyId, Body>,
    /// The keys of some of `bodies`.
    pub body_keys: BodyKeys,
    /// For a block that compaction has copied, its earlier places in segments that still exist.
    originals: FxHashMap<Location, Vec<Location>>,
    pub held: FxHashMap<GroupId, Held>,
    pub cache: Cache,
    pub traffic: Traffic,
    pub segments: BTreeMap<SegmentId, Usage>,
    /// The removals that are not written yet.
    pub removals: Vec<Removal>,
    /// Whether something on disk has died since the writer last looked.
    pub has_garbage: bool,
}

impl Index {
    /// Adds a block behind the others of its queue.
    pub fn add_block(&mut self, queue: GroupId, block: Block) {
        self.queues.entry(queue).or_default().list.push_back(block);
    }

    /// Adds the blocks that a queue has on disk, ascending.
    pub fn restore_blocks(&mut self, queue: GroupId, blocks: Vec<Block>) {
        blocks.iter().for_each(|block| self.account(block.location, 0, block.live_bytes()));
        if !blocks.is_empty() {
            self.queues.insert(queue, Blocks { list: blocks.into(), dead: 0 });
        }
    }

    /// Adds a body with one reference.
    pub fn add_body(&mut self, id: BodyId, location: Location) {
        self.account(location, 0, location.len.into());
        self.bodies.insert(id, Body { location, references: 1 });
    }

    /// Adds a reference to a body; false if there is no such body.
    pub fn share_body(&mut self, id: BodyId) -> bool {
        self.bodies.get_mut(&id).map(|body| body.references += 1).is_some()
    }

    /// Whether another live message has the same body record as this one.
    pub fn is_body_shared(&self, queue: GroupId, position: u64) -> bool {
        let block = self.queues.get(&queue).and_then(|blocks| blocks.list.get(blocks.search(position)));
        let id = block.filter(|block| block.live & bit(block.first, position) != 0).and_then(|block| block.body);
        id.and_then(|id| self.bodies.get(&id)).is_some_and(|body| body.references > 1)
    }

    fn release_body(&mut self, id: BodyId) {
        let Some(body) = self.bodies.get_mut(&id) else { return };
        body.references -= 1;
        if let Body { location, references: 0 } = *body {
            self.bodies.remove(&id);
            self.body_keys.remove(id);
            self.cache.remove(Key::Body(id));
            self.account(location, location.len.into(), 0);
        }
    }

    /// The block of a live message.
    pub fn key_of(&self, queue: GroupId, position: u64) -> Option<Key> {
        let blocks = self.queues.get(&queue)?;
        let Block { first, live, .. } = *blocks.list.get(blocks.search(position))?;
        (live & bit(first, position) != 0).then_some(Key::Block { queue, first })
    }

    /// The position of a queue's oldest live message.
    pub fn first_position(&self, queue: GroupId) -> Option<u64> {
        let oldest = self.queues.get(&queue)?.list.front()?;
        Some(oldest.first + u64::from(oldest.live.trailing_zeros()))
    }

    /// A block that is live.
    pub fn block(&mut self, queue: GroupId, first: u64) -> Option<&mut Block> {
        let blocks = self.queues.get_mut(&queue)?;
        let at = blocks.search(first);
        blocks.list.get_mut(at).filter(|block| block.first == first && block.live != 0)
    }

    /// Where a live record is.
    pub fn location(&mut self, key: Key) -> Option<Location> {
        match key {
            Key::Block { queue, first } => self.block(queue, first).map(|block| block.location),
            Key::Body(id) => self.bodies.get(&id).map(|body| body.location),
        }
    }

    /// Like [`Self::location`], and counts the live messages of a block as disk reads of their queue.
    pub fn begin_read(&mut self, key: Key) -> Option<Location> {
        let Key::Block { queue, first } = key else { return self.location(key) };
        let Block { live, location, .. } = *self.block(queue, first)?;
        self.traffic.add(queue, DiskTraffic { reads: live.count_ones().into(), writes: 0 });
        Some(location)
    }

    /// A queue's cached messages and bytes. Eviction goes by age, so they are its newest.
    pub fn in_memory(&self, queue: GroupId) -> (u64, u64) {
        let blocks = self.queues.get(&queue).into_iter().flat_map(|blocks| blocks.list.iter().rev());
        let cached = blocks.filter(|block| block.live != 0).map_while(|block| {
            let keys = block.body.map(Key::Body).into_iter().chain([Key::Block { queue, first: block.first }]);
            let bytes: Option<usize> = keys.map(|key| self.cache.get(key).map(|record| record.len())).sum();
            Some((u64::from(block.live.count_ones()), bytes? as u64))
        });
        cached.fold((0, 0), |sum, block| (sum.0 + block.0, sum.1 + block.1))
    }

    /// The durable messages on disk.
    pub fn message_counts(&self) -> MessageCounts {
        let count = |blocks: &Blocks| -> u64 {
            let stored = blocks.list.iter().filter(|block| block.durable && block.location.is_on_disk());
            stored.map(|block| u64::from(block.live.count_ones())).sum()
        };
        self.queues.iter().map(|(queue, blocks)| (queue.0, count(blocks))).collect()
    }

    /// The segments that hold something of a queue.
    pub fn segments_of(&self, queue: GroupId) -> BTreeSet<SegmentId> {
        let blocks = self.queues.get(&queue).into_iter().flat_map(|blocks| &blocks.list);
        let body = |block: &Block| self.bodies.get(&block.body?).map(|body| body.location);
        let locations = blocks.flat_map(|block| body(block).into_iter().chain([block.location]));
        locations.filter(|location| location.is_on_disk()).map(|location| location.segment).collect()
    }

    /// Removes the messages at these positions, and frees the blocks and bodies that have none left.
    pub fn remove(&mut self, queue: GroupId, ranges: impl IntoIterator<Item = Range<u64>>) {
        let Some(mut blocks) = self.queues.remove(&queue) else { return };
        for Range { start, end } in ranges {
            let from = blocks.search(start);
            for block in blocks.list.range_mut(from..).take_while(|block| block.first < end) {
                let before = *block;
                block.live &= bits_below(block.first, start) | !bits_below(block.first, end);
                if block.live == before.live {
                    continue;
                }

                // A hold keeps the messages readable, but their removal is written all the same.
                if let Some(removed) = self.postpone(queue, block.first, before.live & !block.live) {
                    *block = before;
                    self.note_removal(&Block { live: before.live & !removed, ..before });
                    continue;
                }

                self.account(block.location, before.live_bytes(), block.live_bytes());
                self.note_removal(block);
                if block.live == 0 {
                    blocks.dead += 1;
                    self.cache.remove(Key::Block { queue, first: block.first });
                    block.body.into_iter().for_each(|id| self.release_body(id));
                }
            }
        }

        blocks.drop_dead();
        if !blocks.list.is_empty() {
            self.queues.insert(queue, blocks);
        }
    }

    /// A record was written, for the first time or by compaction. It may have lost messages meanwhile.
    pub fn written(&mut self, summary: &Summary<'_>, location: Location) {
        self.segments.entry(location.segment).or_default().total = u64::from(location.offset + location.len);
        self.cache.written(summary.key());
        self.account(location, 0, location.len.into());

        // The whole frame counts as live now. Subtract the record's old copy, and the messages that were removed during
        // the write.
        match summary {
            Summary::Body(id) => {
                let old = self.bodies.get_mut(id).map(|body| std::mem::replace(&mut body.location, location));
                let dead = old.unwrap_or(location);
                self.account(dead, dead.len.into(), 0);
            }
            Summary::Block { header, .. } => {
                let mut new = Block { live: 0, ..Block::new(header, location) };
                if let Some(block) = self.block(header.queue, header.first) {
                    new.live = block.live;
                    let old = std::mem::replace(block, new);
                    self.account(old.location, old.live_bytes(), 0);
                    if old.location.is_on_disk() {
                        let mut originals = self.originals.remove(&old.location).unwrap_or_default();
                        originals.push(old.location);
                        self.originals.insert(location, originals);
                    } else {
                        self.traffic.add(header.queue, DiskTraffic { reads: 0, writes: new.stored.into() });
                    }
                }

                if new.live != header.present {
                    self.account(location, location.len.into(), new.live_bytes());
                    self.note_removal(&new);
                }
                if let Some(removed) = self.postponed(header.queue, header.first) {
                    self.note_removal(&Block { live: new.live & !removed, ..new });
                }
            }
        }
    }

    /// Has the writer record what is left of a block, wherever recovery may find it.
    pub fn note_removal(&mut self, block: &Block) {
        if !block.durable || !block.location.is_on_disk() {
            return;
        }
        let originals = self.originals.get(&block.location).into_iter().flatten();
        for &Location { segment, offset, .. } in originals.chain([&block.location]) {
            self.removals.pop_if(|last| (last.segment, last.offset) == (segment, offset));
            self.removals.push(Removal { segment, offset, live: block.live });
            self.segments.entry(segment).and_modify(|usage| usage.removals += 1);
            self.has_garbage = true;
        }
    }

    /// Forgets the segments in which nothing is live, and returns them for deletion.
    pub fn take_dead_segments(&mut self, active: Option<SegmentId>) -> Vec<SegmentId> {
        let dead = self.segments.extract_if(.., |segment, usage| usage.live == 0 && Some(*segment) != active);
        let dead: Vec<SegmentId> = dead.map(|(segment, _)| segment).collect();
        if !dead.is_empty() {
            self.removals.retain(|removal| self.segments.contains_key(&removal.segment));
            self.originals.retain(|_, places| {
                places.retain(|place| self.segments.contains_key(&place.segment));
                !places.is_empty()
            });
            self.originals.shrink_to_fit();
        }
        dead
    }

    /// The live bytes of the frame at `location` changed.
    fn account(&mut self, location: Location, before: u64, after: u64) {
        if let Some(usage) = self.segments.get_mut(&location.segment) {
            usage.live = usage.live + after - before;
            self.has_garbage |= after < before;
        }
    }

    /// Panics unless blocks, bodies, segments and cache agree. No append may be under way, since it references a body
    /// before it adds the block.
    pub fn check_invariants(&self) {
        let mut live = FxHashMap::default();
        let mut live_bytes = BTreeMap::<SegmentId, u64>::new();
        let mut references = FxHashMap::<BodyId, u32>::default();
        for (&queue, blocks) in &self.queues {
            blocks.check_invariants();
            for block in blocks.list.iter().filter(|block| block.live != 0) {
                live.insert(Key::Block { queue, first: block.first }, block.location);
                *live_bytes.entry(block.location.segment).or_default() += block.live_bytes();

                let Some(id) = block.body else { continue };
                *references.entry(id).or_default() += 1;
                let body = self.bodies.get(&id).expect("a live block has its body");
                if block.durable && block.location.is_on_disk() {
                    assert!(body.location.is_on_disk(), "a durable block was written before body {id}");
                }
            }
        }

        for (id, body) in &self.bodies {
            assert_eq!(Some(&body.references), references.get(id), "the references to body {id} have drifted");
            live.insert(Key::Body(*id), body.location);
            *live_bytes.entry(body.location.segment).or_default() += u64::from(body.location.len);
        }
        self.cache.check_invariants(&live);

        // Check each segment's count of live bytes. That count alone decides when the segment is deleted, so too low a
        // count loses messages.
        for (id, usage) in &self.segments {
            assert_eq!(usage.live, live_bytes.remove(id).unwrap_or(0), "the account of segment {id} has drifted");
            assert!(usage.live <= usage.total, "segment {id} has more live bytes than bytes");
        }
        assert!(live_bytes.values().all(|bytes| *bytes == 0), "deleted segments have live bytes: {live_bytes:?}");

        // No removal may refer to a deleted segment, because writing it would create a file that is never deleted.
        let originals = self.originals.values().flatten().map(|location| location.segment);
        for id in originals.chain(self.removals.iter().map(|removal| removal.segment)) {
            assert!(self.segments.contains_key(&id), "removals would go to the deleted segment {id}");
        }
    }
}
