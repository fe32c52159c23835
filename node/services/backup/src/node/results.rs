//! Finds and scans the results of atomic commits that have not reached their targets.

use std::time::Duration;

use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::queue::scan::ResultScan;
use warren_management::Result;
use warren_proto::ids::GroupId;

use super::Node;
use crate::leases::Gap;
use crate::protocol::answers::{LateResults, Notices, ResultScans};
use crate::{Error, QueueName};

/// How long a backup in format 1, which a tool of 0.9 may write, waits for the results that it cannot save.
const RESULTS_TIMEOUT: Duration = Duration::from_secs(15);
/// How long other backups wait. A result that is saved on its way may also be saved in its target.
const LATE_AFTER: Duration = Duration::from_secs(2);

impl Node {
    pub(super) async fn await_results(&self) -> Notices {
        let sources = self.sources_after(RESULTS_TIMEOUT).await;
        Notices { notices: sources.iter().map(|queue| format!("{queue} {}", Gap::Results)).collect() }
    }

    pub(super) async fn late_results(&self) -> LateResults {
        LateResults { sources: self.sources_after(LATE_AFTER).await }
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

    async fn sources_after(&self, timeout: Duration) -> Vec<QueueName> {
        let groups = self.broker.queue_hosts().await_results(timeout).await;
        groups.into_iter().filter_map(|group| self.name_of(group)).collect()
    }

    fn name_of(&self, group: GroupId) -> Option<QueueName> {
        let record = self.broker.metadata().queue_of_group(group)?;
        Some(QueueName { vhost: record.vhost.to_string(), name: record.name.to_string() })
    }
}
