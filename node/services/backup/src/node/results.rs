//! Finds and scans the results of atomic commits that have not reached their targets.

use std::time::Duration;

use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::queue::scan::ResultScan;
use warren_management::Result;
use warren_proto::ids::GroupId;

use super::Node;
use crate::protocol::answers::{LateResults, ResultScans};
use crate::{Error, QueueName};

/// How long a backup waits for results. One that is saved on its way may also be saved in its target.
const LATE_AFTER: Duration = Duration::from_secs(2);
/// How long a backup waits for the sources to apply their logs. It outlasts an election.
const UNDECIDED_AFTER: Duration = Duration::from_secs(5);

impl Node {
    pub(super) async fn late_results(&self) -> LateResults {
        let hosts = self.broker.queue_hosts();
        let names = |groups: Vec<GroupId>| groups.into_iter().filter_map(|group| self.name_of(group)).collect();
        // The commits come first, since each one that is applied adds results.
        let undecided = names(hosts.await_commits(UNDECIDED_AFTER).await);
        LateResults { undecided, sources: names(hosts.await_results(LATE_AFTER).await) }
    }

    pub(super) async fn scan_results(&self, source: &QueueName) -> Result<ResultScans> {
        let group = self.target(source).await?.group;
        let scans = tokio::time::timeout(QUEUE_TIMEOUT, self.broker.queue_hosts().scan_results(group)).await;

        let mut reply = ResultScans::default();
        for ResultScan { target, scan } in scans.ok().flatten().ok_or(Error::NoLeader)? {
            match target.and_then(|group| self.name_of(group)) {
                Some(target) => reply.targets.push((target, self.park_results(scan))),
                None => reply.has_unrouted = true,
            }
        }
        Ok(reply)
    }

    fn name_of(&self, group: GroupId) -> Option<QueueName> {
        let record = self.broker.metadata().queue_of_group(group)?;
        Some(QueueName { vhost: record.vhost.to_string(), name: record.name.to_string() })
    }
}
