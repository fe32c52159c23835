//! Waits for the results of earlier atomic commits. A scan of a queue lists a result only once that queue has taken
//! it, so a backup must know which sources still have some.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::calls::LIST_RESULTS;
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::GroupMachine;

const POLL: Duration = Duration::from_millis(100);

/// A node's members of the queues that have opted in to atomic commits, by group.
#[derive(Message)]
pub(super) struct ResultReports {
    #[prost(btree_map = "fixed64, message", tag = "1")]
    members: BTreeMap<u64, ResultReport>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ResultReport {
    /// The reference of the member's last applied command.
    #[prost(uint64, tag = "1")]
    applied: u64,
    /// The reference of its oldest waiting result.
    #[prost(uint64, optional, tag = "2")]
    oldest: Option<u64>,
}

impl QueueHosts {
    /// Waits until the results that were committed before this call have reached their targets. Later results do not
    /// prolong the wait. Returns the queues that still have earlier results after `timeout`.
    #[warren_env::boxed]
    pub async fn await_results(self: &Arc<Self>, timeout: Duration) -> Vec<GroupId> {
        let deadline = Instant::now() + timeout;
        let mut waiting = self.survey_results().await;
        waiting.retain(|_, start| start.oldest.is_some());

        while !waiting.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(POLL).await;
            let latest = self.survey_results().await;
            waiting.retain(|group, start| {
                let has_arrived = |now: &ResultReport| {
                    now.applied >= start.applied && now.oldest.is_none_or(|oldest| oldest > start.applied)
                };
                // A deleted queue is left to `find_drains`.
                self.metadata.has_queue(GroupId(*group)) && !latest.get(group).is_some_and(has_arrived)
            });
        }
        waiting.into_keys().map(GroupId).collect()
    }

    /// The report of each queue's most advanced member. Followers count too, since a queue may be electing a leader.
    async fn survey_results(self: &Arc<Self>) -> BTreeMap<u64, ResultReport> {
        let replies = LIST_RESULTS.ask_all(self, ()).await;
        let mut latest = BTreeMap::<u64, ResultReport>::new();
        for (group, report) in replies.into_values().flat_map(|reply| reply.members) {
            if latest.get(&group).is_none_or(|other| other.applied < report.applied) {
                latest.insert(group, report);
            }
        }
        latest
    }

    /// This node's part of a survey.
    pub(super) async fn list_results(&self) -> ResultReports {
        let reports = self.quorum.inspect(&self.quorum.groups(), report_of).await;
        ResultReports { members: reports.into_iter().filter_map(|(group, report)| Some((group.0, report?))).collect() }
    }
}

fn report_of(machine: &GroupMachine) -> Option<ResultReport> {
    let GroupMachine::Quorum(member) = machine else { return None };
    let queue = member.state();
    let oldest = queue.results().letters().map(|letter| letter.position).min();
    queue.may_have_results().then_some(ResultReport { applied: queue.applied().0, oldest })
}
