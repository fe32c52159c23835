//! Gathers the messages of a shard's round into one batch for each node and lane.

use warren_proto::ids::NodeId;
use warren_proto::peer::{RaftBatch, RaftMessage};

use super::PeerSink;
use crate::driver::{Outgoing, TrafficClass};

/// The most bytes of entries in a batch, unless one message has more.
const BATCH_BYTES: usize = 4 << 20;

/// Bytes of the entries that a message appends.
pub(super) fn entry_bytes(message: &RaftMessage) -> usize {
    message.entries.iter().map(|entry| entry.data.len()).sum()
}

/// Empty between rounds, and kept for its buffer.
#[derive(Default)]
pub(super) struct Batcher(Vec<PeerBatch>);

struct PeerBatch {
    to: NodeId,
    lane: TrafficClass,
    bytes: usize,
    messages: Vec<RaftMessage>,
}

impl Batcher {
    /// Sends all `messages`, and calls `dropped` for each batch of appends that its lane did not take.
    pub fn send(&mut self, messages: &mut Vec<Outgoing>, peers: &dyn PeerSink, mut dropped: impl FnMut(NodeId)) {
        let mut rest = messages.drain(..);
        while let Some(Outgoing { to, lane, message }) = rest.next() {
            let step = message.snapshot.as_ref().and_then(|snapshot| snapshot.step.as_ref());
            let bytes = entry_bytes(&message) + step.map_or(0, |step| step.encoded_len());

            // With a handful of peers and three lanes, a scan is quicker than a hash.
            match self.0.iter_mut().rev().find(|batch| (batch.to, batch.lane) == (to, lane)) {
                Some(batch) if batch.bytes + bytes <= BATCH_BYTES => {
                    batch.bytes += bytes;
                    batch.messages.push(message);
                }
                Some(_) => self.0.push(PeerBatch { to, lane, bytes, messages: vec![message] }),
                None => {
                    // Count the batch's messages to allocate its list once. Each takes hundreds of bytes, so growing
                    // the list would cost more.
                    let later = rest.as_slice().iter().filter(|next| (next.to, next.lane) == (to, lane)).count();
                    let mut messages = Vec::with_capacity(1 + later);
                    messages.push(message);
                    self.0.push(PeerBatch { to, lane, bytes, messages });
                }
            }
        }

        for PeerBatch { to, lane, messages, .. } in self.0.drain(..) {
            if !peers.send(to, lane, RaftBatch { messages }) && lane == TrafficClass::Append {
                dropped(to);
            }
        }
    }
}
