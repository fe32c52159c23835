//! Limits on connections and channels of a user, a virtual host or a client identifier.
//!
//! The limits hold for the whole cluster: before it admits one more, a node asks the others for their counts. Without a
//! limit, nobody is asked. A node that does not reply counts as zero, so a limit can be exceeded during a partition,
//! and by one for each node that admits a client at the same moment.

mod claims;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_cluster::metadata::Metadata;
use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_error::{BrokerError, Restriction};
use warren_proto::ids::NodeId;
use warren_raft::transport::Transport;

use self::claims::{Claims, RELEASE_TIMEOUT};
pub use self::claims::{ClientClaim, OnConflict};
use crate::connections::{Connections, Counts};

/// The peer call that returns a node's counts for a user and a virtual host.
pub(crate) const USED: Method<Question, Used> = Method::json("broker/used").open_to_tools();
/// How long to wait for another node's counts.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The peer call that closes a user's connection with a client identifier. It returns whether the identifier is free on
/// that node.
const EVICT: Method<Eviction, bool> = Method::json("broker/evict-client");
/// How often a connection tries to replace others. Two that arrive together can each see the other's claim.
const REPLACE_ATTEMPTS: usize = 3;
/// The longest random pause between those attempts, in ms.
const REPLACE_PAUSE_MS: u64 = 100;

/// Whose connection to close.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Eviction {
    vhost: String,
    client: String,
    user: String,
}

/// What to count.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Question {
    user: String,
    vhost: String,
    /// A client identifier within the virtual host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client: Option<String>,
}

/// What a node, or all of them, have open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Used {
    vhost_connections: u64,
    user_connections: u64,
    user_channels: u64,
    #[serde(default)]
    client_claims: u64,
}

impl Used {
    fn plus(self, other: Used) -> Used {
        Used {
            vhost_connections: self.vhost_connections + other.vhost_connections,
            user_connections: self.user_connections + other.user_connections,
            user_channels: self.user_channels + other.user_channels,
            client_claims: self.client_claims + other.client_claims,
        }
    }
}

/// Makes an admitted connection count until it is registered or abandoned.
#[derive(Debug)]
pub struct Admission {
    counts: Arc<Mutex<Counts>>,
    user: String,
    vhost: String,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.counts.lock().add_connections(&self.user, &self.vhost, -1);
    }
}

/// Enforces the limits on connections and channels.
pub(crate) struct ConnectionLimits {
    me: NodeId,
    metadata: Metadata,
    transport: Transport,
    connections: Arc<Connections>,
    claims: Arc<Claims>,
}

impl ConnectionLimits {
    pub fn new(me: NodeId, metadata: Metadata, transport: Transport, connections: Arc<Connections>) -> Self {
        ConnectionLimits { me, metadata, transport, connections, claims: Arc::default() }
    }

    /// Whether the user may open one more connection to the virtual host.
    #[warren_env::boxed]
    pub async fn admit_connection(&self, user: &str, vhost: &str) -> Result<Admission, BrokerError> {
        let of_vhost = limit(self.metadata.vhost(vhost).and_then(|record| record.max_connections));
        let of_user = limit(self.metadata.user(user).and_then(|record| record.max_connections));

        // The connection counts from here on, so that of two concurrent connections to this node at least one sees the
        // other.
        let counts = Arc::clone(&self.connections.counts);
        counts.lock().add_connections(user, vhost, 1);
        let admission = Admission { counts, user: user.to_owned(), vhost: vhost.to_owned() };
        if of_vhost.is_none() && of_user.is_none() {
            return Ok(admission);
        }

        // The counts include this connection. A limit of zero needs no other node's count.
        let used = match of_vhost == Some(0) || of_user == Some(0) {
            true => Used { vhost_connections: 1, user_connections: 1, ..Used::default() },
            false => self.used(user, vhost).await,
        };
        if let Some(limit) = of_vhost.filter(|limit| used.vhost_connections > *limit) {
            return Err(
                Restriction::VhostConnectionLimit { vhost: vhost.to_string(), user: user.to_string(), limit }.into()
            );
        }
        if let Some(limit) = of_user.filter(|limit| used.user_connections > *limit) {
            return Err(Restriction::UserConnectionLimit { user: user.to_string(), limit }.into());
        }
        Ok(admission)
    }

