//! Waits for the results of earlier atomic commits. A scan of a queue lists a result only once that queue has taken
//! it, so a backup must know which sources still have some.
//!
//! A commit can be in its source's log after its session has ended, for example with its node. No
//! [hold](crate::move_hold) counts such a commit, so a backup first waits until each source has applied its log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_raft::machine::Role;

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
    #[prost(message, optional, tag = "3")]
    log: Option<LogReport>,
}

/// The state of a member's Raft log.
#[derive(Clone, Copy, PartialEq, Message)]
struct LogReport {
    #[prost(uint64, tag = "1")]
    term: u64,
    /// Whether the member leads, and has applied the entries of earlier terms.
    #[prost(bool, tag = "2")]
    is_leader: bool,
    #[prost(uint64, tag = "3")]
    last_index: u64,
    #[prost(uint64, tag = "4")]
    applied_index: u64,
}

/// Follows one source until no entry from before the first report can still be committed.
#[derive(Default)]
struct LogFence {
    /// The first report of the latest leader.
    start: Option<LogReport>,
}

impl LogFence {
    /// A leader's log has every entry that can still be committed. Entries that it appends later do not prolong the wait.
    fn is_passed(&mut self, now: LogReport) -> bool {
        if !now.is_leader {
            return false;
        }
        let start = self.start.filter(|start| start.term == now.term).unwrap_or(now);
        self.start = Some(start);
        now.applied_index >= start.last_index
    }
}

impl QueueHosts {
    /// Waits until every atomic commit that has reached its source's log is applied, or can no longer be. Returns the
    /// sources for which that is not certain after `timeout`.
    #[warren_env::boxed]
    pub async fn await_commits(self: &Arc<Self>, timeout: Duration) -> Vec<GroupId> {
        let deadline = Instant::now() + timeout;
        let mut logs = self.survey_logs().await;
        let mut fences: BTreeMap<u64, LogFence> = logs.keys().map(|group| (*group, LogFence::default())).collect();
        loop {
            fences.retain(|group, fence| {
                self.metadata.has_queue(GroupId(*group)) && !logs.get(group).is_some_and(|log| fence.is_passed(*log))
            });
            if fences.is_empty() || Instant::now() >= deadline {
                return fences.into_keys().map(GroupId).collect();
            }
            tokio::time::sleep(POLL).await;
            logs = self.survey_logs().await;
        }
    }

    /// For each source the report of its leader in the highest term, or else that of another member in that term.
    async fn survey_logs(self: &Arc<Self>) -> BTreeMap<u64, LogReport> {
        let replies = LIST_RESULTS.ask_all(self, ()).await;
        let mut members: Vec<_> = replies.into_values().flat_map(|reply| reply.members).collect();
        // A node of the previous release does not report its logs, and may be the leader.
        let unknown: BTreeSet<u64> =
            members.iter().filter(|(_, of)| of.log.is_none()).map(|(group, _)| *group).collect();
        members.retain(|(group, _)| !unknown.contains(group));

        members.sort_by_key(|(_, report)| report.log.map(|log| (log.term, log.is_leader)));
        members.into_iter().filter_map(|(group, report)| Some((group, report.log?))).collect()
    }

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
        let with_log = |(group, report): (GroupId, Option<ResultReport>)| {
            let report = report?;
            let status = self.quorum.status(group)?;
            let log = LogReport {
                term: status.term,
                is_leader: status.role == Role::Leader,
                last_index: status.last_index,
                applied_index: status.applied,
            };
            Some((group.0, ResultReport { log: Some(log), ..report }))
        };
        ResultReports { members: reports.into_iter().filter_map(with_log).collect() }
    }
}

fn report_of(machine: &GroupMachine) -> Option<ResultReport> {
    let GroupMachine::Quorum(member) = machine else { return None };
    let queue = member.state();
    let oldest = queue.results().letters().map(|letter| letter.position).min();
    queue.may_have_results().then_some(ResultReport { applied: queue.applied().0, oldest, log: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, applied_index: u64, last_index: u64) -> LogReport {
        LogReport { term, is_leader: true, last_index, applied_index }
    }

    #[test]
    fn a_fence_waits_for_the_entries_that_the_leader_had_at_first() {
        let mut fence = LogFence::default();
        assert!(!fence.is_passed(leader(1, 5, 8)));
        assert!(!fence.is_passed(leader(1, 7, 20)));
        assert!(fence.is_passed(leader(1, 8, 30)));
    }

    #[test]
    fn a_fence_starts_again_with_a_new_leader() {
        let mut fence = LogFence::default();
        assert!(!fence.is_passed(leader(1, 5, 80)));
        assert!(!fence.is_passed(LogReport { is_leader: false, ..leader(2, 5, 5) }));
        assert!(fence.is_passed(leader(2, 6, 6)));
    }
}
