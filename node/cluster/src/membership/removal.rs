//! Detects that this node was removed from its cluster, by asking its peers whenever it has no metadata leader.
//!
//! Nobody sends to a removed member of the metadata group, so to that member its removal looks like a partition. A peer
//! replies only after a consistent read, and member ids are never reused. "Not a member" is therefore final, and the
//! node exits.
//!
//! A member can also lack a leader because one of the two does not know the other's address, as after a join through a
//! third node. So the question carries the asker's address, and the reply those of all nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_raft::transport::{CallError, CallTarget, Transport};

use super::LocalMember;
use super::formation::Peer;
use crate::abandon::{EXIT_NEEDS_OPERATOR, abandon};
use crate::peer_calls::Method;

/// Method of the transport's calls that [`MembershipStatus`] replies to.
pub const MEMBERSHIP_STATUS: Method<MembershipQuery, MembershipStatus> =
    Method::json("cluster.standing").open_to_tools().with_malformed_code("unknown");

/// The interval between checks for a leader. The peers are asked after two checks in a row without one.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of the consistent read before a reply.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a member still belongs to the metadata group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MembershipQuery {
    /// The cluster.
    pub cluster: u64,
    /// The member.
    pub member: u64,
    /// The asker.
    pub from: Peer,
}

/// The reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MembershipStatus {
    /// Whether the member is in the metadata group.
    pub belongs: bool,
    /// The nodes of the cluster.
    pub nodes: Vec<Peer>,
}

/// What a removed node tells its operator.
pub const ADVICE: &str = "this node was removed from the cluster and cannot run with its old data. To have it join \
    again as a new node, reset it: start it with an empty data directory";

pub(super) async fn ask(
    peer: &Peer,
    question: &MembershipQuery,
    transport: &Transport,
) -> Result<MembershipStatus, CallError> {
    MEMBERSHIP_STATUS.ask(transport, CallTarget::Address(peer.address.clone()), question, CALL_TIMEOUT).await
}

/// Why this node cannot say whether another is a member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsure {
    #[error("this node belongs to another cluster")]
    OtherCluster,
    #[error(transparent)]
    NotCurrent(#[from] crate::metadata::WriteError),
    #[error("this node is starting")]
    Starting,
}

impl LocalMember {
    /// Whether peers say that this node's member was removed from the metadata group, and none says that it was not.
    #[warren_env::boxed]
    pub async fn was_removed(&self) -> bool {
        let status = self.metadata.host().and_then(|host| host.status(GroupId::METADATA));
        let Some(status) = status else { return false };
        let from = self.own.clone();
        let question = MembershipQuery { cluster: self.cluster.id, member: status.me.0, from };
        let peers = self.peers_to_ask();
        let mut asking: FuturesUnordered<_> = peers.iter().map(|peer| ask(peer, &question, &self.transport)).collect();

        let mut removed = false;
        let mut belongs = false;
        while let Some(reply) = asking.next().await {
            let Ok(status) = reply else { continue };
            removed |= !status.belongs;
            if status.belongs {
                belongs = true;
                self.add_unknown_peers(&status.nodes);
            }
        }
        removed && !belongs
    }

    /// Connects to nodes that this one has no address of.
    fn add_unknown_peers(&self, nodes: &[Peer]) {
        let known = self.transport.peers();
        for peer in nodes {
            let id = NodeId::of_name(&peer.name);
            if !known.iter().any(|(node, ..)| *node == id) {
                self.transport.set_peer(id, &peer.name, &peer.address);
            }
        }
    }

    /// Replies to another node's question; an error where this node cannot be sure.
    pub(crate) async fn membership_status(&self, question: MembershipQuery) -> Result<MembershipStatus, Unsure> {
        if question.cluster != self.cluster.id {
            return Err(Unsure::OtherCluster);
        }

        self.metadata.fence_membership(COMPARE_TIMEOUT).await?;
        let status = self.metadata.host().and_then(|host| host.status(GroupId::METADATA));
        let membership = status.ok_or(Unsure::Starting)?.membership;
        let id = NodeId::of_name(&question.from.name);
        let belongs = membership.member(MemberUid(question.member)).is_some_and(|member| member.node == id);

        if belongs && !self.reaches_directly(id) {
            self.transport.set_peer(id, &question.from.name, &question.from.address);
        }
        Ok(MembershipStatus { belongs, nodes: self.peers() })
    }

    /// The nodes to ask whether this one was removed: configured peers, initial members, the nodes in the local
    /// metadata, and any others that the transport knows.
    fn peers_to_ask(&self) -> Vec<Peer> {
        let configured = self.configured.iter().cloned();
        let initial_members =
            self.cluster.initial_members.iter().map(|f| Peer { name: f.name.clone(), address: f.address.clone() });
        let told = self.transport.peers().into_iter().map(|(_, name, address)| Peer { name, address });
        let all = configured.chain(initial_members).chain(self.peers()).chain(told);
        let mut all: Vec<Peer> = all.filter(|peer| peer.name != self.own.name).collect();
        all.sort_by(|a, b| (&a.name, &a.address).cmp(&(&b.name, &b.address)));
        all.dedup();
        all
    }
}

/// Ends the process of a node that was removed while it ran, cut off from the others.
#[warren_env::boxed]
pub async fn watch(member: Arc<LocalMember>) {
    let mut leaderless = false;
    loop {
        warren_env::tick::sleep(POLL_INTERVAL).await;
        let before = std::mem::replace(&mut leaderless, member.metadata.leader().is_none());
        if before && leaderless && member.was_removed().await {
            abandon(EXIT_NEEDS_OPERATOR, || tracing::error!("{ADVICE}"));
        }
    }
}
