//! Puts frames on lanes, within the limit that all peers share.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use prost::Message as _;
use warren_proto::ids::NodeId;
use warren_proto::peer::{Frame, frame};

use super::dialer::RemotePeer;
use super::lane::{Lane, OnBreak};
use super::{Transport, inline};

/// The largest frame that its sender writes to the socket itself.
const INLINE_BYTES: usize = 32 << 10;

impl Transport {
    /// Puts a frame on a lane. Never waits; gives the frame back where the lane is full, has been without a connection
    /// for two seconds, or the peer is unknown.
    #[allow(clippy::result_large_err, reason = "giving the frame back is the point")]
    pub fn send(&self, peer: NodeId, lane: Lane, frame: Frame) -> Result<(), Frame> {
        self.push(peer, lane, frame, OnBreak::Drop)
    }

    /// Puts a payload on the queue lane that has no other copy. It waits for as long as the lane has no connection, and
    /// reaches the peer's process once, however often the connection breaks. Returns false if the lane is full or the
    /// peer is unknown.
    pub fn send_retained(&self, peer: NodeId, payload: Bytes) -> bool {
        self.push(peer, Lane::Queue, Frame { kind: Some(frame::Kind::Broker(payload)) }, OnBreak::Resend).is_ok()
    }

    #[allow(clippy::result_large_err, reason = "giving the frame back is the point")]
    fn push(&self, peer: NodeId, lane: Lane, frame: Frame, on_break: OnBreak) -> Result<(), Frame> {
        if is_lost() {
            return Err(frame);
        }
        self.inner.note_traffic();
        let remotes = self.inner.remotes.read();
        let Some(remote) = remotes.get(&peer) else { return Err(frame) };

        // At the shared limit, a peer may still take its equal share, so that a slow one cannot shut out the others.
        let outbox = &remote.lanes[lane.number()];
        let limit = self.inner.waiting_limit.load(Ordering::Relaxed);
        let waiting = |remote: &Arc<RemotePeer>| remote.lanes.iter().map(|lane| lane.waiting_bytes()).sum::<usize>();
        if outbox.needs_shared_room(&frame)
            && waiting(remote) >= limit / remotes.len()
            && remotes.values().map(waiting).sum::<usize>() >= limit
        {
            return Err(frame);
        }

        // A Raft frame already batches the messages of a whole shard, so a small one is written from this thread. The
        // frames of sessions come one by one, and are left to the peer thread so that several share a write.
        let batched = matches!(frame.kind, Some(frame::Kind::Raft(_)));
        if batched && frame.encoded_len() <= INLINE_BYTES {
            return inline::run_woken(|| outbox.push(frame, on_break));
        }
        outbox.push(frame, on_break)
    }

    /// Starts dialling [`Lane::Metadata`], which only a node that runs the metadata's group needs.
    pub fn enable_metadata_lane(&self) {
        if !*self.inner.has_metadata_lane.borrow() {
            self.inner.has_metadata_lane.send_replace(true);
        }
    }

    /// Whether a lane to a peer has a connection.
    pub fn is_open(&self, peer: NodeId, lane: Lane) -> bool {
        self.inner.remote(peer).is_some_and(|remote| remote.lanes[lane.number()].is_open())
    }

    /// Gives up the retained frames that a peer has not acknowledged.
    pub fn take_retained(&self, peer: NodeId) -> Vec<Frame> {
        self.inner.remote(peer).map(|remote| remote.lanes[Lane::Queue.number()].take_retained()).unwrap_or_default()
    }

    /// Bytes that wait for each peer on each lane, in the order of [`Lane::ALL`].
    pub fn waiting(&self) -> Vec<(NodeId, [usize; Lane::COUNT])> {
        let remotes = self.inner.remotes.read();
        remotes
            .values()
            .map(|remote| (remote.node, std::array::from_fn(|lane| remote.lanes[lane].waiting_bytes())))
            .collect()
    }

    /// Bytes of the retained frames that a peer has not acknowledged, including frames in the socket's buffers.
    pub fn retained_bytes(&self, peer: NodeId) -> usize {
        self.inner.remote(peer).map_or(0, |remote| remote.lanes[Lane::Queue.number()].retained_bytes())
    }

    /// Limits the bytes that wait in the lanes of all peers together. Each peer can still take its equal share, and
    /// each lane a few MiB.
    pub fn limit_waiting(&self, bytes: usize) {
        self.inner.waiting_limit.store(bytes, Ordering::Relaxed);
    }
}

/// Whether a failpoint drops all frames.
fn is_lost() -> bool {
    crate::failpoint!("peer.send", true);
    false
}
