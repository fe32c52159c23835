//! The calls by which nodes compare and change their flags.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use warren_proto::ids::NodeId;
use warren_queues::quorum::OLDEST_SERVED;
use warren_raft::transport::{CallError, CallTarget, Incompatibility, Introduction, Transport};

use super::{FeatureFlags, FlagsError};
use crate::feature_flags::Release;
use crate::feature_flags::advertised::AdvertisedFlags;
use crate::feature_flags::catalogue::WARREN_0_10;
use crate::feature_flags::controller::Nodes;
use crate::feature_flags::inventory::{
    INCOMPATIBLE_FLAGS, INCOMPATIBLE_VERSION, Incompatible, Inventory, check_compatible,
};
use crate::feature_flags::member::{Ask, AskError, AskReply, Member};
use crate::membership::formation::Peer;
use crate::metadata::Metadata;
use crate::peer_calls::{Method, PeerCalls, Refusal, ReplySender, ReplyStream, UNREADABLE};

/// Method by which a controller asks a node.
pub const ASK: Method<Ask, AskReply> = Method::json("feature_flags.ask").with_malformed_code(UNREADABLE);
/// The call that keeps a cluster's flags locked while a node joins.
pub const JOIN_TURN: Method<Inventory, BTreeSet<String>> =
    Method::json("feature_flags.join_turn").with_malformed_code(UNREADABLE);

/// How long a node may take to join, including the wait for the lease.
const JOIN_TIME: Duration = Duration::from_secs(300);
/// How long a joining node may keep the flags locked.
const JOIN_HOLD: Duration = Duration::from_secs(120);
/// How long a starting node waits for a peer to say whether it is ready for this release.
const READINESS_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a pending call checks whether its node is down.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl FeatureFlags {
    /// Registers the calls by which other nodes read and change this node's flags.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        ASK.serve(calls, self, |flags, ask| async move { flags.member.reply(ask).await.map_err(to_refusal) });
        JOIN_TURN.serve_stream(calls, self, |flags, guest, replies| async move {
            flags.reply_to_join(&guest, &replies).await
        });
    }

    /// Fails if one of `peers` runs an earlier release, and could not work beside this node. Call it before any data
    /// is changed, so that the earlier release can start again.
    ///
    /// Peers that do not reply are not waited for, since the whole cluster may have been stopped for the upgrade.
    #[warren_env::boxed]
    pub async fn check_peers_are_ready(&self, transport: &Transport, peers: &[Peer]) -> Result<(), FlagsError> {
        if self.has(Release::V0_11) {
            return Ok(());
        }
        let problems = join_all(peers.iter().map(|peer| self.why_not_ready(transport, peer))).await;
        problems.into_iter().flatten().next().map_or(Ok(()), |why| Err(FlagsError::ClusterNotReady(why)))
    }

    async fn why_not_ready(&self, transport: &Transport, peer: &Peer) -> Option<String> {
        let address = || CallTarget::Address(peer.address.clone());
        match ASK.ask(transport, address(), &Ask::Inventory, READINESS_TIMEOUT).await {
            // Once this node has the flag, a peer without it has been left behind, and must not keep this node down.
            Err(CallError::Failed { code, message }) if code == INCOMPATIBLE_FLAGS || code == INCOMPATIBLE_VERSION => {
                return (!self.is_enabled(WARREN_0_10)).then_some(message);
            }
            Ok(AskReply::Inventory(theirs)) if theirs.is_of_previous_release() => {}
            _ => return None,
        }

        // This node would raise its queues beyond the peer's limit, which would stop the peer's replicas.
        let version = OLDEST_SERVED.0;
        match ASK.ask(transport, address(), &Ask::Behind(version), READINESS_TIMEOUT).await {
            Ok(AskReply::Behind(behind)) if behind.nodes.contains(&peer.name) => Some(format!(
                "{} does not offer machine version {version}, which this release requires; remove \
                 quorum_queue.machine_version_limit from all nodes, restart them on 0.10, and then upgrade",
                peer.name
            )),
            _ => None,
        }
    }

    /// Holds the lease for a joining node, until it has joined or gives up.
    async fn reply_to_join(&self, guest: &Inventory, replies: &ReplySender<BTreeSet<String>>) -> Result<(), Refusal> {
        // Flags are never disabled, so an incompatibility can be reported without waiting for the lease.
        check_compatible(guest, &self.inventories().await).map_err(|why| Refusal::new(why.word(), why))?;

        let refused: Mutex<Option<Incompatible>> = Mutex::default();
        let refused_here = &refused;
        let held = self.controller.hold(|inventories: Vec<Inventory>| async move {
            if let Err(why) = check_compatible(guest, &inventories) {
                *refused_here.lock() = Some(why);
                return;
            }
            if replies.send(&self.enabled()).await {
                tracing::info!(node = guest.node, "feature flags locked while a node joins");
                let _ = tokio::time::timeout(JOIN_HOLD, replies.closed()).await;
            }
        });

        held.await.map_err(|error| Refusal::new("not_admitted", error))?;
        refused.lock().take().map_or(Ok(()), |why| Err(Refusal::new(why.word(), why)))
    }
}

