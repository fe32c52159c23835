//! Keeps a stream's history when a replica leaves.
//!
//! A Raft snapshot lists a stream's segments without their bytes, so a replica that is new or was away votes while it
//! still copies them. That is safe for the entries that it acknowledges, but a majority of voters says nothing about
//! how many copies of the history there are. So the complete copies are counted before a replica is removed.

use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_proto::peer::StreamSegment;
use warren_raft::majority::{Fitness, NoMajority};

use super::orders::Refused;
use super::{MemberError, REMOVE_TIME, Safety};
use crate::replicas::Replicas;

const CATCH_UP_POLL: Duration = Duration::from_millis(200);

impl Replicas {
    /// Waits until a majority of the other replicas have all messages of the leaving replica. If the leaving replica
    /// does not reply, or its removal is forced, one complete replica is enough.
    pub(crate) async fn await_history(
        &self,
        target: &QueueTarget,
        leaving: NodeId,
        safety: Safety,
    ) -> Result<(), MemberError> {
        let streams = self.router.streams();
        let deadline = Instant::now() + REMOVE_TIME;
        // Read the members anew for each check: a replica that is removed meanwhile would never catch up.
        let others = || -> Vec<NodeId> {
            target.members().iter().map(|member| member.node).filter(|node| *node != leaving).collect()
        };
        if target.kind != QueueKind::Stream || others().is_empty() {
            return Ok(());
        }

        let (own, replied) = match streams.status(leaving, target.group).await.and_then(|status| status.extent) {
            Some(own) => (own, true),
            None => (self.router.stream_extent(target).await.map_err(|_| MemberError::Timeout)?, false),
        };
        let needed = || if replied && safety == Safety::KeepMajority { others().len() / 2 + 1 } else { 1 };

        while self.complete_replicas(target.group, &others(), stored_end(own)).await < needed() {
            if Instant::now() >= deadline {
                // If a replica's node is down, report that instead of an incomplete history, since the operator only
                // has to start the node.
                let down = others().into_iter().find(|node| !self.queue_transport.is_up(*node));
                let nearest = down.map(|node| (node, Fitness::Unreachable));
                return Err(match nearest {
                    Some(_) => MemberError::NoMajority(self.describe(NoMajority { nearest })),
                    None => MemberError::HistoryIncomplete,
                });
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
        Ok(())
    }

    /// Whether the replica on a node has the segments of all that a stream holds now. Other queues have no segments.
    pub(crate) async fn has_history(&self, target: &QueueTarget, node: NodeId) -> Result<bool, MemberError> {
        if target.kind != QueueKind::Stream {
            return Ok(true);
        }
        let end = stored_end(self.router.stream_extent(target).await.map_err(|_| MemberError::Timeout)?);
        if self.complete_replicas(target.group, &[node], end).await > 0 {
            return Ok(true);
        }

        // Check once more after a pause, since the follower of a busy stream always trails a little.
        tokio::time::sleep(CATCH_UP_POLL).await;
        Ok(self.complete_replicas(target.group, &[node], end).await > 0)
    }

    /// On the leader, under the group's change lock: checks that a complete replica stays. Concurrent removals may each
    /// have counted on the other's replica.
    pub(super) async fn check_history(&self, group: GroupId, leaving: MemberUid) -> Result<(), Refused> {
        let Some(replica) = self.router.streams().replica(group) else { return Ok(()) };

        let members = self.queues.members(group).await.unwrap_or_default();
        let staying: Vec<NodeId> = members.iter().filter(|m| m.uid != leaving).map(|m| m.node).collect();
        let end = *replica.end.borrow();
        if self.complete_replicas(group, &staying, end).await > 0 { Ok(()) } else { Err(Refused::Again) }
    }

    /// How many of the nodes have every message below an offset.
    async fn complete_replicas(&self, group: GroupId, nodes: &[NodeId], end: u64) -> usize {
        let mut complete = 0;
        for node in nodes {
            let Some(status) = self.router.streams().status(*node, group).await else { continue };
            complete += usize::from(status.missing_bytes == 0 && status.extent.unwrap_or_default().next_offset >= end);
        }
        complete
    }
}

/// Where a complete replica's files end. A replica without messages reports 0, whatever the stream's initial offset is.
fn stored_end(extent: StreamSegment) -> u64 {
    if extent.first_offset == extent.next_offset { 0 } else { extent.next_offset }
}
