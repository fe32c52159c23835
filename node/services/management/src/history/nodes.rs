//! Records what this node sees of its peers, its links to them, and the metadata's leadership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use warren_broker::Broker;
use warren_proto::ids::NodeId;
use warren_raft::transport::{PeerEvent, PeerStatus};

use crate::peers;

/// Interval between polls of the relays and the metadata leader, whose changes raise no event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What was last recorded of a peer.
struct Peer {
    status: PeerStatus,
    relays: Vec<NodeId>,
}

pub(super) async fn watch(broker: Arc<Broker>) {
    let mut events = broker.transport().events();
    let mut known = BTreeMap::<NodeId, Peer>::new();
    let mut was_leader = false;
    loop {
        let members = peers::all(&broker);
        known.retain(|node, _| members.contains(node));
        for node in members.into_iter().filter(|node| *node != broker.me()) {
            // Start from `Suspected`, the status of every peer before its first heartbeat, so that this is not recorded
            // as a change.
            let peer = known.entry(node).or_insert(Peer { status: PeerStatus::Suspected, relays: Vec::new() });
            // Record the current status only when no events are queued, because queued events are older and must be
            // recorded first.
            if events.is_empty() {
                peer.set_status(&broker, node, broker.transport().status(node));
                peer.check_link(&broker, node);
            }
        }

        let is_leader = broker.metadata().leader() == Some(broker.me());
        if is_leader && !was_leader {
            broker.metadata().events().history.record(
                "metadata.leader.elected",
                None,
                || json!({"name": broker.name()}),
            );
        }
        was_leader = is_leader;

        let (node, status) = match tokio::time::timeout_at(warren_env::tick::within(POLL_INTERVAL), events.recv()).await
        {
            Ok(Ok(PeerEvent::Up(node, ..))) => (node, PeerStatus::Reachable),
            Ok(Ok(PeerEvent::Suspected(node))) => (node, PeerStatus::Suspected),
            Ok(Ok(PeerEvent::Gone(node))) => (node, PeerStatus::Gone),
            Ok(Err(RecvError::Closed)) => return,
            _ => continue,
        };
        if let Some(peer) = known.get_mut(&node) {
            peer.set_status(&broker, node, status);
        }
    }
}

impl Peer {
    fn set_status(&mut self, broker: &Broker, node: NodeId, status: PeerStatus) {
        if std::mem::replace(&mut self.status, status) == status {
            return;
        }
        let event = match status {
            PeerStatus::Reachable => "node.reachable",
            PeerStatus::Suspected => "node.suspected",
            PeerStatus::Gone => "node.gone",
        };
        broker.metadata().events().history.record(event, None, || json!({"name": peers::name(broker, node)}));
    }

    fn check_link(&mut self, broker: &Broker, node: NodeId) {
        // Skip a peer that is unreachable or being redialled: its empty list of relays would be mistaken for a direct
        // link.
        let relays = broker.transport().relays_to(node);
        if !broker.transport().is_up(node) || !broker.transport().has_route(node) || relays == self.relays {
            return;
        }

        let history = &broker.metadata().events().history;
        let name = peers::name(broker, node);
        if relays.is_empty() {
            history.record("link.direct", None, || json!({"name": name}));
        } else {
            history.record("link.relayed", None, || json!({"name": name, "via": peers::names(broker, &relays)}));
        }
        self.relays = relays;
    }
}
