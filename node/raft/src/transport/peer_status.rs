//! Feeds the peers' [failure detectors](super::liveness), and tells the rest of the node what they conclude.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::broadcast;
use tracing::info;
use warren_env::time::Instant;
use warren_proto::ids::NodeId;

use super::liveness::{Change, Detector, PeerStatus, ProcessId};
use super::{Inner, Lane, Transport};

/// What happened to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerEvent {
    /// It is alive; with the incarnation it announced. A restart that nobody saw gives `Suspected`, `Gone`, `Up`.
    Up(NodeId, u64),
    /// It was reachable, and is [suspected](PeerStatus::Suspected) now.
    Suspected(NodeId),
    /// It was suspected, and is [gone](PeerStatus::Gone) now.
    Gone(NodeId),
    /// A connection broke: frames to or from the peer on this lane may have been lost. Those sent or received after
    /// this event are in order again.
    Gap(NodeId, Lane),
}

impl Transport {
    /// What happens to peers from now on.
    pub fn events(&self) -> broadcast::Receiver<PeerEvent> {
        self.inner.events.subscribe()
    }

    /// What this node knows of a peer. It is always reachable itself.
    pub fn status(&self, node: NodeId) -> PeerStatus {
        if node == self.inner.me {
            return PeerStatus::Reachable;
        }
        let detector = self.inner.detectors.lock().get(&node).cloned();
        detector.map(|d| d.lock().status()).unwrap_or_default()
    }

    /// Tells a peer's processes apart: it changes with each restart. `None` for this node, and one that was never
    /// heard.
    pub fn start_of(&self, node: NodeId) -> Option<u64> {
        let detector = self.inner.detectors.lock().get(&node).cloned();
        detector.and_then(|d| d.lock().start())
    }

    /// Whether it is another node, and [reachable](PeerStatus::Reachable). If not, it may only be paused.
    pub fn is_up(&self, node: NodeId) -> bool {
        node != self.inner.me && self.status(node) == PeerStatus::Reachable
    }

    /// Whether the peer is [gone](PeerStatus::Gone).
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.status(node) == PeerStatus::Gone
    }

    /// How long a silent peer is only suspected.
    pub fn net_ticktime(&self) -> Duration {
        self.inner.suspicion.net_ticktime
    }

    /// The peer has said that it stops: it is gone as soon as it falls silent.
    pub fn peer_stops(&self, node: NodeId) {
        self.inner.detector(node).lock().stopping();
    }

    /// Whether the peer is gone and its port refuses connections. One that is gone for its silence may still run.
    pub fn has_exited(&self, node: NodeId) -> bool {
        let detector = self.inner.detectors.lock().get(&node).cloned();
        detector.is_some_and(|d| d.lock().has_exited(Instant::now()))
    }
}

impl Inner {
    pub(super) fn detector(&self, node: NodeId) -> Arc<Mutex<Detector>> {
        self.detectors.lock().entry(node).or_default().clone()
    }

    pub(super) fn emit(&self, event: PeerEvent) {
        // The send fails only if there is no subscriber, which is fine.
        let _ = self.events.send(event);
    }

    /// Tells a peer's detector something. Its changes are announced under its lock, so that they keep their order.
    pub(super) fn detect<C: IntoIterator<Item = Change>>(
        &self,
        node: NodeId,
        observe: impl FnOnce(&mut Detector) -> C,
    ) {
        let detector = self.detector(node);
        let mut detector = detector.lock();
        for change in observe(&mut detector) {
            self.changed(node, change);
        }
    }

    /// Whether the peer's heartbeats arrive on an open lane.
    pub(super) fn hears(&self, node: NodeId) -> bool {
        let detector = self.detectors.lock().get(&node).cloned();
        detector.is_some_and(|d| d.lock().is_heard())
    }

    /// A frame has arrived from the peer, on any lane.
    pub(super) fn heard(&self, node: NodeId, process: ProcessId) {
        self.detect(node, |detector| detector.heard(process, Instant::now()));
    }

    pub(super) fn control_opened(&self, node: NodeId, process: ProcessId) {
        self.detect(node, |detector| detector.opened(process, Instant::now()));
        // The peer has reached this node, so it is probably reachable too. Redial without waiting for the backoff.
        self.redial(node);
    }

    pub(super) fn control_broke(&self, node: NodeId) {
        self.detector(node).lock().broke(Instant::now());
        self.note_traffic();
    }

    /// Nobody listens at a peer's address.
    pub(super) fn refused(&self, node: NodeId) {
        self.detect(node, |detector| detector.refused(Instant::now()));
    }

    /// Logs and announces a change of status.
    fn changed(&self, node: NodeId, change: Change) {
        let name = self.remote(node).map_or_else(|| self.name_of(node), |remote| remote.name.clone());

        // Drop the requests that wait for a redial. They could reach the peer's next process, which cannot tell a
        // resend from a new publish. Their senders decide whether to repeat them when the peer is up again.
        if matches!(change, Change::Suspected | Change::Gone(_))
            && let Some(remote) = self.remote(node)
        {
            remote.lanes[Lane::Queue.number()].drop_unretained();
        }

        match change {
            Change::Up(incarnation) => {
                info!(peer = %name, node = node.0, incarnation, "peer is up");
                self.emit(PeerEvent::Up(node, incarnation));
            }
            Change::Suspected => {
                tracing::warn!(peer = %name, node = node.0, "peer is down");
                if let Some(remote) = self.remotes.read().get(&node) {
                    remote.silences.send_modify(|n| *n += 1);
                }
                self.emit(PeerEvent::Suspected(node));
            }
            Change::Gone(reason) => {
                info!(peer = %name, node = node.0, ?reason, "peer is gone");
                self.emit(PeerEvent::Gone(node));
            }
        }
        self.notice_changes.send_modify(|n| *n += 1);
        self.note_traffic();
    }
}
