//! Building the index from the files.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use rustc_hash::FxHashMap;
use warren_proto::batch::BodyKey;
use warren_proto::ids::GroupId;
use warren_queues::classic::Entry;

use crate::checkpoint::{self, Checkpoint, CleanShutdown, MessageCounts};
use crate::corruption::Corruption;
use crate::directory::{self, Directory, Part, SegmentId};
use crate::error::Result;
use crate::index::{Block, Index, Usage};
use crate::record::{self, BLOCK_SPAN, BodyId, Summary};
use crate::segment::Location;
use crate::{manifest, removals};

/// What the store has of a queue.
pub struct Recovered<'a> {
    /// The queue.
    pub queue: GroupId,
    /// Its durable messages, in ascending order of position.
    pub entries: &'a mut dyn Iterator<Item = Entry>,
    /// No position from here on is in use.
    pub next_position: u64,
}

#[derive(Default)]
struct FoundQueue {
    /// With the offset of each one's table.
    blocks: Vec<(Block, usize)>,
    /// For each block, the bits of its messages and its table.
    tables: Vec<u8>,
    next_position: u64,
}

#[derive(Default)]
struct Found {
    index: Index,
    queues: BTreeMap<GroupId, FoundQueue>,
    bodies: FxHashMap<BodyId, Location>,
    body_keys: FxHashMap<BodyId, BodyKey>,
    last_body: u64,
    corruption: Corruption,
}

/// Returns the index, the highest id of a body, and what is missing.
pub(crate) fn recover(
    directory: &Directory,
    mut restore: impl FnMut(Recovered<'_>),
) -> Result<(Index, u64, Corruption)> {
    let mut found = Found::default();
    let (clean, counts) = match checkpoint::load::<(CleanShutdown, MessageCounts)>(&directory.clean_shutdown()) {
        Some((clean, counts)) => (Some(clean), Some(counts)),
        None => (checkpoint::load::<CleanShutdown>(&directory.clean_shutdown()), None),
    };

    // Skip the manifest after a clean stop that saved no counts. Only an older release stops that way, and it does not
    // maintain the manifest, so one left from before a downgrade is out of date.
    if clean.is_none() || counts.is_some() {
        for segment in manifest::load(directory) {
            if !warren_files::exists(directory.path(segment, Part::Records)) {
                found.corruption.missing(directory, segment)?;
            }
        }
    }
    for segment in directory.segments()? {
        found.read_segment(directory, segment)?;
    }

    manifest::save(directory, &found.index.segments.keys().copied().collect())?;
    // Durably delete the clean-shutdown marker before anything is delivered, or a crash would pass for an orderly stop.
    directory::remove(&directory.clean_shutdown())?;
    directory::remove(&directory.spare())?;
    directory.sync()?;

    for (queue, stored) in std::mem::take(&mut found.queues) {
        found.restore_queue(queue, stored, clean.as_ref(), &mut restore);
    }
    let corruption =
        counts.map_or(found.corruption, |counts| Corruption::between(&counts, &found.index.message_counts()));
    Ok((found.index, found.last_body, corruption))
}

impl Found {
    fn read_segment(&mut self, directory: &Directory, segment: SegmentId) -> Result<()> {
        let checkpoint = Checkpoint::checked(directory, segment, |old, bytes| {
            self.corruption.shortened(directory, segment, old, bytes)
        })?;
        let left = removals::load(directory, segment)?;
        self.index.segments.insert(segment, Usage { total: checkpoint.bytes.into(), ..Usage::default() });

        self.body_keys.extend(checkpoint.body_keys());
        for (location, summary) in checkpoint.records(segment) {
            match summary {
                Summary::Body(id) => {
                    self.last_body = self.last_body.max(id.get());
                    self.bodies.entry(id).or_insert(location);
                }
                Summary::Block { header, .. } if !header.durable => {}
                Summary::Block { header, table } => {
                    self.last_body = self.last_body.max(header.body.map_or(0, BodyId::get));
                    let queue = self.queues.entry(header.queue).or_default();
                    queue.next_position = queue.next_position.max(header.first + BLOCK_SPAN);
                    let mut block = Block::new(&header, location);
                    block.live &= left.get(&location.offset).unwrap_or(&u64::MAX);
                    if block.live != 0 {
                        queue.blocks.push((block, queue.tables.len()));
                        queue.tables.put_u64_le(header.present);
                        queue.tables.extend_from_slice(table);
                    }
                }
            }
        }
        Ok(())
    }

    /// Hands a queue's live messages to `restore`, and enters its blocks in the index.
    fn restore_queue(
        &mut self,
        queue: GroupId,
        stored: FoundQueue,
        clean: Option<&CleanShutdown>,
        restore: &mut impl FnMut(Recovered<'_>),
    ) {
        let FoundQueue { mut blocks, tables, next_position } = stored;
        self.drop_copies(&mut blocks);
        self.link_bodies(queue, &mut blocks);

        // After a crash, any message may have been delivered.
        let delivered = clean.map(|clean| clean.delivered.get(&queue.0).map_or(&[][..], Vec::as_slice));
        let redelivered = |position: u64| {
            delivered.is_none_or(|ranges| {
                let next = ranges.get(ranges.partition_point(|range| range.end <= position));
                next.is_some_and(|range| range.contains(&position))
            })
        };

        let live = blocks.iter().flat_map(|(block, offset)| {
            let mut table = &tables[*offset..];
            let entries = record::entries(block.first, table.get_u64_le(), true, table);
            entries.filter(|entry| block.live & record::bit(block.first, entry.position) != 0)
        });
        let marked = |entry: Entry| Entry { redelivered: redelivered(entry.position), ..entry };
        restore(Recovered { queue, entries: &mut live.map(marked), next_position });

        let mut blocks: Vec<Block> = blocks.into_iter().map(|(block, _)| block).collect();
        blocks.shrink_to_fit();
        self.index.restore_blocks(queue, blocks);
    }

    /// Sorts the blocks. Where a crash interrupted a compaction, the original counts: the copy may not be synced.
    fn drop_copies(&mut self, blocks: &mut Vec<(Block, usize)>) {
        blocks.sort_unstable_by_key(|(block, _)| (block.first, block.location.segment));
        blocks.dedup_by(|(copy, _), (original, _)| {
            let same = copy.first == original.first;
            if same {
                original.live &= std::mem::take(&mut copy.live);
                self.index.note_removal(original);
                self.index.note_removal(copy);
            }
            same
        });
        blocks.retain(|(block, _)| block.live != 0);
    }

    /// Counts the references to bodies, and drops messages whose body is gone.
    fn link_bodies(&mut self, queue: GroupId, blocks: &mut Vec<(Block, usize)>) {
        let before = blocks.len();
        blocks.retain_mut(|(block, _)| {
            if let Some(id) = block.body.filter(|id| !self.index.share_body(*id)) {
                match self.bodies.get(&id) {
                    Some(location) => {
                        self.index.add_body(id, *location);
                        if let Some(key) = self.body_keys.get(&id) {
                            self.index.body_keys.insert(id, *key);
                        }
                    }
                    None => {
                        block.live = 0;
                        self.index.note_removal(block);
                    }
                }
            }
            block.live != 0
        });

        let messages = before - blocks.len();
        self.corruption.lose(queue, messages as u64);
        if messages > 0 {
            tracing::warn!(group = %queue, messages, "dropped classic queue messages whose bodies are not on disk");
        }
    }
}
