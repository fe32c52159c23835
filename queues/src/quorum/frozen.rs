//! A queue's state at one moment, which another thread can encode while the queue goes on.

use warren_proto::ids::Reference;

use super::messages::{Block, Encoded, PackedFifo};
use super::snapshot;
use super::state::Queue;

/// What a snapshot needs of a [`Queue`], as that was when it was [frozen](Queue::freeze).
#[derive(Debug)]
pub struct FrozenQueue {
    /// The encoded state without the bands' FIFOs, which belong at the offset `bands_at`.
    rest: Vec<u8>,
    bands_at: usize,
    /// By descending priority. They share their blocks with the queue.
    bands: Vec<(u8, PackedFifo)>,
    /// The reference and body size of every other message.
    outside_fifos: Vec<(Reference, u32)>,
}

/// What [`Queue::encode_state`] and [`Queue::live_messages`] return, with the [`Block`]s left as they are.
#[derive(Debug)]
#[non_exhaustive]
pub struct SplitQueue {
    /// The encoded state without the blocks.
    pub rest: Vec<u8>,
    /// The blocks in order, each with the offset in `rest` at which it belongs.
    pub blocks: Vec<(usize, Block)>,
    /// The reference and body size of each message that is in none of them, in no order.
    pub other_messages: Vec<(Reference, u32)>,
}

impl Queue {
    /// Captures the state. A backlog of messages that were never delivered or delayed costs one step for each block,
    /// and every other message costs one of its own.
    pub fn freeze(&self) -> FrozenQueue {
        let mut bands_at = 0;
        let rest = self.encode_around_bands(Vec::new(), |out| bands_at = out.len());
        let bands = self.messages.bands().iter().map(|(priority, fifo)| (priority, fifo.clone())).collect();
        FrozenQueue { rest, bands_at, bands, outside_fifos: self.outside_fifos().collect() }
    }

    /// Puts the ready messages that are in no block yet into blocks of about `block_len`, so that a short queue of a
    /// test or simulation has some. It does not change the replicated state.
    pub fn shorten_blocks(&mut self, block_len: usize) {
        self.messages.shorten_blocks(block_len);
    }
}

impl FrozenQueue {
    /// Encodes the ends of the bands, and decodes no block between them.
    pub fn split(&self) -> SplitQueue {
        let (before, after) = self.rest.split_at(self.bands_at);
        let mut rest = before.to_vec();
        let mut blocks = Vec::new();
        let mut other_messages = self.outside_fifos.clone();

        let bands = self.bands.iter().map(|(priority, fifo)| (*priority, fifo));
        snapshot::put_bands(&mut rest, bands, |out, part| match part {
            Encoded::Record(record) => other_messages.push((record.reference, record.size)),
            Encoded::Block(block) => blocks.push((out.len(), block.clone())),
        });
        rest.extend_from_slice(after);
        SplitQueue { rest, blocks, other_messages }
    }
}
