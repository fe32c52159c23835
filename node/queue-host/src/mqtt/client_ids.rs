//! Ensures that only one connection in the cluster uses each MQTT client identifier.
//!
//! A new connection sends a *claim* with an epoch from a hybrid clock to all nodes. Each node closes its older
//! connections of that identifier and replies once they have ended, so their wills precede whatever the new one
//! publishes. A node with a newer connection replies with that connection's claim. Nodes repeat their claims to a peer
//! that comes back, and of two connections the one with the higher epoch survives. Until then the frontend fences the
//! nodes that did not reply.
//!
//! A connection *reserves* its identifier on arrival, and may have to wait before it claims it. A reservation ends no
//! other connection, but a newer claim ends it and waits for it like any predecessor. So a client that gives up on a
//! waiting connection is not thrown out of its next one, and what it had sent on the first one comes first.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use warren_cluster::clock::now_ms;
use warren_proto::ids::NodeId;
use warren_proto::peer::MqttClaim;
use warren_proto::peer::broker_message::Kind;

use super::takeover_wait::LastWrite;
pub use super::takeover_wait::Writing;
use crate::queue_rpc::queue_transport::QueueTransport;
use crate::queue_rpc::router::QueueRouter;

/// Interval at which a new connection checks whether the nodes that it waits for are still up.
const PEER_CHECK: Duration = Duration::from_millis(100);
/// Time after which an unanswered claim is first resent. The interval then doubles, so a busy peer gets few copies.
const RESEND_AFTER: Duration = Duration::from_millis(200);
/// Claims that are repeated at a time, and the pause after them. A larger burst could delay the peer's heartbeats,
/// which are handled on the same thread.
const REPEAT_BATCH: usize = 1024;
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// The pause between two rounds of repeating all claims is this long for each batch sent, up to `MAX_REPEAT_PAUSE`. It
/// limits the load on a peer that keeps disconnecting.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);
const MAX_REPEAT_PAUSE: Duration = Duration::from_secs(5);
/// Bits of an epoch that count within one millisecond.
const COUNTER_BITS: u32 = 16;

/// Virtual host and client identifier.
pub(super) type Key = (Arc<str>, Arc<str>);

/// Tells a connection that a newer one has its client identifier.
#[derive(Debug, Clone, Copy)]
pub struct Takeover {
    /// The newer connection resumes the session, which cancels a will that has a delay.
    pub cancel_will: bool,
}

struct Holder {
    epoch: u64,
    /// False while the connection has only reserved the identifier.
    has_claimed: bool,
    /// Tells the connection to end. `None` once it has been told.
    takeover: Option<oneshot::Sender<Takeover>>,
    /// The node and epoch of each newer connection that has claimed this client identifier. Each gets its reply when
    /// this connection ends.
    successors: Vec<(NodeId, u64)>,
    last_write: Arc<Mutex<LastWrite>>,
}

/// The client identifiers of this node.
#[derive(Default)]
pub(crate) struct ClientIds {
    clock: u64,
    /// The connections that hold each client identifier, oldest first.
    holders: HashMap<Key, SmallVec<Holder, 1>>,
    /// For each claim of this node, the nodes that have not replied, and a sender to drop when all have.
    waiting: HashMap<u64, (Vec<NodeId>, oneshot::Sender<()>)>,
    /// Peers that let a claim time out, such as one that is booting. Nobody waits for them until they reply again.
    silent: HashSet<NodeId>,
    /// The peers that a task repeats claims to, and whether another round is due.
    repeats: HashMap<NodeId, bool>,
}

impl ClientIds {
    fn next_epoch(&mut self) -> u64 {
        self.clock = (self.clock + 1).max(now_ms() << COUNTER_BITS);
        self.clock
    }
}

/// A connection's hold on its client identifier. Dropping it lets a successor proceed.
pub struct ClientIdGuard {
    queue_transport: Arc<QueueTransport>,
    key: Key,
    epoch: u64,
    last_write: Arc<Mutex<LastWrite>>,
    /// Resolves when the connection has to end.
    pub takeover: oneshot::Receiver<Takeover>,
    /// The nodes that were not waited for, and so may still have an older connection.
    pub missed_by: Box<[NodeId]>,
}

