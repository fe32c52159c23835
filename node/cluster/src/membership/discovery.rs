//! The nodes that a blank node asks during cluster formation, and which of them may form the cluster.

use tokio::sync::watch;
use warren_proto::ids::NodeId;
use warren_raft::transport::Transport;

use super::callers::Callers;
use super::dns;
use super::formation::{Hello, Peer};
use super::hello::HelloService;
use super::identity_file::NodeIdentity;

/// How the list of peers was obtained.
#[derive(Debug, Clone)]
pub enum Discovery {
    /// The list of peers is fixed, and need not name this node. The node that sorts first forms the cluster with all
    /// others.
    Static,
    /// Like `Static`, but the list is resolved again in each round.
    Dns {
        /// Resolves to all nodes.
        hostname: String,
        /// Their peer port.
        port: u16,
        /// The list does not shrink below this many nodes, and a new cluster needs a majority of them.
        target_size: usize,
    },
    /// The list holds nodes that may exist. Only the named seed forms the cluster, alone, unless a listed node has one.
    Seed {
        /// The seed's node name.
        name: String,
        /// The other nodes that must be known to be blank first. A seed that reaches nobody cannot tell a new cluster
        /// from one whose members are down or not yet in DNS. Counting any blank nodes would not do, because the nodes
        /// that are being added to a cluster are blank too.
        awaited: Vec<String>,
    },
    /// A registry keeps the list up to date, and chooses the node that forms the cluster, alone.
    Registry(watch::Receiver<Listing>),
}

impl Discovery {
    /// The node that the node `me` expects to form the cluster, if its list is fixed.
    pub fn founder(&self, me: &str, peers: &[Peer]) -> Option<String> {
        let first = peers.iter().map(|peer| peer.name.as_str()).fold(me, Ord::min);
        matches!(self, Discovery::Static).then(|| first.to_owned())
    }
}

/// What a registry last said.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// The registered nodes, which may be blank or have just stopped.
    pub peers: Vec<Peer>,
    /// Whether the registry has chosen this node to form the cluster.
    pub may_form: bool,
    /// Whether the registry knows no cluster, and too few nodes to form one.
    pub lacks_nodes: bool,
}

/// The list of peers during formation. The transport dials exactly these.
pub struct Candidates<'a> {
    /// The source of the list of peers.
    pub discovery: &'a Discovery,
    /// May include this node.
    pub peers: &'a mut Vec<Peer>,
    /// The nodes that dial this one. `None` after a reset: an operator wants the node out of its cluster.
    pub callers: Option<&'a Callers>,
    /// Tells the others which node this one waits for.
    pub hello: &'a HelloService,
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

    /// Renames each entry of a fixed list that is an [alias](is_alias) of the node that replied at its address. Returns
    /// whether the list has changed.
    pub(super) fn correct_names(
        &mut self,
        identity: &NodeIdentity,
        misnamed: &[(Peer, Hello)],
        me: &Peer,
        transport: &Transport,
    ) -> bool {
        if !matches!(self.discovery, Discovery::Static) {
            return false;
        }

        let mut peers = self.peers.clone();
        for (entry, hello) in misnamed {
            if is_alias(entry, hello, &peers, identity) {
                tracing::info!(entry = entry.name, node = hello.name, "node list has a node under another name");
                peers.retain(|peer| peer != entry);
                peers.push(Peer { name: hello.name.clone(), address: entry.address.clone() });
            }
        }

        let has_changed = peers != *self.peers;
        if has_changed {
            self.replace(peers, me, transport);
        }
        has_changed
    }

    /// The other initial members, if this node is to form the cluster now. All `hellos` are of blank nodes.
    pub(super) fn other_initial_members<'h>(&self, me: &Peer, hellos: &'h [Hello]) -> Option<&'h [Hello]> {
        if let Discovery::Seed { .. } = self.discovery {
            return self.missing(me, hellos).is_empty().then_some(&[]);
        }
        if let Discovery::Registry(listing) = self.discovery {
            return listing.borrow().may_form.then_some(&[]);
        }
        (!self.has_too_few_records() && is_founder(&me.name, self.peers, hellos)).then_some(hellos)
    }

    /// Whether DNS lists so few nodes that the others may be a cluster that is down.
    fn has_too_few_records(&self) -> bool {
        matches!(self.discovery, Discovery::Dns { target_size, .. } if self.peers.len() <= target_size / 2)
    }

    /// Advice for the operator, if formation waits only because the configuration expects more nodes.
    pub(super) fn remedy_for_too_few_nodes(&self, me: &Peer) -> Option<&'static str> {
        const OF_NODES: &str = "start them together, or set cluster_formation.target_cluster_size_hint = 1";
        const OF_PODS: &str =
            "give the StatefulSet podManagementPolicy: Parallel, or set cluster_formation.k8s.min_pods = 1";
        match self.discovery {
            Discovery::Static => None,
            Discovery::Dns { .. } => self.has_too_few_records().then_some(OF_NODES),
            Discovery::Registry(listing) => listing.borrow().lacks_nodes.then_some(OF_NODES),
            Discovery::Seed { name, .. } => (*name == me.name).then_some(OF_PODS),
        }
    }

    /// Adds the callers whose cluster has this node as a member. Returns whether there are any.
    pub(super) async fn add_callers(&mut self, me: &Peer, transport: &Transport) -> bool {
        let Some(callers) = self.callers else { return false };
        callers.listen().await;
        let found = callers.that_know_this_node(None, transport).await;
        for caller in found.iter().filter(|caller| !self.peers.contains(caller)) {
            tracing::warn!(peer = caller.name, "this node has no data but is a member of a cluster, rejoining it");
        }
        let others = self.peers.iter().filter(|peer| found.iter().all(|caller| caller.name != peer.name));
        self.replace(others.chain(&found).cloned().collect(), me, transport);
        !found.is_empty()
    }

    /// The nodes that formation waits for.
    pub(super) fn missing<'s>(&'s self, me: &Peer, hellos: &'s [Hello]) -> Vec<&'s str> {
        if let Discovery::Seed { name, awaited } = self.discovery {
            if *name != me.name {
                return vec![name];
            }
            let silent = awaited.iter().filter(|node| hellos.iter().all(|hello| hello.name != **node));
            return silent.map(String::as_str).collect();
        }

        let missing = self.peers.iter().filter(|peer| peer.name != me.name && !has_replied(peer, hellos));
        let founders = hellos.iter().filter_map(|hello| other_founder(hello, &me.name, self.peers));
        let mut names: Vec<&str> = missing.map(|peer| peer.name.as_str()).chain(founders).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Ends the search: stops dialling nodes that were only guessed.
    pub(super) fn finish(&mut self, me: &Peer, hellos: &[Hello], transport: &Transport) {
        if let Discovery::Seed { .. } | Discovery::Registry(_) = self.discovery {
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
        self.hello.expect_founder(self.discovery.founder(&me.name, self.peers));
    }
}

fn has_replied(peer: &Peer, hellos: &[Hello]) -> bool {
    hellos.iter().any(|hello| hello.name == peer.name)
}

/// Whether `me` sorts first in its list, and all others have replied and wait for it.
fn is_founder(me: &str, peers: &[Peer], hellos: &[Hello]) -> bool {
    let mut others = peers.iter().filter(|peer| peer.name != me);
    others.all(|peer| me < peer.name.as_str() && has_replied(peer, hellos))
        && hellos.iter().all(|hello| other_founder(hello, me, peers).is_none())
}

/// The rival founder that the sender of `hello` waits for, if any: the sender itself, or a node that is not on the list
/// of `me`. A founder that is on the list is not returned, because its own reply is checked.
fn other_founder<'h>(hello: &'h Hello, me: &str, peers: &[Peer]) -> Option<&'h str> {
    let founder = hello.founder.as_deref()?;
    let is_asked = founder == me || peers.iter().any(|peer| peer.name == founder);
    (founder == hello.name || !is_asked).then_some(founder)
}

