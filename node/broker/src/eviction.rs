//! [Evicts](warren_queue_host::evictions) nodes that are gone, deletes their clients' exclusive queues,
//! and tells those that return what they have lost.

mod file;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_cluster::peer_calls::{Codec, Method, PeerCalls, Refusal};
use warren_env::time::Instant;
use warren_proto::ids::{NodeId, SessionRef};
use warren_queue_host::evictions::Losses;
use warren_queue_host::queue_rpc::registry::CloseReason;
use warren_raft::defect::Defect;

use crate::node::Broker;

const EVICTED: Method<Notice, ()> = Method::new("queues/evicted", Codec::JSON, Codec::NULL);
/// Timeout of the `EVICTED` call, of the metadata fence before an eviction, and of the deletions after it. All are
/// retried.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const CLOSE_TEXT: &str =
    "this node was unreachable for too long, and the connection has lost a queue or its deliveries";

/// The clients to close, each as the incarnation of its node's process and its id in that process.
#[derive(Serialize, Deserialize)]
struct Notice {
    sessions: Vec<(u64, u64)>,
    connections: Vec<(u64, u64)>,
}

/// Runs until the broker is dropped.
pub(crate) async fn run(broker: Weak<Broker>) {
    let Some(mut saved) = broker.upgrade().map(|broker| broker.load_losses()) else { return };

    while let Some(broker) = broker.upgrade() {
        let (all_told, ()) = tokio::join!(broker.tell_returned_nodes(), broker.evict_gone_nodes());
        // Save the losses before deleting the queues. Otherwise a crash could leave a client whose exclusive queue is
        // gone, with no record from which to tell its node.
        broker.save_losses(&mut saved).await;
        let all_deleted = broker.delete_evicted_queues().await;
        let queue_transport = Arc::clone(&broker.queue_transport);
        drop(broker);

        let evictions = queue_transport.evictions();
        tokio::select! {
            () = evictions.changed.notified() => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if !all_told || !all_deleted || evictions.has_candidates() => {}
        }
    }
}

impl Broker {
    /// Loads the losses that had not been reported when this node stopped, and returns them as they were saved.
    fn load_losses(&self) -> BTreeMap<NodeId, Losses> {
        let saved = file::load(&self.config.data).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read evictions");
            BTreeMap::new()
        });
        for (node, losses) in saved.iter().filter(|(node, _)| self.metadata.has_node(**node)) {
            self.queue_transport.evictions().add_losses(*node, losses.clone());
        }
        saved
    }

    /// Rewrites the file if it is out of date. After a failure, only the next change tries again.
    async fn save_losses(&self, saved: &mut BTreeMap<NodeId, Losses>) {
        let untold = self.queue_transport.evictions().untold();
        if untold == *saved {
            return;
        }
        saved.clone_from(&untold);

        let data = self.config.data.clone();
        if let Ok(Err(error)) = warren_env::blocking::spawn(move || file::save(&data, &untold)).await {
            tracing::warn!(%error, "failed to save evictions");
        }
    }

    async fn evict_gone_nodes(&self) {
        if Defect::NoEviction.is_injected() {
            return;
        }
        let evictions = self.queue_transport.evictions();
        let asked_at = Instant::now();

        // Evict only after a consistent read of the metadata. That proves that this node is with the majority, and is
        // not itself the one that was cut off.
        if !evictions.has_candidates() || self.metadata.fence(TIMEOUT).await.is_err() {
            return;
        }

        for node in evictions.evict(asked_at, Instant::now()) {
            // Every node records the exclusive queues, since the node that deletes one may be down when its owner
            // returns.
            let owned =
                self.metadata.queues().into_iter().filter_map(|queue| Some((queue.group, queue.exclusive_owner?)));
            let exclusive = owned.filter(|(_, owner)| owner.node == node).collect();
            evictions.add_losses(node, Losses { exclusive, ..Losses::default() });
            self.hosts.peer_evicted(node);
        }
    }

    /// Deletes the exclusive queues of evicted nodes. Returns `false` if that has to be retried.
    ///
    /// Every node does so, since any other may fail. A deletion names the queue's revision, and so spares a successor.
    async fn delete_evicted_queues(&self) -> bool {
        let groups = self.queue_transport.evictions().exclusive_queues();
        let queues: Vec<_> = groups.into_iter().filter_map(|group| self.metadata.queue_of_group(group)).collect();
        if queues.is_empty() {
            return true;
        }

        let is_done = matches!(tokio::time::timeout(TIMEOUT, self.topology.delete_queues(&queues)).await, Ok(Ok(())));
        if is_done {
            tracing::info!(queues = queues.len(), "deleted the exclusive queues of a node that is gone");
        }
        is_done
    }

    /// Reports their losses to evicted nodes that are back. Returns `false` if a report has to be retried.
    async fn tell_returned_nodes(&self) -> bool {
        let evictions = self.queue_transport.evictions();
        let mut all_told = true;
        for (node, losses) in evictions.take_returned() {
            if self.tell_of_losses(node, &losses).await.is_none() {
                evictions.add_losses(node, losses);
                all_told = false;
            }
        }
        all_told
    }

    async fn tell_of_losses(&self, node: NodeId, losses: &Losses) -> Option<()> {
        // Losses that were loaded from the file are offered for reporting at once, although their node may still be
        // down.
        if !self.queue_transport.is_up(node) {
            return None;
        }

        // Have the owning connections closed even if their exclusive queues still exist, since a deletion that timed
        // out may yet commit.
        let notice = Notice {
            sessions: losses.sessions.iter().map(|session| (session.incarnation, session.id)).collect(),
            connections: losses.exclusive.values().map(|owner| (owner.incarnation, owner.connection)).collect(),
        };
        if notice.sessions.is_empty() && notice.connections.is_empty() {
            return Some(());
        }

        EVICTED.ask(&self.transport, node, &notice, TIMEOUT).await.ok()
    }

    pub(crate) fn register_eviction_calls(self: &Arc<Self>, calls: &PeerCalls) {
        EVICTED.serve(calls, self, Self::close_evicted_clients);
    }

    async fn close_evicted_clients(self: Arc<Self>, notice: Notice) -> Result<(), Refusal> {
        let reason = || CloseReason::Operator(CLOSE_TEXT.to_owned());
        let mut clients = 0;
        for (incarnation, id) in notice.sessions {
            clients +=
                usize::from(self.sessions.close_session(SessionRef { node: self.me, incarnation, id }, reason()));
        }
        for (incarnation, id) in notice.connections {
            let is_of_this_process = incarnation == self.sessions.incarnation();
            clients += usize::from(is_of_this_process && self.sessions.close_connection(id, reason()));
        }

        if clients > 0 {
            tracing::warn!(clients, "this node was declared gone; closing clients that lost queues or deliveries");
        }
        Ok(())
    }
}