impl ClientIdGuard {
    /// Orders the connections of a client identifier: a later one has a higher epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The client identifier and the epoch.
    pub(super) fn place(&self) -> (Key, u64) {
        (self.key.clone(), self.epoch)
    }

    /// Whether the connection has to end, and has yet to take that order.
    pub fn is_taken_over(&self) -> bool {
        !self.takeover.is_empty()
    }

    /// To be held during a metadata write. A successor then waits for as long as the metadata makes progress.
    pub fn writing(&self) -> Writing {
        Writing::begin(&self.last_write, LastWrite::Began(Instant::now()))
    }

    /// Returns a guard to hold during a permission check. A newer connection with this client identifier then waits for
    /// the check, without making other clients wait.
    pub fn asking(&self) -> Writing {
        Writing::begin(&self.last_write, LastWrite::Asking)
    }
}

impl Drop for ClientIdGuard {
    fn drop(&mut self) {
        let mut ids = self.queue_transport.client_ids.lock();
        ids.waiting.remove(&self.epoch);
        let Some(holders) = ids.holders.get_mut(&self.key) else { return };
        let Some(at) = holders.iter().position(|holder| holder.epoch == self.epoch) else { return };
        let mut holder = holders.remove(at);
        // A connection that never claimed has not waited for the older ones, so its successors still must.
        if !holder.has_claimed
            && let Some(older) = holders[..at].last_mut()
        {
            older.successors.append(&mut holder.successors);
        }
        if holders.is_empty() {
            ids.holders.remove(&self.key);
        }
        drop(ids);
        holder.successors.into_iter().for_each(|(node, epoch)| self.queue_transport.grant(node, epoch));
    }
}

impl QueueRouter {
    /// Gives a connection its place among those of an MQTT client identifier.
    pub fn reserve_client_id(&self, vhost: Arc<str>, client_id: Arc<str>) -> ClientIdGuard {
        let key = (vhost, client_id);
        let (sender, takeover) = oneshot::channel();
        let last_write = Arc::<Mutex<LastWrite>>::default();

        let mut ids = self.queue_transport.client_ids.lock();
        let epoch = ids.next_epoch();
        ids.holders.entry(key.clone()).or_default().push(Holder {
            epoch,
            has_claimed: false,
            takeover: Some(sender),
            successors: Vec::new(),
            last_write: Arc::clone(&last_write),
        });
        drop(ids);

        let queue_transport = Arc::clone(&self.queue_transport);
        ClientIdGuard { queue_transport, key, epoch, last_write, takeover, missed_by: Box::default() }
    }

    /// Takes a reserved client identifier, and waits until the older connections that had it have ended.
    #[warren_env::boxed]
    pub async fn claim_client_id(&self, reservation: ClientIdGuard, order: Takeover) -> ClientIdGuard {
        self.queue_transport.claim(self, reservation, order).await
    }

    /// Ends this node's connections of a client identifier whose epochs are below `epoch`, without their wills, and
    /// returns whether any is left. Later claims get a higher epoch.
    pub fn end_older_claims(&self, vhost: &str, client_id: &str, epoch: u64) -> bool {
        self.queue_transport.end_older_claims(&(vhost.into(), client_id.into()), epoch)
    }
}

