//! Passes peer status from the failure detector to the components, and peer addresses from the metadata to the
//! transport.

use std::collections::{HashMap, HashSet};
use std::sync::Weak;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::task::JoinSet;
use warren_cluster::membership::contacts;
use warren_env::time::Instant;
use warren_proto::ids::NodeId;
use warren_raft::transport::{Lane, PeerEvent};

use crate::node::Broker;

/// A peer that has sent no heartbeat this long after boot is reported to the components.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the consistent read that confirms a node's removal.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before that read is repeated. A node that starts first may wait long for a majority.
const FENCE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until the broker is dropped.
pub(super) async fn follow(broker: Weak<Broker>, events: &mut broadcast::Receiver<PeerEvent>) {
    let Some(mut changes) = broker.upgrade().map(|b| b.metadata.nodes_changed()) else { return };
    // The first pass handles the nodes that exist already.
    changes.mark_changed();
    // Start with the peers that the boot has dialled, which may have been removed from the cluster since. Their empty
    // addresses make the first pass look each one up in the metadata.
    let remembered = broker.upgrade().map(|b| b.remembered_peers()).unwrap_or_default();
    let mut addresses: HashMap<NodeId, String> = remembered.into_iter().map(|node| (node, String::new())).collect();
    // Yields the nodes whose removal a consistent read has confirmed.
    let mut left = JoinSet::new();
    // Removed nodes that may still be running, to vote for their own removal.
    let mut leaving: Vec<NodeId> = Vec::new();
    // Peers with a reported status. The failure detector reports none for a peer that it never heard, but hibernating
    // groups must learn that it is down.
    let mut reported: HashSet<NodeId> = HashSet::new();
    let mut look = tokio::time::interval_at(Instant::now() + FIRST_HEARTBEAT_TIMEOUT, FIRST_HEARTBEAT_TIMEOUT);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);

    loop {
        tokio::select! {
            _ = look.tick() => {
                let Some(broker) = broker.upgrade() else { return };
                broker.remove_departed(&mut leaving);
                let nodes = broker.metadata.nodes().into_iter().map(|node| node.id);
                for node in nodes.filter(|node| !broker.queue_transport.is_up(*node)) {
                    if reported.insert(node) {
                        broker.report_status(node);
                    }
                }
            }
            Some(Ok(node)) = left.join_next() => {
                let Some(broker) = broker.upgrade() else { return };
                leaving.push(node);
                broker.remove_departed(&mut leaving);
            }
            event = events.recv() => {
                let Some(broker) = broker.upgrade() else { return };
                if let Ok(PeerEvent::Up(node, _) | PeerEvent::Suspected(node)) = event {
                    reported.insert(node);
                }
                match event {
                    Ok(event) => broker.peer_event(event),
                    // Events were missed, so every peer's status is reported again.
                    Err(broadcast::error::RecvError::Lagged(_)) => {
                        for (node, ..) in broker.transport.peers() {
                            broker.report_status(node);
                        }
                    }
                    Err(broadcast::error::RecvError::Closed) => return,
                }
            }
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                let Some(broker) = broker.upgrade() else { return };
                let nodes = broker.metadata.nodes();

                for (node, _) in addresses.extract_if(|id, _| !nodes.iter().any(|n| n.id == *id)) {
                    // A replayed log names nodes that left and came back long ago. Such a node may be the only one that
                    // can send the rest of the log, so it is not dropped before its removal is confirmed.
                    let metadata = broker.metadata.clone();
                    left.spawn(async move {
                        while metadata.fence(FENCE_TIMEOUT).await.is_err() {
                            tokio::time::sleep(FENCE_RETRY_DELAY).await;
                        }
                        node
                    });
                }

                for node in nodes {
                    if node.id != broker.me && addresses.get(&node.id) != Some(&node.address) {
                        if !broker.member.dials_as_configured(&node.name) {
                            broker.transport.set_peer(node.id, &node.name, &node.address);
                        }
                        addresses.insert(node.id, node.address.clone());
                    }
                }
            }
        }
    }
}

impl Broker {
    /// The other nodes that this one knows from its own files: the saved contacts and the cluster's founders.
    fn remembered_peers(&self) -> Vec<NodeId> {
        let saved = contacts::contacts(&self.config.data).into_iter().map(|peer| NodeId::of_name(&peer.name));
        let founders = self.member.cluster.initial_members.iter().map(|founder| NodeId::of_name(&founder.name));
        saved.chain(founders).filter(|node| *node != self.me).collect()
    }

    /// Stops dialling the nodes in `leaving` that have left. Nodes that have neither left nor rejoined stay in the
    /// list.
    fn remove_departed(&self, leaving: &mut Vec<NodeId>) {
        leaving.retain(|node| !self.metadata.has_node(*node));
        let has_left = |node: &mut NodeId| crate::forget::has_left(&self.metadata, &self.queue_transport, *node);
        for node in leaving.extract_if(.., has_left) {
            self.transport.remove_peer(node);
            self.queue_transport.evictions().forget(node);
        }
    }

    /// Makes up for events that were missed.
    fn report_status(&self, node: NodeId) {
        if self.transport.is_up(node) {
            return self.peer_event(PeerEvent::Up(node, 0));
        }
        self.peer_event(PeerEvent::Suspected(node));
        if self.transport.is_gone(node) {
            self.peer_event(PeerEvent::Gone(node));
        }
    }

    fn peer_event(&self, event: PeerEvent) {
        let meta = self.metadata.host();
        match event {
            PeerEvent::Up(node, _) => {
                self.flags.peer_up();
                self.queue_transport.evictions().peer_up(node, Instant::now());
                if let Some(host) = meta {
                    host.peer_up(node);
                }
                self.hosts.peer_up(node);
                self.router.peer_up(node);
                self.sessions.node_up(node);
                self.queue_transport.repeat_claims(node);
                self.replicas.may_grow().notify_one();
            }
            PeerEvent::Suspected(node) => {
                self.flags.peer_down(node);
                if let Some(host) = meta {
                    host.peer_down(node);
                }
                self.hosts.peer_suspected(node);
            }
            PeerEvent::Gap(node, Lane::Queue) => {
                self.hosts.peer_gap(node);
                self.sessions.node_up(node);
                self.queue_transport.repeat_claims(node);
            }
            PeerEvent::Gone(node) => {
                self.hosts.peer_gone(node);
                self.queue_transport.peer_gone(node);
                self.queue_transport.evictions().peer_gone(node, Instant::now());
            }
            PeerEvent::Gap(..) => {}
        }
    }
}
