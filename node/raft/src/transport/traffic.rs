//! What the lanes to and from each peer have carried.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use warren_proto::ids::NodeId;

use super::{Inner, Lane, Transport};

/// The frames of all lanes between this node and a peer. Calls, and the framing of HTTP/2 and TLS, do not count.
#[derive(Debug, Clone)]
pub struct PeerTraffic {
    /// The peer.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The local and the remote end of the last control lane that the peer opened.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// Bytes sent since the peer got its address.
    pub sent: u64,
    /// Bytes received.
    pub received: u64,
    /// Frames received, without the transport's own heartbeats and marks.
    pub received_frames: u64,
}

impl Transport {
    /// The traffic with every peer that is set.
    pub fn traffic(&self) -> Vec<PeerTraffic> {
        let inlets = self.inner.inlets.lock().clone();
        let mut peers = Vec::new();
        for remote in self.inner.remotes.read().values() {
            let inlet = |lane| inlets.get(&(remote.node, lane));
            peers.push(PeerTraffic {
                node: remote.node,
                name: remote.name.clone(),
                addresses: inlet(Lane::Control).and_then(|inlet| *inlet.addresses.lock()),
                sent: remote.lanes.iter().map(|lane| lane.sent_bytes()).sum(),
                received: Lane::ALL.into_iter().filter_map(inlet).map(|inlet| inlet.received.load(Relaxed)).sum(),
                received_frames: Lane::ALL.into_iter().filter_map(inlet).map(|inlet| inlet.handled.load(Relaxed)).sum(),
            });
        }
        peers
    }

    /// Bytes of the shared bodies that this node keeps so that its peers need not send them again.
    pub fn recent_body_bytes(&self) -> usize {
        self.inner.recent_bodies.used()
    }
}

impl Inner {
    /// Bytes that have arrived from a peer on the lanes that carry messages.
    pub(super) fn data_received(&self, node: NodeId) -> u64 {
        let inlets = self.inlets.lock();
        let received = |lane| inlets.get(&(node, lane)).map_or(0, |inlet| inlet.received.load(Relaxed));
        received(Lane::Append) + received(Lane::Queue)
    }
}
