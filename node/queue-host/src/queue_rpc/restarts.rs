//! Planned restarts of peers, during which messages for their durable classic queues wait instead of being dropped.
//!
//! A node that restarts is gone like any stopped node, so whatever its clients owned is released at once. In addition
//! it is *expected back*, for at most `net_ticktime`.
//!
//! A classic queue forgets its publishers' sequence numbers in a restart. A publish that had no reply by then could
//! neither be resent without risking a duplicate, nor be dropped without risking a loss. A handshake avoids that choice:
//!
//! 1. Just before it closes its queues, the node announces the restart to each peer.
//! 2. The peer stops giving out `PublishPermit`s for that node, so its sessions hold new publishes back.
//! 3. The peer replies once all permits have been returned, which means that every publish it sent has been answered.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_cluster::peer_calls::{Codec, Method};
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use super::router::QueueRouter;

/// The call by which a node announces its restart.
pub(super) const RESTARTING: Method<u64, ()> = Method::new("queues/restarting", Codec::JSON, Codec::NULL);
/// How long the handshake may delay a restart. Publishes that never get their reply are refused, as after a crash.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the only node of an unreplicated queue can be reached. A replicated queue always counts as `Present`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HomeStatus {
    /// The node is reachable, or only suspected.
    Present,
    /// The node is gone but expected back, and the queue will survive the restart.
    Restarting,
    /// The node is gone, and nothing should wait for the queue.
    Lost,
}

/// Held by a session for as long as it has sent publishes to an unreplicated queue that are unanswered.
#[derive(Debug, Clone, Default)]
pub(crate) struct PublishPermit(Arc<()>);

#[derive(Default)]
struct Peer {
    announcement: Option<Announcement>,
    /// Sessions hold clones of this permit while they have unanswered publishes to the peer's unreplicated queues.
    permit: PublishPermit,
}

#[derive(Clone, Copy)]
struct Announcement {
    /// Identifies the process that announced its restart. The announcement ends when another process is heard.
    start: Option<u64>,
    received_at: Instant,
}

/// What this node knows about the planned restarts of its peers.
#[derive(Default)]
pub struct Restarts(Mutex<FxHashMap<NodeId, Peer>>);

impl QueueRouter {
    /// Tells the peers to expect this node back, and waits until their publishes to its queues have been answered.
    #[warren_env::boxed]
    pub async fn announce_restart(&self) {
        self.tell_peers(RESTARTING, HANDSHAKE_TIMEOUT).await;
    }

    /// Carries out the peer's part of the handshake for the restart of `node`.
    pub(super) async fn prepare_for_restart(&self, node: NodeId) {
        let received_at = Instant::now();
        let announcement = Announcement { start: self.queue_transport.start_of(node), received_at };
        self.restarts.0.lock().entry(node).or_default().announcement = Some(announcement);

        let has_permits =
            || self.restarts.0.lock().get(&node).is_some_and(|peer| Arc::strong_count(&peer.permit.0) > 1);
        while has_permits() && received_at.elapsed() < HANDSHAKE_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Allows a session to send new publishes to an unreplicated queue on `node`, unless that node is about to restart.
    pub(crate) fn publish_permit(&self, node: NodeId) -> Option<PublishPermit> {
        // Both are read under one lock, so either the handshake sees this permit or this call sees the announcement.
        let (permit, announcement) = {
            let mut peers = self.restarts.0.lock();
            let peer = peers.entry(node).or_default();
            (peer.permit.clone(), peer.announcement)
        };
        (!self.is_in_force(node, announcement)).then_some(permit)
    }

    /// Whether `node` has announced a restart, and is neither back nor overdue.
    pub(crate) fn is_expected_back(&self, node: NodeId) -> bool {
        let announcement = self.restarts.0.lock().get(&node).and_then(|peer| peer.announcement);
        self.is_in_force(node, announcement)
    }

    fn is_in_force(&self, node: NodeId, announcement: Option<Announcement>) -> bool {
        announcement.is_some_and(|Announcement { start, received_at }| {
            received_at.elapsed() < self.queue_transport.transport.net_ticktime()
                && self.queue_transport.start_of(node) == start
        })
    }

    /// Whether the queue's only node is gone, and if so, whether the queue is worth waiting for.
    pub fn home_status(&self, target: &QueueTarget) -> HomeStatus {
        if !self.home_is_lost(target) {
            return HomeStatus::Present;
        }

        let record = target.record();
        if record.durable && record.exclusive_owner.is_none() && self.is_expected_back(record.home) {
            return HomeStatus::Restarting;
        }

        // The node may have returned since the first check, which also ends its announcement.
        if self.home_is_lost(target) { HomeStatus::Lost } else { HomeStatus::Present }
    }
}
