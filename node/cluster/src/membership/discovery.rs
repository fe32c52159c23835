//! The nodes that a blank node asks during cluster formation, and which of them may form the cluster.

use tokio::sync::watch;
use warren_proto::ids::NodeId;
use warren_raft::transport::Transport;

use super::callers::Callers;
use super::dns;
use super::formation::{Hello, Peer};

/// How the list of peers was obtained.
#[derive(Debug, Clone)]
pub enum Discovery {
    /// The list of peers is fixed. The node that sorts first forms the cluster with all others.
    Static,
    /// Like `Static`, but the list is resolved again in each round.
    Dns {
        /// Resolves to all nodes.
        hostname: String,
        /// Their peer port.
        port: u16,
        /// The list does not shrink below this many nodes.
        target_size: usize,
    },
    /// The list holds nodes that may exist. Only the named seed forms the cluster, alone, unless a listed node has one.
    Seed(String),
    /// A registry keeps the list up to date, and chooses the node that forms the cluster, alone.
    Registry(watch::Receiver<Listing>),
}

/// What a registry last said.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// The registered nodes, which may be blank or have just stopped.
    pub peers: Vec<Peer>,
    /// Whether the registry has chosen this node to form the cluster.
    pub may_form: bool,
}

/// The list of peers during formation. The transport dials exactly these.
pub struct Candidates<'a> {
    /// Where they come from.
    pub discovery: &'a Discovery,
    /// May include this node.
    pub peers: &'a mut Vec<Peer>,
    /// The nodes that dial this one. `None` after a reset: an operator wants the node out of its cluster.
    pub callers: Option<&'a Callers>,
}

impl Candidates<'_> {
    /// Looks the peers up again. A failed lookup keeps the list.
    pub(super) async fn refresh(&mut self, me: &Peer, transport: &Transport) {
        if let Discovery::Registry(listing) = self.discovery {
            // Nodes are only added: the list also holds contacts and callers, which need not be registered.
            let listed = listing.borrow().peers.clone();
            let others = self.peers.iter().filter(|peer| listed.iter().all(|found| found.name != peer.name));
            return self.replace(listed.iter().chain(others).cloned().collect(), me, transport);
        }

        let Discovery::Dns { hostname, port, target_size } = self.discovery else { return };
        match dns::discover(hostname, &me.name, *port).await {
            Ok(mut found) => {
                found.retain(|peer| peer.name != me.name);
                found.push(me.clone());
                if found != *self.peers && found.len() >= self.peers.len().min(*target_size) {
                    tracing::info!(peers = ?found, "DNS records changed");
                    self.replace(found, me, transport);
                }
            }
            Err(error) => tracing::warn!(%error, "peer discovery failed, retrying"),
        }
    }

    /// The other initial members, if this node is to form the cluster now. All `hellos` are of blank nodes.
    pub(super) fn other_initial_members<'h>(&self, me: &Peer, hellos: &'h [Hello]) -> Option<&'h [Hello]> {
        if let Discovery::Seed(seed) = self.discovery {
            return (*seed == me.name).then_some(&[]);
        }
        if let Discovery::Registry(listing) = self.discovery {
            return listing.borrow().may_form.then_some(&[]);
        }
        let mut others = self.peers.iter().filter(|peer| peer.name != me.name);
        others.all(|peer| me.name < peer.name && has_replied(peer, hellos)).then_some(hellos)
    }

    /// Adds the callers whose cluster has this node as a member. Returns whether there are any.
    pub(super) async fn add_callers(&mut self, me: &Peer, transport: &Transport) -> bool {
        let Some(callers) = self.callers else { return false };
        callers.listen().await;
        let found = callers.that_know_this_node(transport).await;
        for caller in found.iter().filter(|caller| !self.peers.contains(caller)) {
            tracing::warn!(peer = caller.name, "this node has no data but is a member of a cluster, rejoining it");
        }
        let others = self.peers.iter().filter(|peer| found.iter().all(|caller| caller.name != peer.name));
        self.replace(others.chain(&found).cloned().collect(), me, transport);
        !found.is_empty()
    }

    /// The nodes that formation waits for.
    pub(super) fn missing(&self, me: &Peer, hellos: &[Hello]) -> Vec<&str> {
        if let Discovery::Seed(seed) = self.discovery {
            return vec![seed];
        }
        let missing = self.peers.iter().filter(|peer| peer.name != me.name && !has_replied(peer, hellos));
        missing.map(|peer| peer.name.as_str()).collect()
    }

    /// Ends the search: stops dialling nodes that were only guessed.
    pub(super) fn finish(&mut self, me: &Peer, hellos: &[Hello], transport: &Transport) {
        if let Discovery::Seed(_) | Discovery::Registry(_) = self.discovery {
            let existing = self.peers.iter().filter(|peer| has_replied(peer, hellos));
            self.replace(existing.cloned().collect(), me, transport);
        }
    }

    fn replace(&mut self, peers: Vec<Peer>, me: &Peer, transport: &Transport) {
        for old in self.peers.iter().filter(|old| old.name != me.name && peers.iter().all(|new| new.name != old.name)) {
            transport.remove_peer(NodeId::of_name(&old.name));
        }
        for new in peers.iter().filter(|new| new.name != me.name && !self.peers.contains(new)) {
            transport.set_peer(NodeId::of_name(&new.name), &new.name, &new.address);
        }
        *self.peers = peers;
    }
}

fn has_replied(peer: &Peer, hellos: &[Hello]) -> bool {
    hellos.iter().any(|hello| hello.name == peer.name)
}
