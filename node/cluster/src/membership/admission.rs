//! Admits a joining node to the metadata group.

use std::time::Duration;

use warren_proto::ids::{GroupId, Incarnation, MemberUid, NodeId};
use warren_raft::driver::{GroupStatus, MemberChange};
use warren_raft::log_store::Member;
use warren_raft::transport::CallError;

use super::formation::{AdmissionError, JOIN, JoinRequest, REMOVED};
use super::{LocalMember, voters};
use crate::peer_calls::Refusal;

/// Timeout of the consistent read that tells whether a returning node was removed.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request that is forwarded to the leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);

impl LocalMember {
    pub(super) async fn handle_join(&self, request: &JoinRequest) -> Result<(), Refusal> {
        self.admit(request).await.map_err(|error| match error {
            AdmissionError::Removed => Refusal::new(REMOVED, error),
            AdmissionError::Retry(reason) => Refusal::new("not_admitted", reason),
        })
    }

    /// Makes a node a member of the metadata group, in place of whatever member it had before.
    async fn admit(&self, request: &JoinRequest) -> Result<(), AdmissionError> {
        let retry = |reason: &str| AdmissionError::Retry(reason.to_owned());
        let host = self.metadata.host().ok_or_else(|| retry("the node is starting"))?;

        // Only the leader can change the membership.
        if self.metadata.leader() != Some(self.me) {
            let leader = self.metadata.leader().ok_or_else(|| retry("the metadata group has no leader"))?;
            return JOIN.ask(&self.transport, leader, request, FORWARD_TIMEOUT).await.map_err(|error| match error {
                CallError::Failed { code, .. } if code == REMOVED => AdmissionError::Removed,
                error => retry(&error.to_string()),
            });
        }

        let node = NodeId::of_name(&request.name);
        let look = || host.status(GroupId::METADATA).ok_or_else(|| retry("the node is starting"));
        let is_in = |status: &GroupStatus| status.membership.member(MemberUid(request.uid)).is_some();
        let mut status = look()?;
        if is_in(&status) {
            return Ok(());
        }

        if request.returns {
            // Read the membership consistently before deciding that the returning node was removed. This node may have
            // been cut off while another leader admitted the member.
            self.metadata.fence_membership(FENCE_TIMEOUT).await.map_err(|e| retry(&e.to_string()))?;
            status = look()?;
            if is_in(&status) {
                return Ok(());
            }
            let incarnation = Incarnation(request.incarnation);
            if !self.metadata.nodes().iter().any(|n| n.id == node && n.incarnation == incarnation) {
                return Err(AdmissionError::Removed);
            }
        }

        self.transport.set_peer(node, &request.name, &request.address);
        let old = status.membership.members.iter().filter(|m| m.node == node).map(|m| m.uid);
        let mut change: Vec<MemberChange> = old.map(MemberChange::Remove).collect();
        if !change.is_empty() {
            tracing::info!(name = request.name, "node rejoined without its data, replacing its metadata member");
        }
        let role = voters::joining_role(&status.membership, |m| m.node == node);
        change.push(MemberChange::Add(Member { uid: MemberUid(request.uid), node, role }));
        host.change_members(GroupId::METADATA, change).await.map_err(|e| retry(&e.to_string()))
    }
}
