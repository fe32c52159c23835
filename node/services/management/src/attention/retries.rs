//! Reports messages that circle through dead-lettering.

use std::collections::BTreeMap;

use warren_broker::Broker;
use warren_broker::symptoms::{RetryLoop, RetryLoops};
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;

use super::clients::reported;
use super::{Finding, Problem, RETRY_LOOPS};
use crate::stats::{Query, Report};

/// The loops that this node has seen, one for each queue.
pub fn local_loops(broker: &Broker, query: &Query) -> Vec<RetryLoop> {
    let mut all = broker.stats().totals::<RetryLoops>().list(Instant::now());
    all.retain(|found| query.wants(&found.group.to_string()));
    all
}

/// The worst loop of each queue, by group. After a change of leader, two nodes report the same queue.
pub fn loops(report: &Report) -> BTreeMap<u64, RetryLoop> {
    let mut all: Vec<RetryLoop> = reported(report, RETRY_LOOPS);
    all.sort_by_key(|found| found.rejections);
    all.into_iter().map(|found| (found.group, found)).collect()
}

pub fn finding(found: &RetryLoop, queue: &QueueTarget, may_read: bool) -> Finding {
    let mut reason =
        format!("One message was rejected {} times, and dead-lettering keeps bringing it back.", found.rejections);
    if may_read {
        reason += &format!(" It has {}.", found.message);
    }
    Finding::new(queue, Problem::RetryLoop, reason)
}
