//! How a blank node finds its cluster.
//!
//! Peers are listed in the configuration. A node asks all of them who they are. If one belongs to a cluster already,
//! the node is one of that cluster's initial members (by name *and* incarnation) or asks to join. If none does, the
//! node that sorts first waits until it has heard from every other one and then founds the cluster with exactly the
//! incarnations that replied; the others hear of it in their next round. So however the nodes are started they form one
//! cluster, and a node whose data was wiped, which has a new incarnation, can never pass for its old self: it has to
//! join.
//!
//! The nodes' lists need not be equal. Each blank node says which node it waits for, and a node founds the cluster only
//! if all on its list wait for it, directly or through each other. So no node becomes an initial member of two
//! clusters.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_raft::transport::{CallError, CallTarget, Transport};

use super::discovery::Candidates;
use super::identity_file::{Cluster, InitialMember, NodeIdentity, not_zero};
use crate::feature_flags::first_start::Forced;
use crate::feature_flags::inventory::{INCOMPATIBLE_FLAGS, INCOMPATIBLE_VERSION};
use crate::feature_flags::{FeatureFlags, FlagsError};
use crate::peer_calls::{Codec, Method, UNREADABLE};

/// Method of the transport's calls that [`Hello`] replies to.
pub const HELLO: Method<(), Hello> = Method::new("cluster.hello", Codec::EMPTY, Codec::JSON).open_to_tools();
/// Method by which a node asks to become a member.
pub const JOIN: Method<JoinRequest, ()> = Method::new("cluster.join", Codec::JSON, Codec::EMPTY_OBJECT).open_to_tools();
/// The code with which [`JOIN`] is refused to a node that the cluster has removed.
pub const REMOVED: &str = "removed";

/// The prefix of the error codes with which incompatible nodes refuse a handshake.
const INCOMPATIBLE: &str = "incompatible";

/// Rounds that use the short pause, so that nodes which start together find each other soon.
const QUICK_ROUNDS: u32 = 20;
const QUICK_PAUSE: Duration = Duration::from_millis(200);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A node of the configured list, or one that a member names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `name@host`.
    pub name: String,
    /// `host:port` of its peer port.
    pub address: String,
}

/// What a node says about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Hello {
    /// `name@host`.
    pub name: String,
    /// A random id of its data directory, which a wipe or reset changes.
    #[serde(deserialize_with = "not_zero")]
    pub incarnation: u64,
    /// Its cluster, if it has one.
    pub cluster: Option<Cluster>,
    /// The machine version of its cluster's metadata; 0 where it does not know or did not say.
    #[serde(default)]
    pub metadata_version: u16,
    /// The feature flags that it could begin with, if it is blank.
    #[serde(default)]
    pub begins_with: BTreeSet<String>,
    /// The feature flags that its cluster has enabled.
    #[serde(default)]
    pub enabled: Option<BTreeSet<String>>,
    /// The names of its cluster's nodes, as far as it knows.
    #[serde(default)]
    pub nodes: BTreeSet<String>,
    /// The node that it expects to form the cluster, which may be itself. Only a blank node with a fixed list says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founder: Option<String>,
}

/// A node asks to become a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRequest {
    /// `name@host`.
    pub name: String,
    /// A random id of its data directory, which a wipe or reset changes.
    #[serde(deserialize_with = "not_zero")]
    pub incarnation: u64,
    /// Its future member of the metadata group.
    #[serde(deserialize_with = "not_zero")]
    pub uid: u64,
    /// `host:port` of its peer port.
    pub address: String,
    /// Whether the node was a member already, and only replaces its lost replica of the metadata.
    #[serde(default)]
    pub returns: bool,
}

/// Why a node was not admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionError {
    /// The cluster has removed it, so it can only join as a new node without its data.
    Removed,
    /// A temporary reason. The node may ask again.
    Retry(String),
}

impl fmt::Display for AdmissionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AdmissionError::Removed => f.write_str("the node was removed from the cluster"),
            AdmissionError::Retry(reason) => f.write_str(reason),
        }
    }
}