/// Has the cluster at `target` check that `guest` is compatible, and lock its flags. Returns the enabled flags, and the
/// call that holds the lock until it is dropped.
pub(crate) async fn lock_for_join(
    guest: Inventory,
    transport: &Transport,
    target: CallTarget,
) -> Result<(BTreeSet<String>, ReplyStream<BTreeSet<String>>), CallError> {
    let mut turn = JOIN_TURN.ask_stream(transport, target, &guest.brief(), JOIN_TIME).await?;
    let none = || CallError::failed("no_reply", "the node did not reply with its feature flags");
    let enabled = turn.next().await.ok_or_else(none)??;
    Ok((enabled, turn))
}

impl Introduction for FeatureFlags {
    fn version(&self) -> String {
        self.version.clone()
    }

    fn handshake_payload(&self) -> Bytes {
        serde_json::to_vec(&AdvertisedFlags::of(&self.inventory())).map(Bytes::from).unwrap_or_default()
    }

    fn verify_handshake(&self, name: &str, version: &str, said: &[u8]) -> Result<(), Incompatibility> {
        let advertised: AdvertisedFlags = match said {
            // An empty payload comes from a transport without an introduction.
            [] => AdvertisedFlags::default(),
            said => serde_json::from_slice(said)
                .map_err(|error| Incompatibility { code: "incompatible_feature_flags", reason: error.to_string() })?,
        };
        let checked = check_compatible(&self.inventory(), &[advertised.inventory(name, version)]);
        checked.map_err(|why| Incompatibility { code: why.word(), reason: why.reason() })
    }

    fn requires_encryption(&self) -> bool {
        self.has(Release::V0_11)
    }

    fn refused(&self, reason: &str) {
        *self.refused.lock() = Some(reason.to_owned());
    }
}

/// The nodes of the cluster by way of the transport.
pub(super) struct Cluster {
    pub member: Arc<Member>,
    pub transport: OnceLock<Transport>,
    pub metadata: OnceLock<Metadata>,
}

impl Nodes for Cluster {
    fn members(&self) -> Vec<String> {
        let mut names: Vec<String> = match self.metadata.get() {
            Some(metadata) => metadata.nodes().iter().map(|node| node.name.to_string()).collect(),
            None => Vec::new(),
        };
        let me = self.member.node();
        if !names.iter().any(|name| name == me) {
            names.push(me.to_owned());
        }
        names
    }

    fn is_running(&self, node: &str) -> bool {
        node == self.member.node() || self.transport.get().is_some_and(|t| t.is_up(NodeId::of_name(node)))
    }

    fn ask(&self, node: &str, ask: Ask, time: Duration) -> BoxFuture<'static, Result<AskReply, AskError>> {
        if node == self.member.node() {
            let member = Arc::clone(&self.member);
            return Box::pin(async move { member.reply(ask).await });
        }

        let id = NodeId::of_name(node);
        let transport = self.transport.get().cloned();
        Box::pin(async move {
            let transport = transport.ok_or_else(|| AskError::Unreachable("this node is starting".to_owned()))?;
            let down = async {
                while transport.is_up(id) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                reply = ASK.ask(&transport, id, &ask, time) => reply.map_err(from_call_error),
                () = down => Err(AskError::Unreachable("the node is down".to_owned())),
            }
        })
    }
}

fn to_refusal(error: AskError) -> Refusal {
    match error {
        AskError::Busy(owner) => Refusal::new("busy_turn", owner),
        AskError::LeaseLost => Refusal::new("lease_lost", error),
        AskError::Unknown => Refusal::new("unknown_flag", error),
        AskError::Failed(_) | AskError::Unreachable(_) => Refusal::new("failed", error),
    }
}

fn from_call_error(error: CallError) -> AskError {
    match error {
        CallError::Failed { code, message } => match code.as_str() {
            "busy_turn" => AskError::Busy(message),
            "lease_lost" => AskError::LeaseLost,
            "unknown_flag" => AskError::Unknown,
            "failed" | "internal" | UNREADABLE => AskError::Failed(message),
            // The peer is starting, or is incompatible with this node.
            _ => AskError::Unreachable(message),
        },
        other => AskError::Unreachable(other.to_string()),
    }
}
