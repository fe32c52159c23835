//! A queue's state at one moment, which another thread can encode while the queue goes on.

use std::ops::RangeInclusive;

use warren_proto::ids::Reference;

use super::messages::PackedFifo;
use super::state::Queue;
use super::{live, snapshot};

/// What a snapshot needs of a [`Queue`]. Its methods return what the queue's did when it was [frozen](Queue::freeze).
#[derive(Debug)]
pub struct FrozenQueue {
    /// The encoded state without the lanes' FIFOs, which belong at the offset `lanes_at`.
    rest: Vec<u8>,
    lanes_at: usize,
    /// By descending priority. They share their chunks with the queue.
    lanes: Vec<(u8, PackedFifo)>,
    /// The reference and body size of every other message.
    outside_fifos: Vec<(Reference, u32)>,
}

impl Queue {
    /// Captures the state. A backlog of messages that were never delivered or delayed costs one step for 256 of them,
    /// and every other message costs one of its own.
    pub fn freeze(&self) -> FrozenQueue {
        let mut lanes_at = 0;
        let rest = self.encode_around_lanes(Vec::new(), |out| lanes_at = out.len());
        let lanes = self.messages.lanes().iter().map(|(priority, fifo)| (priority, fifo.clone())).collect();
        FrozenQueue { rest, lanes_at, lanes, outside_fifos: self.outside_fifos().collect() }
    }
}

impl FrozenQueue {
    /// See [`Queue::encode_state`].
    pub fn encode_state(&self) -> Vec<u8> {
        let (before, after) = self.rest.split_at(self.lanes_at);
        let mut out = Vec::with_capacity(self.rest.len() + 4 * self.fifos().map(PackedFifo::len).sum::<usize>());
        out.extend_from_slice(before);
        snapshot::put_lanes(&mut out, self.lanes.iter().map(|(priority, fifo)| (*priority, fifo)));
        out.extend_from_slice(after);
        out
    }

    /// See [`Queue::live`].
    pub fn live(&self) -> Vec<RangeInclusive<u64>> {
        live::live_entries(self.outside_fifos.iter().copied(), self.fifos())
    }

    /// See [`Queue::live_messages`].
    pub fn live_messages(&self) -> impl Iterator<Item = (Reference, u32)> + '_ {
        live::live_messages(self.outside_fifos.iter().copied(), self.fifos())
    }

    fn fifos(&self) -> impl Iterator<Item = &PackedFifo> {
        self.lanes.iter().map(|(_, fifo)| fifo)
    }
}