/// How the node came to its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Membership {
    /// It is one of the initial members: its member starts with the initial members' configuration.
    InitialMember(Cluster),
    /// It was admitted: its member starts empty and learns everything from the leader.
    Joined(Cluster),
}

/// Rounds between log lines about what a node waits for.
const ROUNDS_PER_LOG: u32 = 10;

/// Joins the cluster of the peers, or forms it. There is no timeout: forming needs all initial members, and joining
/// needs a majority. The node logs what it waits for.
#[warren_env::boxed]
pub async fn find_cluster(
    identity: &NodeIdentity,
    me: &Peer,
    mut candidates: Candidates<'_>,
    pause: Duration,
    forced: &Forced,
    transport: &Transport,
    flags: &FeatureFlags,
) -> Result<Membership, FlagsError> {
    let mut round = 0_u32;
    let mut refused = 0_u32;
    loop {
        let peers = candidates.peers.clone();
        let others: Vec<&Peer> = peers.iter().filter(|p| p.name != me.name).collect();
        let (hellos, misnamed) = ask_all(&others, transport).await;
        if candidates.correct_names(identity, &misnamed, me, transport) {
            continue;
        }
        for (peer, hello) in &misnamed {
            warn_of_unexpected(peer, hello);
        }

        // Choose the cluster with the most forced recoveries, since nodes that a recovery has left behind may reply
        // too.
        let members: Vec<_> = hellos.iter().filter_map(|hello| Some((hello, hello.cluster.as_ref()?))).collect();
        let member = members.iter().copied().min_by_key(|(_, cluster)| Reverse(cluster.recoveries.len()));
        if let Some((hello, cluster)) = member {
            let mine =
                cluster.initial_members.iter().find(|f| f.name == me.name && f.incarnation == identity.incarnation);
            if let Some(initial_member) = mine {
                flags.adopt(&hello.enabled.clone().unwrap_or_default())?;
                return Ok(Membership::InitialMember(Cluster { uid: initial_member.uid, ..cluster.clone() }));
            }

            // Ask for admission only at nodes with the chosen lineage, which this node is going to store.
            let alike = members.iter().filter(|(_, other)| other.recoveries == cluster.recoveries);
            let alike: Vec<&str> = alike.map(|(hello, _)| hello.name.as_str()).collect();
            let others: Vec<&Peer> =
                others.iter().copied().filter(|peer| alike.contains(&peer.name.as_str())).collect();

            let uid = warren_env::random::id();
            let joined = match lock_flags(&hello.name, &others, transport, flags).await? {
                Ok(()) => join(identity, me, uid, false, &others, transport).await,
                Err(reason) => Err(reason),
            };
            match joined {
                Ok(()) => {
                    candidates.finish(me, &hellos, transport);
                    return Ok(Membership::Joined(Cluster { uid, ..cluster.clone() }));
                }
                Err(reason) => {
                    flags.abandon_join();
                    log_refusal(refused, &reason);
                }
            }
            refused += 1;
        } else if let Some(why) = flags.incompatibility() {
            return Err(FlagsError::Incompatible(why));
        } else if let Some(other_initial_members) = candidates.other_initial_members(me, &hellos) {
            // A node that lost its disk must not form a second cluster while its old one is still dialling it.
            if other_initial_members.is_empty() && candidates.add_callers(me, transport).await {
                tokio::time::sleep(pause.min(QUICK_PAUSE)).await;
                continue;
            }

            let begin: Vec<BTreeSet<String>> = hellos.iter().map(|hello| hello.begins_with.clone()).collect();
            flags.found(forced, &begin)?;
            let cluster = found(identity, me, &others, other_initial_members);
            candidates.finish(me, &hellos, transport);
            return Ok(Membership::InitialMember(Cluster {
                formed_on_legacy_store: forced.selects_legacy_store(),
                ..cluster
            }));
        } else if round.is_multiple_of(ROUNDS_PER_LOG) {
            let missing = candidates.missing(me, &hellos);
            tracing::info!(?missing, "waiting for the other nodes to form the cluster");
            if let Some(remedy) = candidates.remedy_for_too_few_nodes(me).filter(|_| round > 0) {
                tracing::warn!(
                    "a new cluster needs more of its nodes to run at once; {remedy} if this node is to run alone or to \
                     start first"
                );
            }
        }

        round += 1;
        // Keep the first pauses short, so that nodes that are started together find each other quickly.
        tokio::time::sleep(if round < QUICK_ROUNDS { pause.min(QUICK_PAUSE) } else { pause }).await;
        candidates.refresh(me, transport).await;
    }
}

