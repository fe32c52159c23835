//! A node that lost its disk, and has no list of peers, learns of its cluster only because the members keep dialling
//! it.
//!
//! So every node announces its address in the handshake, and remembers the addresses of its callers. A call alone does
//! not prove membership, since nodes also dial configured peers and initial members that have left. The node therefore
//! asks the caller for its cluster's list of nodes.
//!
//! An address that a peer announces in the handshake also replaces a stored or configured address that does not reach
//! that peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use warren_env::time::Instant;
use warren_metastore::records::Relocation;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::transport::{Incompatibility, Introduction, Transport};

use super::LocalMember;
use super::fence::with_field;
use super::formation::{self, Peer};
use super::removal::{self, MembershipQuery};

/// The field of the introduction with the node's peer address.
const ADDRESS: &str = "address";
/// How long the peer port is open before a new node forms a cluster alone. A member redials every 500 ms at the latest.
const LISTEN_TIME: Duration = Duration::from_millis(700);
/// How long a peer's known address gets to work after the peer has announced another. An address that works is kept,
/// since it may lead through a proxy.
const REDIAL_TIME: Duration = Duration::from_secs(2);
/// The most callers that are remembered. Finding one whose cluster lists this node is enough.
const MAX_CALLERS: usize = 16;
/// The interval at which a running node checks for unknown callers, and the pause after it has queried any.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const ASK_PAUSE: Duration = Duration::from_secs(30);

/// Adds this node's address to its introduction, and notes the nodes that pass the handshake.
#[derive(Debug)]
pub struct Callers {
    inner: Arc<dyn Introduction>,
    own: Peer,
    /// When the peer port was opened.
    opened: Mutex<Instant>,
    /// Addresses by name.
    heard: Mutex<BTreeMap<String, String>>,
    /// Addresses by name, from the handshakes that [`follow_addresses`] has not seen yet.
    announced: Mutex<BTreeMap<String, String>>,
    has_announcements: Notify,
}

impl Callers {
    /// Wraps the introduction of the node `own`.
    pub fn new(inner: Arc<dyn Introduction>, own: Peer) -> Self {
        Callers {
            inner,
            own,
            opened: Mutex::new(Instant::now()),
            heard: Mutex::default(),
            announced: Mutex::default(),
            has_announcements: Notify::new(),
        }
    }

    /// Starts the time for callers anew. The transport derives its keys before it opens the port, which takes a while.
    pub fn port_opened(&self) {
        *self.opened.lock() = Instant::now();
    }

    /// Waits until a running member has had the time to call.
    pub(super) async fn listen(&self) {
        let opened = *self.opened.lock();
        tokio::time::sleep_until(opened + LISTEN_TIME).await;
    }

    /// The callers whose cluster lists this node's name. The other callers are forgotten until they call again.
    ///
    /// Callers from `own_cluster` do not count. A node that is joining lists this node before this node lists it.
    pub(super) async fn that_know_this_node(&self, own_cluster: Option<u64>, transport: &Transport) -> Vec<Peer> {
        let heard = self.heard.lock().clone();
        let asked = heard.into_iter().map(|(name, address)| async move {
            let caller = Peer { name, address };
            let knows = self.is_known_to(&caller, own_cluster, transport).await;
            if !knows {
                self.heard.lock().remove(&caller.name);
            }
            knows.then_some(caller)
        });
        futures_util::future::join_all(asked).await.into_iter().flatten().collect()
    }

    async fn is_known_to(&self, caller: &Peer, own_cluster: Option<u64>, transport: &Transport) -> bool {
        let Ok(hello) = formation::ask(caller, transport).await else { return false };
        let Some(cluster) = hello.cluster.filter(|cluster| Some(cluster.id) != own_cluster) else { return false };
        let question =
            MembershipQuery { cluster: cluster.id, member: warren_env::random::id(), from: self.own.clone() };
        match removal::ask(caller, &question, transport).await {
            Ok(status) => status.nodes.iter().any(|node| node.name == self.own.name),
            // Without a majority the caller cannot be sure. Its last known list of nodes is used, so that this node
            // does not form a second cluster.
            Err(_) => hello.nodes.contains(&self.own.name),
        }
    }
}

impl Introduction for Callers {
    fn version(&self) -> String {
        self.inner.version()
    }

    fn handshake_payload(&self) -> Bytes {
        with_field(self.inner.handshake_payload(), ADDRESS, self.own.address.clone().into())
    }

    fn verify_handshake(&self, name: &str, version: &str, said: &[u8]) -> Result<(), Incompatibility> {
        self.inner.verify_handshake(name, version, said)?;
        // Ignore a call from this node itself, which happens if its list of peers has its address under another name.
        if name == self.own.name {
            return Ok(());
        }

        let fields: Value = serde_json::from_slice(said).unwrap_or_default();
        if let Some(address) = fields[ADDRESS].as_str() {
            self.announced.lock().insert(name.to_owned(), address.to_owned());
            self.has_announcements.notify_one();

            let mut heard = self.heard.lock();
            if heard.len() < MAX_CALLERS {
                heard.insert(name.to_owned(), address.to_owned());
            }
        }
        Ok(())
    }

    fn requires_encryption(&self) -> bool {
        self.inner.requires_encryption()
    }

    fn refused(&self, reason: &str) {
        self.inner.refused(reason);
    }
}

