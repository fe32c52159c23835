//! This node as a member of its cluster.

use std::sync::Arc;

use warren_proto::ids::{GroupId, NodeId};
use warren_raft::transport::Transport;

use super::formation::{JOIN, Peer};
use super::hello::HelloService;
use super::identity_file::Cluster;
use super::removal::MEMBERSHIP_STATUS;
use crate::metadata::Metadata;
use crate::peer_calls::{PeerCalls, Refusal};

/// Admits joining nodes, lists peers and detects this node's own removal.
#[derive(warren_env::SendSync)]
pub struct LocalMember {
    /// This node.
    pub me: NodeId,
    /// This node's name and peer address.
    pub own: Peer,
    /// The peers in the configuration.
    pub configured: Vec<Peer>,
    /// The cluster as it was formed.
    pub cluster: Cluster,
    /// Holds the current list of nodes.
    pub metadata: Metadata,
    /// The way to the other nodes.
    pub transport: Transport,
    /// Replies to nodes that look for a cluster.
    pub hello: Arc<HelloService>,
    /// The nodes that have dialled this one.
    pub callers: Arc<super::callers::Callers>,
}

impl LocalMember {
    /// Advertises the cluster, and registers [`JOIN`] and [`MEMBERSHIP_STATUS`].
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        self.hello.joined(self.cluster.clone(), self.metadata.clone());
        JOIN.serve(calls, self, |member, request| async move { member.handle_join(&request).await });
        MEMBERSHIP_STATUS.serve(calls, self, |member, question| async move {
            member.membership_status(question).await.map_err(|reason| Refusal::new("unknown", reason))
        });
    }

    /// The nodes in the metadata, sorted by name.
    pub fn peers(&self) -> Vec<Peer> {
        let nodes = self.metadata.nodes();
        nodes.iter().map(|n| Peer { name: n.name.to_string(), address: n.address.clone() }).collect()
    }

    /// Whether a peer is configured and the transport dials it. The address in the peer's record must not replace the
    /// configured one: the peer can correct its record only once a majority has found it.
    pub fn dials_as_configured(&self, name: &str) -> bool {
        self.configured.iter().any(|peer| peer.name == name)
            && self.transport.peers().iter().any(|(_, known, _)| known == name)
    }

    /// Whether the address at which a peer is dialled works.
    pub(super) fn reaches_directly(&self, node: NodeId) -> bool {
        self.transport.has_route(node) && self.transport.relays_to(node).is_empty()
    }

    /// Names of the unreachable metadata members. Works before the metadata can be read.
    pub fn missing_members(&self) -> Vec<String> {
        // Known peers that have left the metadata group are not waited for.
        let status = self.metadata.host().and_then(|host| host.status(GroupId::METADATA));
        let belongs = |node| status.as_ref().is_none_or(|s| s.membership.on_node(node).is_some());
        let peers = known_peers(&self.configured, &self.cluster).into_iter().map(|peer| peer.name);
        let misses = |name: &String| {
            let node = NodeId::of_name(name);
            belongs(node) && !self.metadata.is_up(node)
        };
        peers.filter(misses).collect()
    }
}

/// The configured peers and the initial members, possibly including this node.
pub fn known_peers(configured: &[Peer], cluster: &Cluster) -> Vec<Peer> {
    let mut peers = configured.to_vec();
    let initial_members =
        cluster.initial_members.iter().map(|f| Peer { name: f.name.clone(), address: f.address.clone() });
    peers.extend(initial_members);
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    peers.dedup_by(|a, b| a.name == b.name);
    peers
}