fn log_refusal(times: u32, reason: &AdmissionError) {
    if times.is_multiple_of(ROUNDS_PER_LOG) {
        tracing::warn!(%reason, "waiting to be admitted to the cluster, which needs a majority of its nodes");
    }
}

/// Locks the cluster's feature flags for the join, and adopts them. The outer error is final, and the inner one is
/// worth a retry.
async fn lock_flags(
    member: &str,
    others: &[&Peer],
    transport: &Transport,
    flags: &FeatureFlags,
) -> Result<Result<(), AdmissionError>, FlagsError> {
    let Some(peer) = others.iter().find(|peer| peer.name == member) else {
        return Ok(Err(AdmissionError::Retry(format!("{member} is not among the configured nodes"))));
    };
    match flags.begin_join(transport, CallTarget::Address(peer.address.clone())).await {
        Ok(()) => Ok(Ok(())),
        Err(CallError::Failed { code, message }) if code == INCOMPATIBLE_FLAGS || code == INCOMPATIBLE_VERSION => {
            Err(FlagsError::Incompatible(message))
        }
        Err(error) => Ok(Err(AdmissionError::Retry(format!("{member}: {error}")))),
    }
}

/// Asks the node's cluster to replace its old metadata member by `uid`, and retries without limit. Returns false if the
/// cluster has removed the node.
#[warren_env::boxed]
pub async fn join_again(
    identity: &NodeIdentity,
    me: &Peer,
    peers: &[Peer],
    uid: u64,
    pause: Duration,
    transport: &Transport,
) -> bool {
    let others: Vec<&Peer> = peers.iter().filter(|p| p.name != me.name).collect();
    let mut refused = 0_u32;
    loop {
        match join(identity, me, uid, true, &others, transport).await {
            Ok(()) => return true,
            Err(AdmissionError::Removed) => return false,
            Err(reason) => log_refusal(refused, &reason),
        }
        refused += 1;
        tokio::time::sleep(pause).await;
    }
}

/// The replies of the nodes that have the expected name, and the entries at whose address a node of another name
/// replied.
async fn ask_all(others: &[&Peer], transport: &Transport) -> (Vec<Hello>, Vec<(Peer, Hello)>) {
    let mut asking = tokio::task::JoinSet::new();
    for peer in others {
        let transport = transport.clone();
        let peer = (*peer).clone();
        asking.spawn(async move { identify(&peer, &transport).await.map(|hello| (peer, hello)) });
    }

    let mut hellos = Vec::new();
    let mut misnamed = Vec::new();
    while let Some(reply) = asking.join_next().await {
        match reply {
            Ok(Ok((peer, hello))) if hello.name == peer.name => hellos.push(hello),
            Ok(Ok(other)) => misnamed.push(other),
            Ok(Err(_)) | Err(_) => {}
        }
    }
    (hellos, misnamed)
}

/// Why a node did not say who it is.
#[derive(Debug)]
pub enum NoHello {
    /// It replied, but its version or flags are incompatible with this node's.
    Incompatible(String),
    /// One side rejected the other's secret or certificate.
    AuthenticationFailed(String),
    /// Nobody replies there, another node does, or what replies cannot be read.
    Unknown,
}

/// What the node at a peer's address says about itself, if it is that peer.
#[warren_env::boxed]
pub async fn ask(peer: &Peer, transport: &Transport) -> Result<Hello, NoHello> {
    let hello = identify(peer, transport).await?;
    if hello.name != peer.name {
        warn_of_unexpected(peer, &hello);
        return Err(NoHello::Unknown);
    }
    Ok(hello)
}

