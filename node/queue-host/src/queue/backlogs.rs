//! Reads the backlogs of this node's queues, which determine what a change of their settings costs.

use std::time::Duration;

use futures_util::future::join_all;
use warren_policy::Backlog;
use warren_proto::ids::GroupId;
use warren_raft::machine::Role;

use super::hosts::QueueHosts;
use super::machine::GroupMachine;
use crate::queue_rpc::protocol::QueueStats;

/// How long a member may take to get a read index. The caller asks again, and then finds any new leader.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

impl QueueHosts {
    /// The backlogs of the queues in `groups` that this node leads. With `is_confirmed`, a member first obtains a read
    /// index, because a leader that was paused does not yet know what its successor has accepted. A read index wakes an
    /// idle group.
    #[warren_env::boxed]
    pub async fn backlogs(&self, groups: &[GroupId], is_confirmed: bool) -> Vec<(GroupId, Backlog)> {
        let mut replicated: Vec<GroupId> =
            groups.iter().copied().filter(|group| self.quorum.role(*group) == Some(Role::Leader)).collect();
        if is_confirmed {
            let confirm = |group: GroupId| async move {
                let index = tokio::time::timeout(READ_TIMEOUT, self.quorum.read_index(group)).await;
                matches!(index, Ok(Ok(_))).then_some(group)
            };
            replicated = join_all(replicated.into_iter().map(confirm)).await.into_iter().flatten().collect();
        }

        let read = |machine: &GroupMachine| match machine {
            _ if !machine.has_custody() => None,
            GroupMachine::Quorum(queue) => Some(Backlog::of_quorum(queue.state())),
            GroupMachine::Stream(stream) => {
                Some(Backlog { oldest_segment: Some(stream.oldest_segment()), ..upper_bound(&stream.stats()) })
            }
        };
        let replicated = self.quorum.inspect(&replicated, read).await;
        let classic = groups.iter().map(|group| (*group, self.classic.backlog_counts(*group)));
        classic.chain(replicated).filter_map(|(group, backlog)| Some((group, backlog?))).collect()
    }
}

/// Estimates the worst-case backlog from a queue's stats, which count neither expiry times nor failed deliveries. So
/// any message may expire, and any message that may have been delivered may have failed any number of times.
fn upper_bound(stats: &QueueStats) -> Backlog {
    let messages = stats.ready + stats.delayed;
    let may_have_failed = stats.unacknowledged + stats.returned + stats.delayed + stats.gates.blocked > 0;
    Backlog {
        messages,
        bytes: stats.ready_bytes + stats.delayed_bytes,
        unacked: stats.unacknowledged,
        unacked_bytes: stats.unacknowledged_bytes,
        dead_letters: stats.dead,
        expiring: messages + stats.unacknowledged,
        most_failures: if may_have_failed { u32::MAX } else { 0 },
        consumers: stats.consumer_count(),
        oldest_segment: None,
    }
}
