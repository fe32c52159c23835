//! Takes a quorum queue's snapshots: a short queue's on its shard, and a long one's on another thread.
//!
//! The middle of a long queue is in [`Block`]s. Each is read once, by the first snapshot that has it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_proto::ids::Reference;
use warren_queues::quorum::{Block, FrozenQueue, SplitQueue};
use warren_raft::live_commands::{CommandList, LiveCommands};
use warren_raft::machine::{Checkpoint, MachineSnapshot};
use warren_raft::split_state::{SplitState, StateBlock};

use super::replica::Replica;
use super::{BRIEF_BACKLOG, MIN_MESSAGE_OVERHEAD};
use crate::queue::pins;

/// What counts as a long queue. Only tests and the simulation change it.
#[derive(Debug, Clone, Copy)]
pub struct CheckpointConfig {
    /// The number of ready messages from which a snapshot is encoded on another thread. A shorter queue costs less to
    /// encode than to hand over.
    pub min_backlog: u64,
    /// Overrides the number of messages in a block.
    pub block_len: Option<usize>,
}

impl Default for CheckpointConfig {
    fn default() -> Self {
        CheckpointConfig { min_backlog: BRIEF_BACKLOG, block_len: None }
    }
}

/// The cached encoding and log use of each block in the queue's last snapshot. Only the thread that encodes a snapshot
/// takes the lock.
#[derive(Default, Clone)]
struct KnownBlocks(Arc<Mutex<FxHashMap<Block, (StateBlock, LogUse)>>>);

/// The log entries and commands that a set of messages needs kept.
struct LogUse {
    entries: Box<[RangeInclusive<u64>]>,
    commands: CommandList,
}

impl LogUse {
    fn of(messages: impl Iterator<Item = (Reference, u32)>, locate: &impl Fn(u64) -> Option<u64>) -> Self {
        let mut commands = Vec::new();
        let mut entries: Vec<RangeInclusive<u64>> = Vec::new();
        let mut located = None;
        for (reference, size) in messages {
            // Look an entry up only when the index changes, because consecutive messages mostly share one.
            if located.is_none_or(|(index, _)| index != reference.index()) {
                let in_log = locate(reference.index());
                entries.extend(in_log.map(|index| index..=index));
                located = Some((reference.index(), in_log));
            }
            if let Some((_, Some(index))) = located {
                commands.push((Reference::new(index, reference.position()), least_size(size)));
            }
        }
        LogUse { entries: pins::union(entries, &[]).into(), commands: CommandList::new(commands) }
    }
}

/// A long queue at the index of a snapshot.
pub struct FrozenBacklog {
    queue: FrozenQueue,
    pinned: Vec<RangeInclusive<u64>>,
    known: KnownBlocks,
}

/// An encoded [`FrozenBacklog`]. Its indexes are those of this member's log, and pinned entries are not included.
pub struct EncodedBacklog {
    pub state: SplitState,
    /// The log entries that hold the messages. The ranges are unsorted and may overlap.
    pub entries: Vec<RangeInclusive<u64>>,
    pub commands: Vec<CommandList>,
}

impl FrozenBacklog {
    /// The pinned log entries. They are kept whole, since a pin does not say which of their messages are still to be
    /// read.
    pub fn pinned(&self) -> &[RangeInclusive<u64>] {
        &self.pinned
    }

    /// Encodes the queue. `locate` maps an entry index in the queue's references to the index in this member's log. Its
    /// results are cached per block for later snapshots, so an entry must not move while the queue has a message in it.
    pub fn encode(&self, locate: impl Fn(u64) -> Option<u64>) -> EncodedBacklog {
        let SplitQueue { rest, blocks, other_messages, .. } = self.queue.split();
        let others = LogUse::of(other_messages.into_iter(), &locate);
        let mut entries = others.entries.into_vec();
        let mut commands = Vec::with_capacity(blocks.len() + 1);
        let mut state_blocks = Vec::with_capacity(blocks.len());

        // The blocks that remain in `earlier` have left the queue, and are freed here.
        let mut known = self.known.0.lock();
        let mut earlier = std::mem::take(&mut *known);
        known.reserve(blocks.len());
        for (offset, block) in blocks {
            let (state_block, log_use) = earlier.remove(&block).unwrap_or_else(|| {
                (StateBlock::new(Bytes::from_owner(block.clone())), LogUse::of(block.messages(), &locate))
            });
            state_blocks.push((offset, state_block.clone()));
            entries.extend_from_slice(&log_use.entries);
            commands.push(log_use.commands.clone());
            known.insert(block, (state_block, log_use));
        }

        commands.push(others.commands);
        EncodedBacklog { state: SplitState::new(rest.into(), state_blocks), entries, commands }
    }