fn warn_of_unexpected(peer: &Peer, hello: &Hello) {
    tracing::warn!(address = peer.address, expected = peer.name, found = hello.name, "unexpected node at peer address");
}

/// What the node at a peer's address says about itself, whatever its name. It may be this node.
#[warren_env::boxed]
pub async fn identify(peer: &Peer, transport: &Transport) -> Result<Hello, NoHello> {
    let target = CallTarget::Address(peer.address.clone());
    HELLO.ask(transport, target, &(), HELLO_TIMEOUT).await.map_err(|error| match error {
        CallError::Failed { code, message } if code.starts_with(INCOMPATIBLE) => {
            tracing::debug!(peer = peer.name, message, "incompatible peer");
            NoHello::Incompatible(message)
        }
        CallError::Failed { code, message } if code == UNREADABLE => {
            tracing::warn!(peer = peer.name, error = %message, "failed to decode peer reply");
            NoHello::Unknown
        }
        CallError::AuthenticationFailed(reason) => NoHello::AuthenticationFailed(reason),
        error => {
            tracing::debug!(peer = peer.name, %error, "peer unreachable");
            NoHello::Unknown
        }
    })
}

fn found(identity: &NodeIdentity, me: &Peer, others: &[&Peer], hellos: &[Hello]) -> Cluster {
    let uid = warren_env::random::id();
    let mut initial_members = vec![InitialMember {
        name: me.name.clone(),
        incarnation: identity.incarnation,
        uid,
        address: me.address.clone(),
    }];
    for peer in others {
        if let Some(hello) = hellos.iter().find(|h| h.name == peer.name) {
            initial_members.push(InitialMember {
                name: peer.name.clone(),
                incarnation: hello.incarnation,
                uid: warren_env::random::id(),
                address: peer.address.clone(),
            });
        }
    }
    Cluster {
        id: warren_env::random::id(),
        initial_members,
        uid,
        formed_on_legacy_store: false,
        recoveries: Vec::new(),
    }
}

pub(super) async fn join(
    identity: &NodeIdentity,
    me: &Peer,
    uid: u64,
    returns: bool,
    others: &[&Peer],
    transport: &Transport,
) -> Result<(), AdmissionError> {
    let name = me.name.clone();
    let address = me.address.clone();
    let request = JoinRequest { name, incarnation: identity.incarnation, uid, address, returns };

    let mut reason = "no member of the cluster is reachable".to_owned();
    for peer in others {
        let target = CallTarget::Address(peer.address.clone());
        match JOIN.ask(transport, target, &request, JOIN_TIMEOUT).await {
            Ok(()) => return Ok(()),
            Err(CallError::Failed { code, .. }) if code == REMOVED => return Err(AdmissionError::Removed),
            Err(error) => reason = format!("{}: {error}", peer.name),
        }
    }
    Err(AdmissionError::Retry(reason))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_str, json};

    use super::*;

    #[test]
    fn a_reply_with_ids_or_a_cluster_that_cannot_be_is_not_believed() {
        let initial_member = json!({ "name": "a@h", "incarnation": 1, "uid": 2, "address": "h:1" });
        let hello = |incarnation: u64, initial_members: &[&serde_json::Value]| {
            let cluster = json!({ "id": 3, "founders": initial_members, "uid": 2 });
            from_str::<Hello>(&json!({ "name": "a@h", "incarnation": incarnation, "cluster": cluster }).to_string())
        };
        assert!(hello(1, &[&initial_member]).is_ok());
        assert!(hello(0, &[&initial_member]).is_err());
        assert!(hello(1, &[]).is_err());
        assert!(hello(1, &[&initial_member, &initial_member]).is_err());
        let join = |uid: u64| json!({ "name": "a@h", "incarnation": 1, "uid": uid, "address": "h:1" }).to_string();
        assert!(from_str::<JoinRequest>(&join(4)).is_ok());
        assert!(from_str::<JoinRequest>(&join(0)).is_err());
    }
}