    /// Claims a client identifier for a connection of `user`. `None` if a connection of any node keeps it.
    #[warren_env::boxed]
    pub async fn claim_client(
        &self,
        vhost: &str,
        client: &str,
        user: &str,
        on_conflict: OnConflict,
    ) -> Option<ClientClaim> {
        if on_conflict == OnConflict::Refuse {
            return self.claim_if_free(vhost, client, user).await;
        }

        let eviction = Eviction { vhost: vhost.to_owned(), client: client.to_owned(), user: user.to_owned() };
        for _ in 0..REPLACE_ATTEMPTS {
            let peers = self.running_peers();
            let elsewhere = EVICT.ask_all(&self.transport, &peers, &eviction, RELEASE_TIMEOUT + REPLY_TIMEOUT / 2);
            let (is_free_here, is_free_elsewhere) = tokio::join!(self.claims.evict(vhost, client, user), elsewhere);
            if !is_free_here || is_free_elsewhere.contains(&false) {
                return None;
            }
            if let Some(claim) = self.claim_if_free(vhost, client, user).await {
                return Some(claim);
            }
            tokio::time::sleep(Duration::from_millis(warren_env::random::id() % REPLACE_PAUSE_MS)).await;
        }
        None
    }

    async fn claim_if_free(&self, vhost: &str, client: &str, user: &str) -> Option<ClientClaim> {
        // The identifier is claimed here before the other nodes are asked, so that of two rivals at least one sees the
        // other.
        let claim = self.claims.insert(vhost, client, user)?;

        let question = Question { user: String::new(), vhost: vhost.to_owned(), client: Some(client.to_owned()) };
        (self.ask_all(question).await.client_claims == 1).then_some(claim)
    }

    /// Whether the virtual host has all the connections that it may have.
    #[warren_env::boxed]
    pub async fn is_vhost_full(&self, vhost: &str) -> bool {
        match limit(self.metadata.vhost(vhost).and_then(|record| record.max_connections)) {
            None => false,
            Some(limit) => limit == 0 || self.used("", vhost).await.vhost_connections >= limit,
        }
    }

    /// Whether the user's number of channels is limited, so that [`admit_channel`](Self::admit_channel) has to be
    /// asked.
    pub fn limits_channels_of(&self, user: &str) -> bool {
        limit(self.metadata.user(user).and_then(|record| record.max_channels)).is_some()
    }

    /// Checks the user's channel limit. The new channel must be open already, so that it is counted.
    #[warren_env::boxed]
    pub async fn admit_channel(&self, user: &str) -> Result<(), BrokerError> {
        let Some(limit) = limit(self.metadata.user(user).and_then(|record| record.max_channels)) else {
            return Ok(());
        };
        if limit > 0 && self.used(user, "").await.user_channels <= limit {
            return Ok(());
        }
        Err(Restriction::UserChannelLimit { user: user.to_string(), limit }.into())
    }

    /// What all nodes have open.
    async fn used(&self, user: &str, vhost: &str) -> Used {
        self.ask_all(Question { user: user.to_owned(), vhost: vhost.to_owned(), client: None }).await
    }

    async fn ask_all(&self, question: Question) -> Used {
        let here = self.used_here(&question);
        let others = self.running_peers();
        USED.ask_all(&self.transport, &others, &question, REPLY_TIMEOUT).await.into_iter().fold(here, Used::plus)
    }

    fn running_peers(&self) -> Vec<NodeId> {
        let mut peers: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        peers.retain(|node| *node != self.me && self.transport.is_up(*node));
        peers
    }

    fn used_here(&self, of: &Question) -> Used {
        let mut used = Used::default();
        if let Some(client) = &of.client {
            used.client_claims = self.claims.contains(&of.vhost, client).into();
            return used;
        }

        let counts = self.connections.counts.lock();
        used.vhost_connections = counts.vhost_connections.get(&of.vhost);
        used.user_connections = counts.user_connections.get(&of.user);
        used.user_channels = counts.user_channels.get(&of.user);
        used
    }

    /// Registers [`USED`] and [`EVICT`].
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        USED.serve(calls, self, |limits, question| async move { Ok(limits.used_here(&question)) });
        EVICT.serve(calls, self, |limits, Eviction { vhost, client, user }| async move {
            Ok(limits.claims.evict(&vhost, &client, &user).await)
        });
    }
}

/// A negative limit means no limit.
fn limit(set: Option<i64>) -> Option<u64> {
    set.and_then(|limit| u64::try_from(limit).ok())
}