    /// The checkpoint of a queue that has never been a standby's copy, and so uses the indexes of its own log.
    pub fn checkpoint(&self) -> Checkpoint {
        let EncodedBacklog { state, entries, commands } = self.encode(Some);
        let live = pins::union(entries, &self.pinned);
        Checkpoint::new(state, live, LiveCommands::of_lists(commands, self.pinned.clone()))
    }
}

/// What a member carries from one snapshot to the next.
#[derive(Default)]
pub(super) struct Snapshots {
    is_forced: bool,
    /// Set while the queue is long.
    known_blocks: Option<KnownBlocks>,
    /// An upper bound on the log bytes that past snapshots could not free because entries were *pinned*: still needed
    /// by a reader, such as a scan, after their messages had left the queue.
    pinned_bytes: u64,
    /// Takes over `pinned_bytes` once the pins are gone, for the next snapshot to free.
    unpinned_bytes: u64,
}

impl Snapshots {
    /// Makes the next snapshot due, however little it frees.
    pub fn force(&mut self) {
        self.is_forced = true;
    }

    /// Whether the last snapshot kept entries for dead letters or a scan.
    pub fn has_kept_pinned(&self) -> bool {
        self.pinned_bytes > 0
    }

    /// Lets the next snapshot free the entries that earlier snapshots kept because of pins.
    pub fn release_pinned(&mut self) {
        self.unpinned_bytes = std::mem::take(&mut self.pinned_bytes);
    }
}

impl Replica {
    pub(super) fn reclaimable_bytes(&self) -> u64 {
        if self.snapshots.is_forced {
            return u64::MAX;
        }
        let departed = self.queue.reclaimable_bytes().saturating_add(self.headers.reclaimable());
        departed.saturating_add(self.snapshots.unpinned_bytes)
    }

    pub(super) fn take_snapshot(&mut self) -> MachineSnapshot {
        self.reset_reclaimable();
        self.snapshots.known_blocks = None;
        MachineSnapshot { state: self.queue.encode_state().into(), live: self.pins.add_to(self.queue.live()) }
    }

    /// Captures a long queue's state, so that another thread can encode its snapshot. `None` for a short queue.
    pub(super) fn freeze_long_queue(&mut self) -> Option<FrozenBacklog> {
        let CheckpointConfig { min_backlog, block_len } = self.context.checkpoints;
        if self.queue.overview().ready < min_backlog {
            return None;
        }
        if let Some(block_len) = block_len {
            self.queue.shorten_blocks(block_len);
        }

        // It is enough to read the pins now. A message that is pinned later is still in the frozen queue, so the
        // snapshot keeps its entry anyway.
        self.reset_reclaimable();
        let pinned = self.pins.add_to(Vec::new());
        Some(FrozenBacklog {
            queue: self.queue.freeze(),
            pinned,
            known: self.snapshots.known_blocks.get_or_insert_default().clone(),
        })
    }

    fn reset_reclaimable(&mut self) {
        self.snapshots.is_forced = false;
        let reclaimable = self.queue.reclaimable_bytes().saturating_add(self.headers.take_reclaimable());
        let kept = self.snapshots.pinned_bytes.saturating_add(reclaimable);
        self.snapshots.pinned_bytes = if self.pins.is_empty() { 0 } else { kept };
        self.snapshots.unpinned_bytes = 0;
        self.queue.reset_reclaimable_bytes();
    }
}

/// A lower bound on the log bytes of a message with a body of this size.
fn least_size(body_bytes: u32) -> u64 {
    u64::from(body_bytes) + MIN_MESSAGE_OVERHEAD
}

/// The commands of these messages with their least sizes, except for those in `pinned` entries. A pin does not say which
/// messages are still to be read, so its entries are not listed, and stay whole.
pub(super) fn unpinned(
    messages: impl Iterator<Item = (Reference, u32)>,
    pinned: Vec<RangeInclusive<u64>>,
) -> impl Iterator<Item = (Reference, u64)> {
    let mut pinned = pinned.into_iter().peekable();
    let unpinned = messages.filter(move |(reference, _)| {
        while pinned.next_if(|range| *range.end() < reference.index()).is_some() {}
        pinned.peek().is_none_or(|range| reference.index() < *range.start())
    });
    unpinned.map(|(reference, size)| (reference, least_size(size)))
}