/// Whether `entry` is another name for the node that replied at its address. That holds if the reply came from this
/// node itself, or if the two names differ only in their host part.
fn is_alias(entry: &Peer, hello: &Hello, peers: &[Peer], identity: &NodeIdentity) -> bool {
    // If the replying node is also listed under its real name, this entry stands for another node and has a wrong
    // address.
    if peers.iter().any(|peer| peer.name == hello.name) {
        return false;
    }
    if hello.name == identity.name {
        return hello.incarnation == identity.incarnation;
    }
    entry.name.split('@').next() == hello.name.split('@').next()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn list(names: &str) -> Vec<Peer> {
        names.split_whitespace().map(|name| Peer { name: name.to_owned(), address: "h:25672".to_owned() }).collect()
    }

    fn hello(name: &str, incarnation: u64, founder: Option<String>) -> Hello {
        serde_json::from_value(json!({"name": name, "incarnation": incarnation, "founder": founder})).unwrap()
    }

    /// Those of the blank nodes `a`, `b` and `c` that form a cluster, if they have these lists.
    fn founders(lists: [&str; 3]) -> Vec<&'static str> {
        let nodes: Vec<(&'static str, Vec<Peer>)> = ["a", "b", "c"].into_iter().zip(lists.map(list)).collect();
        let founds = |me: &str, peers: &[Peer]| {
            let asked = nodes.iter().filter(|(name, _)| *name != me && peers.iter().any(|peer| peer.name == *name));
            let hellos: Vec<Hello> =
                asked.map(|(name, peers)| hello(name, 1, Discovery::Static.founder(name, peers))).collect();
            is_founder(me, peers, &hellos)
        };
        nodes.iter().filter(|(name, peers)| founds(name, peers)).map(|(name, _)| *name).collect()
    }

    #[test]
    fn nodes_with_different_lists_have_one_founder() {
        assert_eq!(founders(["a b c", "a b c", "a b c"]), ["a"]);
        assert_eq!(founders(["b c", "a c", "a b"]), ["a"]);
        assert_eq!(founders(["a b c", "a b c", "b c"]), ["a"]);
        assert_eq!(founders(["a b", "a b", "a b"]), ["a"]);

        // The others do not know the node that sorts first.
        assert_eq!(founders(["b c", "b c", "b c"]), ["b"]);
        assert_eq!(founders(["a b c", "b c", "b c"]), ["b"]);
        assert_eq!(founders(["c", "b c", "b c"]), ["b"]);
        assert_eq!(founders(["c", "c", ""]), ["c"]);
    }

    #[test]
    fn an_entry_means_the_node_at_its_address_only_if_nothing_speaks_against_it() {
        let identity = NodeIdentity { name: "mq@a".into(), incarnation: 1, cluster: None, has_databases: false };
        let first_means = |names: &str, name: &str, incarnation: u64| {
            let peers = list(names);
            is_alias(&peers[0], &hello(name, incarnation, None), &peers, &identity)
        };
        assert!(first_means("mq@a.example mq@b.example", "mq@a", 1));
        assert!(first_means("mq@10.0.0.2 mq@a", "mq@b", 2));

        assert!(!first_means("mq@b mq@a", "mq@a", 1), "a wrong address leads back to this node");
        assert!(!first_means("mq@b", "mq@a", 2), "another node has this one's name");
        assert!(!first_means("mq@b", "test@b", 2), "another node has the port");
    }
}