impl QueueTransport {
    /// Takes a client identifier, and waits until its other connections have ended on the nodes that are up.
    async fn claim(&self, router: &QueueRouter, mut claim: ClientIdGuard, order: Takeover) -> ClientIdGuard {
        let epoch = claim.epoch;
        let (done, mut granted) = oneshot::channel();
        let (nodes, mut missed_by): (Vec<_>, Vec<_>) =
            router.metadata.nodes().iter().map(|node| node.id).partition(|node| self.is_up(*node));
        {
            let ids = &mut *self.client_ids.lock();
            let holders = ids.holders.get_mut(&claim.key).into_iter().flatten();
            holders.filter(|holder| holder.epoch == epoch).for_each(|holder| holder.has_claimed = true);

            let (silent, awaited): (Vec<NodeId>, _) = nodes.iter().partition(|node| ids.silent.contains(*node));
            missed_by.extend(silent);
            ids.waiting.insert(epoch, (awaited, done));
        }

        for node in nodes.iter().filter(|node| **node != self.me) {
            self.send_claim(*node, &claim.key, epoch, order.cancel_will);
        }
        self.claimed(self.me, &claim.key, epoch, order);

        // A node that goes down or stays silent is not waited for. The frontend fences it instead.
        let began = Instant::now();
        let request = claim_message(&claim.key, epoch, order.cancel_will);
        let mut timeouts = pin!(async {
            // Nearly every claim is granted by now, and is spared a timer for each node.
            sleep(PEER_CHECK).await;
            join_all(nodes.iter().map(|node| router.takeover_times_out(*node, &request, began))).await
        });
        let mut backoff = RESEND_AFTER;
        let mut resend_at = Instant::now() + backoff;
        let mut has_timed_out = false;
        while !has_timed_out {
            tokio::select! {
                biased;
                _ = &mut granted => break,
                _ = &mut timeouts => has_timed_out = true,
                () = sleep(PEER_CHECK) => {}
            }

            for node in nodes.iter().filter(|node| !self.is_up(**node)) {
                missed_by.push(*node);
                self.granted(*node, epoch);
            }
            let ids = &mut *self.client_ids.lock();
            if has_timed_out && let Some((late, _)) = ids.waiting.remove(&epoch) {
                ids.silent.extend(late.iter().filter(|node| **node != self.me));
                missed_by.extend(late);
            }

            // Resend the claim to the nodes that have not replied. A peer drops its reply while it suspects this node,
            // for example just after this node was paused, and this node cannot observe that.
            if Instant::now() >= resend_at
                && let Some((awaited, _)) = ids.waiting.get(&epoch)
            {
                for node in awaited.iter().filter(|node| **node != self.me) {
                    tracing::debug!(peer = self.name_of(*node), "resending MQTT claim");
                    self.send_claim(*node, &claim.key, epoch, order.cancel_will);
                }
                backoff *= 2;
                resend_at = Instant::now() + backoff;
            }
        }

        missed_by.sort_unstable();
        missed_by.dedup();
        claim.missed_by = missed_by.into();
        claim
    }

    /// Whether `node` has yet to grant this node's claim of `epoch`.
    pub(super) fn awaits_grant(&self, node: NodeId, epoch: u64) -> bool {
        self.client_ids.lock().waiting.get(&epoch).is_some_and(|(awaited, _)| awaited.contains(&node))
    }

    /// The nodes that have yet to grant this node's claim of `epoch`.
    pub(super) fn awaited_nodes(&self, epoch: u64) -> Vec<NodeId> {
        self.client_ids.lock().waiting.get(&epoch).map(|(awaited, _)| awaited.clone()).unwrap_or_default()
    }

    /// The latest write of each of this node's connections that `claim` replaces.
    pub(super) fn last_writes_before(&self, claim: &MqttClaim) -> Vec<LastWrite> {
        let key: Key = (claim.vhost.as_str().into(), claim.client_id.as_str().into());
        let ids = self.client_ids.lock();
        let older = ids.holders.get(&key).into_iter().flatten().filter(|holder| holder.epoch < claim.epoch);
        older.map(|holder| *holder.last_write.lock()).collect()
    }

    /// Applies a claim that this node has missed. Returns whether it still has an older connection.
    fn end_older_claims(&self, key: &Key, epoch: u64) -> bool {
        let mut ids = self.client_ids.lock();
        ids.clock = ids.clock.max(epoch);
        let mut found = false;
        for older in ids.holders.get_mut(key).into_iter().flatten().filter(|holder| holder.epoch < epoch) {
            found = true;
            if let Some(takeover) = older.takeover.take() {
                let _ = takeover.send(Takeover { cancel_will: true });
            }
        }
        found
    }

