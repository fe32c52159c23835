//! The calls by which nodes compare and change their flags.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, CallReplies, CallTarget, Incompatibility, Introduction, Replies, Transport};

use super::FeatureFlags;
use crate::feature_flags::advertised::AdvertisedFlags;
use crate::feature_flags::controller::Nodes;
use crate::feature_flags::inventory::{Incompatible, Inventory, check_compatible};
use crate::feature_flags::member::{Ask, AskError, AskReply, Member};
use crate::metadata::Metadata;
use crate::peer_calls::{Callers, PeerCalls};

/// Method by which a controller asks a node.
pub const ASK: &str = "feature_flags.ask";
/// The call that keeps a cluster's flags locked while a node joins.
pub const JOIN_TURN: &str = "feature_flags.join_turn";

/// How long a node may take to join, including the wait for the lease.
const JOIN_TIME: Duration = Duration::from_secs(300);
/// How long a joining node may keep the flags locked.
const JOIN_HOLD: Duration = Duration::from_secs(120);
/// How often a pending call checks whether its node is down.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl FeatureFlags {
    /// Registers the calls by which other nodes read and change this node's flags.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        calls.register(ASK, Callers::Nodes, Arc::downgrade(self), |flags, payload, replies| async move {
            flags.reply_to_ask(&payload, &replies).await;
        });
        calls.register(JOIN_TURN, Callers::Nodes, Arc::downgrade(self), |flags, payload, replies| async move {
            flags.reply_to_join(&payload, &replies).await;
        });
    }

    /// Replies to a controller.
    async fn reply_to_ask(&self, payload: &[u8], replies: &Replies) {
        let ask: Ask = match serde_json::from_slice(payload) {
            Ok(ask) => ask,
            Err(error) => return replies.fail("unreadable", error.to_string()).await,
        };
        match self.member.reply(ask).await {
            Ok(reply) => match serde_json::to_vec(&reply) {
                Ok(bytes) => drop(replies.send(bytes).await),
                Err(error) => replies.fail("internal", error.to_string()).await,
            },
            Err(error) => {
                let word = match &error {
                    AskError::Busy(_) => "busy_turn",
                    AskError::LeaseLost => "lease_lost",
                    AskError::Unknown => "unknown_flag",
                    AskError::Failed(_) | AskError::Unreachable(_) => "failed",
                };
                let text = match error {
                    AskError::Busy(owner) => owner,
                    error => error.to_string(),
                };
                replies.fail(word, text).await;
            }
        }
    }

    /// Holds the lease for a joining node, until it has joined or gives up.
    async fn reply_to_join(&self, payload: &[u8], replies: &Replies) {
        let guest: Inventory = match serde_json::from_slice(payload) {
            Ok(guest) => guest,
            Err(error) => return replies.fail("unreadable", error.to_string()).await,
        };

        // Flags are never disabled, so an incompatibility can be reported without waiting for the lease.
        if let Err(why) = check_compatible(&guest, &self.inventories().await) {
            return replies.fail(why.word(), why.to_string()).await;
        }

        let refused: Mutex<Option<Incompatible>> = Mutex::default();
        let guest = &guest;
        let refused_here = &refused;
        let held = self.controller.hold(|inventories: Vec<Inventory>| async move {
            if let Err(why) = check_compatible(guest, &inventories) {
                *refused_here.lock() = Some(why);
                return;
            }
            let Ok(bytes) = serde_json::to_vec(&self.enabled()) else { return };
            if replies.send(bytes).await {
                tracing::info!(node = guest.node, "feature flags locked while a node joins");
                let _ = tokio::time::timeout(JOIN_HOLD, replies.closed()).await;
            }
        });

        if let Err(error) = held.await {
            replies.fail("not_admitted", error.to_string()).await;
        }
        let why = refused.lock().take();
        if let Some(why) = why {
            replies.fail(why.word(), why.to_string()).await;
        }
    }
}

/// Has the cluster at `target` check that `guest` is compatible, and lock its flags. Returns the enabled flags, and the
/// call that holds the lock until it is dropped.
pub(crate) async fn lock_for_join(
    guest: Inventory,
    transport: &Transport,
    target: CallTarget,
) -> Result<(BTreeSet<String>, CallReplies), CallError> {
    let payload = serde_json::to_vec(&guest.brief()).map_err(|e| CallError::failed("internal", e.to_string()))?;
    let mut turn = transport.call(target, JOIN_TURN, payload, JOIN_TIME).await?;
    let none = || CallError::failed("no_reply", "the node did not reply with its feature flags");
    let bytes = turn.next().await.ok_or_else(none)??;
    let enabled = serde_json::from_slice(&bytes).map_err(|error| CallError::failed("unreadable", error.to_string()))?;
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
            // An empty payload comes from a release that has no feature flags.
            [] => AdvertisedFlags::default(),
            said => serde_json::from_slice(said)
                .map_err(|error| Incompatibility { code: "incompatible_feature_flags", reason: error.to_string() })?,
        };
        let checked = check_compatible(&self.inventory(), &[advertised.inventory(name, version)]);
        checked.map_err(|why| Incompatibility { code: why.word(), reason: why.reason() })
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
            let payload = serde_json::to_vec(&ask).map_err(|error| AskError::Failed(error.to_string()))?;
            let down = async {
                while transport.is_up(id) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let asked = async {
                let replies = transport.call(CallTarget::Node(id), ASK, payload, time).await.map_err(refusal)?;
                replies.one().await.map_err(refusal)
            };

            let bytes = tokio::select! {
                bytes = asked => bytes?,
                () = down => return Err(AskError::Unreachable("the node is down".to_owned())),
            };
            serde_json::from_slice(&bytes).map_err(|error| AskError::Failed(error.to_string()))
        })
    }
}

fn refusal(error: CallError) -> AskError {
    match error {
        CallError::Failed { code, message } => match code.as_str() {
            "busy_turn" => AskError::Busy(message),
            "lease_lost" => AskError::LeaseLost,
            "unknown_flag" => AskError::Unknown,
            "failed" | "internal" | "unreadable" => AskError::Failed(message),
            // The peer is starting, or is incompatible with this node.
            _ => AskError::Unreachable(message),
        },
        other => AskError::Unreachable(other.to_string()),
    }
}
