//! Waiting for a classic queue whose node has crashed.
//!
//! A crashed node is often back in seconds, and many clients give up for good on a 404. So their declares, consumes and
//! gets wait, as in RabbitMQ. A node that shuts down cleanly announces that first, and requests do not wait for it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_env::time::Instant;
use warren_error::{BrokerError, Missing};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{NodeId, SessionRef};

use super::protocol::{QueueReply, QueueRequest};
use super::restarts::RESTARTING;
use super::router::QueueRouter;

/// How long a request waits for a crashed node.
const CRASH_WAIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
/// The peer call with which a node announces a clean shutdown.
const STOPPING: Method<u64, ()> = Method::new("queues/stopping", Codec::JSON, Codec::NULL);
/// How long a stopping node waits for each peer's reply. A peer that misses the call treats the stop as a crash, so its
/// clients merely wait longer for their error.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(1);

/// The peers that announced their stop and have not been back since.
#[derive(Default)]
pub struct StoppedPeers(Mutex<HashSet<NodeId>>);

/// The error for a queue whose only node is down.
pub(super) fn home_is_down(target: &QueueTarget) -> BrokerError {
    BrokerError::from(Missing::HomeNode { queue: target.name.to_string(), vhost: target.vhost.to_string() })
}

impl QueueRouter {
    /// Registers the calls by which peers announce their stop or restart.
    pub(super) fn register_stop_calls(self: &Arc<Self>, calls: &PeerCalls) {
        STOPPING.serve(calls, self, |router, node| async move {
            router.stopped.0.lock().insert(NodeId(node));
            router.queue_transport.transport.peer_stops(NodeId(node));
            Ok(())
        });
        RESTARTING.serve(calls, self, |router, node| async move {
            router.prepare_for_restart(NodeId(node)).await;
            Ok(())
        });
    }

    /// Tells the running peers that this node is shutting down cleanly.
    #[warren_env::boxed]
    pub async fn announce_stop(&self) {
        self.tell_peers(STOPPING, STOPPING_TIMEOUT).await;
    }

    /// Calls `method` with this node's id on all reachable peers, and waits up to `timeout` for their replies.
    pub(super) async fn tell_peers(&self, method: Method<u64, ()>, timeout: Duration) {
        let mut peers: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        peers.retain(|node| *node != self.me && self.queue_transport.is_up(*node));
        method.ask_all(&self.queue_transport.transport, &peers, &self.me.0, timeout).await;
    }

    /// A peer became reachable.
    pub fn peer_up(&self, node: NodeId) {
        self.stopped.0.lock().remove(&node);
    }

    /// Whether a client's request that began at `since` goes on waiting for its queue's node.
    pub fn waits_for_home(&self, target: &QueueTarget, since: Instant) -> bool {
        target.kind == QueueKind::Classic
            && (since.elapsed() < CRASH_WAIT || self.is_paused(target))
            && target
                .location()
                .sole_node()
                .is_some_and(|home| home != self.me && !self.stopped.0.lock().contains(&home))
    }

    /// Whether a queue is transient and its node's process seems to have exited. A firewall can make a live node look
    /// exited, so such a queue is deleted only when a client declares its name again.
    pub fn has_ended_with_home(&self, target: &QueueTarget) -> bool {
        let transport = &self.queue_transport;
        let has_ended = |home| {
            transport.is_evicted(home)
                && (transport.transport.has_exited(home) || self.stopped.0.lock().contains(&home))
        };
        target.location().sole_node().is_some_and(has_ended) && !target.record().durable
    }

    /// Waits after a request has failed because its queue's node is down. Returns whether to try again.
    #[warren_env::boxed]
    pub async fn await_home(&self, target: &QueueTarget, error: &BrokerError, since: Instant) -> bool {
        // Retry after a timeout too, because a restarted node is reachable before it has recovered its queues.
        if *error != home_is_down(target) && !matches!(error, BrokerError::Timeout(_)) {
            return false;
        }

        while self.waits_for_home(target, since) {
            tokio::time::sleep(POLL).await;
            if target.location().sole_node().is_none_or(|home| self.queue_transport.is_up(home))
                || !self.metadata.has_queue(target.group)
                || self.has_ended_with_home(target)
            {
                return true;
            }
        }
        false
    }

    /// Like [`call_queue_behind`](Self::call_queue_behind). If `waits` is set and the queue's node has crashed, waits
    /// for the node and tries again, so the queue may get the request twice.
    pub(crate) async fn call_queue_waiting(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        preamble: &[(u64, QueueRequest)],
        request: QueueRequest,
        waits: bool,
    ) -> Result<(NodeId, QueueReply), BrokerError> {
        let since = Instant::now();
        loop {
            match self.call_queue_behind(from, target, preamble, request.clone()).await {
                Err(error) if waits && self.await_home(target, &error, since).await => {}
                outcome => return outcome,
            }
        }
    }
}