    /// Repeats all claims to a peer that may have missed them.
    pub fn repeat_claims(self: &Arc<Self>, node: NodeId) {
        if self.client_ids.lock().repeats.insert(node, true).is_none() {
            tokio::spawn(Arc::clone(self).repeat_while_due(node));
        }
    }

    async fn repeat_while_due(self: Arc<Self>, node: NodeId) {
        while let Some(claims) = self.take_due_claims(node) {
            for batch in claims.chunks(REPEAT_BATCH) {
                batch.iter().for_each(|(key, epoch)| self.send_claim(node, key, *epoch, false));
                sleep(BATCH_PAUSE).await;
            }
            let batches = claims.len().div_ceil(REPEAT_BATCH) as u32;
            sleep((REPEAT_PAUSE * batches).min(MAX_REPEAT_PAUSE)).await;
        }
    }

    /// The claims to repeat to `node`. Returns `None` if no further round is due, which ends that peer's task.
    fn take_due_claims(&self, node: NodeId) -> Option<Vec<(Key, u64)>> {
        let mut ids = self.client_ids.lock();
        ids.repeats.remove(&node).filter(|due| *due)?;
        ids.repeats.insert(node, false);
        let live = ids.holders.iter().filter_map(|(key, holders)| {
            newest_claim(holders).filter(|holder| holder.takeover.is_some()).map(|holder| (key.clone(), holder.epoch))
        });
        Some(live.collect())
    }

    pub(crate) fn claim_received(&self, from: NodeId, claim: MqttClaim) {
        let key = (claim.vhost.into(), claim.client_id.into());
        self.claimed(from, &key, claim.epoch, Takeover { cancel_will: claim.cancel_will });
    }

    /// Applies a claim of any node: ends older connections here, and grants the claim once they have ended.
    fn claimed(&self, from: NodeId, key: &Key, epoch: u64, order: Takeover) {
        let mut ids = self.client_ids.lock();
        ids.clock = ids.clock.max(epoch);
        let holders = ids.holders.get_mut(key).map(|holders| &mut holders[..]).unwrap_or_default();
        let (older, newer) =
            holders.split_at_mut(holders.partition_point(|holder| (holder.epoch, self.me) < (epoch, from)));

        // This node has a newer connection. Send its claim back, so that the claiming node closes the older one.
        if let Some(newest) = newest_claim(newer).filter(|_| from != self.me) {
            self.send_claim(from, key, newest.epoch, false);
        }

        for takeover in older.iter_mut().filter_map(|holder| holder.takeover.take()) {
            let _ = takeover.send(order);
        }
        if let Some(predecessor) = older.last_mut() {
            if !predecessor.successors.contains(&(from, epoch)) {
                predecessor.successors.push((from, epoch));
            }
            return;
        }
        drop(ids);
        self.grant(from, epoch);
    }

    fn grant(&self, to: NodeId, epoch: u64) {
        if to == self.me { self.granted(to, epoch) } else { self.to_node(to, Kind::MqttGranted(epoch)) }
    }

    /// Records that the node `from` has granted this node's claim of `epoch`: it has no older connection left.
    pub(crate) fn granted(&self, from: NodeId, epoch: u64) {
        let mut ids = self.client_ids.lock();
        ids.silent.remove(&from);
        let Some((nodes, _)) = ids.waiting.get_mut(&epoch) else { return };
        nodes.retain(|node| *node != from);
        if nodes.is_empty() {
            ids.waiting.remove(&epoch);
        }
    }

    fn send_claim(&self, to: NodeId, key: &Key, epoch: u64, cancel_will: bool) {
        self.to_node(to, Kind::MqttClaim(claim_message(key, epoch, cancel_will)));
    }
}

fn newest_claim(holders: &[Holder]) -> Option<&Holder> {
    holders.iter().rfind(|holder| holder.has_claimed)
}

pub(super) fn claim_message((vhost, client_id): &Key, epoch: u64, cancel_will: bool) -> MqttClaim {
    MqttClaim { vhost: vhost.to_string(), client_id: client_id.to_string(), epoch, cancel_will }
}