/// Dials known peers at the addresses that they announce. It needs no majority, so nodes that have moved find each
/// other as soon as one of a pair knows where the other is.
#[warren_env::boxed]
pub async fn follow_addresses(member: Arc<LocalMember>) {
    let LocalMember { callers, metadata, transport, .. } = &*member;
    loop {
        callers.has_announcements.notified().await;
        let announced = std::mem::take(&mut *callers.announced.lock());
        tokio::time::sleep(REDIAL_TIME).await;
        let peers = transport.peers();
        let status = metadata.host().and_then(|host| host.status(GroupId::METADATA));

        for (name, address) in announced {
            let node = NodeId::of_name(&name);
            let is_news = match peers.iter().find(|(known, ..)| *known == node) {
                Some((.., old)) => *old != address && !member.reaches_directly(node),
                // Dial an unknown peer only if it is in the metadata group. An interrupted removal can leave a voter
                // that has no node record.
                None => status.as_ref().is_some_and(|status| status.membership.on_node(node).is_some()),
            };
            if is_news {
                tracing::info!(peer = name, address, "peer announced its address");
                transport.set_peer(node, &name, &address);
            }
        }
    }
}

/// Logs an error if this node has formed its own cluster and is then called by another cluster that lists it as a
/// member. Joining would delete what clients have stored here since, so that is left to the operator.
#[warren_env::boxed]
pub async fn watch(member: Arc<LocalMember>) {
    let LocalMember { callers, metadata, transport, .. } = &*member;
    loop {
        warren_env::tick::sleep(LOOK_INTERVAL).await;
        // Ignore calls from a decommissioned node, which runs on for a moment with its old list of nodes.
        let latest = Relocation::get(&metadata.tree()).ok().flatten();
        let is_dismissed = |name: &str| latest.as_ref().is_some_and(|latest| latest.nodes().any(|node| node == name));
        callers.heard.lock().retain(|name, _| !metadata.has_node(NodeId::of_name(name)) && !is_dismissed(name));
        if metadata.nodes().len() > 1 || callers.heard.lock().is_empty() {
            continue;
        }
        let knowing = callers.that_know_this_node(Some(member.cluster.id), transport).await;
        if let Some(caller) = knowing.first() {
            tracing::error!(
                peer = caller.name,
                address = caller.address,
                "another cluster counts this node as a member, but it runs alone; run join_cluster here, which deletes this \
                 node's data, or forget_cluster_node there"
            );
        }
        tokio::time::sleep(ASK_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use serde_json::json;
    use tokio::net::TcpSocket;
    use warren_raft::transport::{BASE_WINDOW, CallHandler, IncomingCall, Replies, Suspicion, TransportConfig};

    use super::*;
    use crate::membership::formation::{HELLO, Hello};
    use crate::peer_calls::PeerCalls;

    /// A node that is still starting: it accepts every peer, and refuses every call.
    #[derive(Debug)]
    struct Starting;

    impl Introduction for Starting {
        fn version(&self) -> String {
            String::new()
        }

        fn handshake_payload(&self) -> Bytes {
            Bytes::new()
        }

        fn verify_handshake(&self, _: &str, _: &str, _: &[u8]) -> Result<(), Incompatibility> {
            Ok(())
        }

        fn refused(&self, _: &str) {}
    }

    impl CallHandler for Starting {
        fn call(&self, _: IncomingCall, replies: Replies) -> BoxFuture<'_, ()> {
            Box::pin(async move {
                replies.fail("not_ready", "the node is starting".to_owned()).await;
            })
        }
    }

    fn start(name: &str) -> (Peer, Transport) {
        // This socket reserves the port until the transport listens on it.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listen = socket.local_addr().unwrap();

        let transport = Transport::start(TransportConfig {
            me: NodeId::of_name(name),
            name: name.to_owned(),
            incarnation: 1,
            listen,
            unix_socket: None,
            secret: Bytes::from_static(b"secret"),
            previous_secret: None,
            tls: None,
            encryption: Default::default(),
            suspicion: Suspicion::default(),
            receive_window: BASE_WINDOW,
            introduction: None,
        });
        (Peer { name: name.to_owned(), address: listen.to_string() }, transport.unwrap())
    }

    #[tokio::test]
    async fn a_node_that_is_joining_is_not_taken_for_another_cluster() {
        let (own, transport) = start("a@localhost");
        let (caller, callers_transport) = start("b@localhost");
        let founder = json!({"name": own.name, "incarnation": 1, "uid": 1, "address": own.address});
        let cluster = json!({"id": 7, "founders": [founder], "uid": 2});
        let hello = json!({"name": caller.name, "incarnation": 1, "cluster": cluster, "nodes": [own.name]});
        let hello = Arc::new(serde_json::from_value::<Hello>(hello).unwrap());
        let calls = PeerCalls::new(Arc::new(Starting));
        HELLO.serve(&calls, &hello, |hello, ()| async move { Ok(Hello::clone(&hello)) });
        callers_transport.on_call(Arc::new(calls));
        let callers = Callers::new(Arc::new(Starting), own);

        // A blank node and a node of another cluster both heed the caller. On a busy machine a call may time out.
        for own_cluster in [None, Some(8)] {
            let mut attempts = 0;
            while !callers.is_known_to(&caller, own_cluster, &transport).await {
                attempts += 1;
                assert!(attempts < 30, "the caller was ignored in the cluster {own_cluster:?}");
            }
        }
        assert!(!callers.is_known_to(&caller, Some(7), &transport).await);
    }
}
