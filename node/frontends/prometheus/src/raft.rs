//! Terms, log positions and commit latency of this node's Raft members.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use warren_broker::Broker;
use warren_management::metrics::Database;
use warren_management::metrics::page::{Column, Page, Row, labels};
use warren_proto::ids::GroupId;
use warren_raft::driver::GroupStatus;

use crate::logs::{self, METADATA};
use crate::queues::{labelled, labels_of};
use crate::selection::{Registry, Selection};

const LATENCY: &str = "Last time from append to commit on the leader, or the wait so far if that is longer.";
const TERMS: &str = "raft_term_total";
const TERMS_HELP: &str = "Terms of queues.";

const COLUMNS: &[Column<GroupStatus>] = &[
    ("raft_term", "Current term.", |g| g.term),
    ("raft_commit_index", "Last committed entry.", |g| g.commit),
    ("raft_last_applied", "Last applied entry.", |g| g.applied),
    ("raft_effective_machine_version", "Version of the state machine.", |g| g.version.0.into()),
    ("raft_last_index", "Last appended entry.", |g| g.last_index),
    ("raft_last_written_index", "Last entry on disk.", |g| g.last_written),
    ("raft_snapshot_index", "Last entry that the snapshot covers.", |g| g.snapshot_index),
];

/// The names of RabbitMQ 4.1 and earlier, which cover queues only. Dashboards of that time are still in use.
const OLD_COLUMNS: &[Column<GroupStatus>] = &[
    (TERMS, TERMS_HELP, |g| g.term),
    ("raft_log_commit_index", "Committed entries of queues.", |g| g.commit),
    ("raft_log_last_applied_index", "Applied entries of queues.", |g| g.applied),
    ("raft_log_last_written_index", "Written entries of queues.", |g| g.last_written),
    ("raft_log_snapshot_index", "Entries that the snapshots of queues cover.", |g| g.snapshot_index),
];

const USAGE: &[Column<(u64, u64)>] = &[
    ("raft_live_bytes", "Bodies that the queue's log must keep.", |(live, _)| *live),
    ("raft_log_bytes", "What the queue's log stores, consumed messages included.", |(_, stored)| *stored),
];

/// The terms that scrapes have seen, from which their sum goes on when a queue or its member here is gone.
#[derive(Default)]
struct Terms {
    /// The highest term of each queue that still exists. Its member may return, and must not count twice then.
    highest: BTreeMap<GroupId, u64>,
    of_deleted: u64,
}

impl Terms {
    fn sum(&mut self, current: impl Iterator<Item = (GroupId, u64)>, exists: impl Fn(GroupId) -> bool) -> u64 {
        for (group, term) in current.filter(|(group, _)| exists(*group)) {
            let highest = self.highest.entry(group).or_default();
            *highest = term.max(*highest);
        }
        self.of_deleted += self.highest.extract_if(.., |group, _| !exists(*group)).map(|(_, term)| term).sum::<u64>();
        self.of_deleted + self.highest.values().sum::<u64>()
    }
}

fn write_sum_of_terms(page: &mut Page, broker: &Broker, rows: &[Row<GroupStatus>]) {
    let service = broker.service::<Mutex<Terms>>();
    let mut terms = service.lock();
    // Load the view under the lock, or a concurrent scrape's older view could bring a deleted queue back.
    let view = broker.metadata().projections().load();
    let current = rows.iter().map(|(_, status)| (status.group, status.term));
    page.single(TERMS, TERMS_HELP, terms.sum(current, |group| view.queue_of_group(group).is_some()));
}

/// What only their shards know of the selected queues' members. Empty for sums.
#[derive(Default)]
pub struct Members {
    latencies_ms: Vec<Row<u64>>,
    usage: Vec<Row<(u64, u64)>>,
}

impl Members {
    /// Wakes no group.
    pub async fn read(selection: &Selection, broker: &Broker) -> Self {
        if selection.is_aggregated() || !selection.has_family("ra_metrics") {
            return Members::default();
        }
        let groups = broker.queues().groups();
        let latencies = broker.queues().commit_latencies_ms(&groups).await;
        let usage = broker.queues().inspect(&groups, |machine| machine.log_usage()).await;
        let stored = broker.log_stored_bytes(usage.iter().map(|(group, _)| *group).collect()).await;
        // Report at least the live and dead bytes that the queue itself counts. The store's estimate is in whole
        // blocks, and leaves out blob files and a segment that is being flushed.
        let usage = usage.into_iter().zip(stored);
        let usage = usage.map(|((group, (live, dead)), stored)| (group, (live, stored.max(live + dead)))).collect();
        Members { latencies_ms: labelled(selection, broker, latencies), usage: labelled(selection, broker, usage) }
    }
}

pub fn write(page: &mut Page, selection: &Selection, broker: &Broker, databases: &[Database; 2], members: &Members) {
    if !selection.has_family("ra_metrics") {
        return;
    }
    let view = broker.metadata().projections().load();
    let mut rows: Vec<_> = view
        .queues()
        .filter_map(|queue| labels_of(selection, queue).zip(broker.queues().status(queue.group)))
        .collect();
    if selection.is_aggregated() {
        // The page keeps only the first metric of a name, so this takes the place of the plain sum.
        write_sum_of_terms(page, broker, &rows);
    }
    selection.write(page, "ra_metrics", OLD_COLUMNS, &rows);
    if selection.is_aggregated() {
        rows.clear();
    }
    let metadata = broker.metadata().host().and_then(|host| host.status(GroupId::METADATA));
    rows.extend(metadata.map(|status| (labels(METADATA), status)));
    page.table(COLUMNS, &rows);

    let seconds = |millis: u64| millis as f64 / 1000.0;
    let [of_metadata, slowest] = databases.each_ref().map(|database| seconds(database.host.groups.commit_latency_ms));
    let latencies = members.latencies_ms.iter().map(|(of, millis)| (of.clone(), seconds(*millis)));
    let aggregate = selection.is_aggregated().then(|| (String::new(), slowest));
    page.gauge("raft_commit_latency_seconds", LATENCY, latencies.clone().chain([(labels(METADATA), of_metadata)]));
    page.gauge("raft_entry_commit_latency_seconds", LATENCY, latencies.chain(aggregate));
    let segments =
        |group| if group == GroupId::METADATA { databases[0].store.segments } else { broker.log_segments(group) };
    let segments = rows.iter().map(|(of, status)| (of, segments(status.group)));
    page.metric("raft_num_segments", "Segments of the log that hold the group's entries.", segments);
    logs::write(page, databases);

    let prefix = std::mem::replace(&mut page.prefix, "warren_");
    if !selection.is_aggregated() {
        page.table(USAGE, &members.usage);
    }
    if selection.registry != Registry::Detailed {
        logs::write_histograms(page, databases);
    }
    page.prefix = prefix;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_of_terms_neither_falls_nor_jumps_when_members_come_and_go() {
        let mut terms = Terms::default();
        let mut sum = |current: &[(u64, u64)], deleted: u64| {
            terms.sum(current.iter().map(|(group, term)| (GroupId(*group), *term)), |group| group != GroupId(deleted))
        };
        assert_eq!(sum(&[(1, 3), (2, 4)], 0), 7);
        assert_eq!(sum(&[(2, 4)], 0), 7);
        assert_eq!(sum(&[(1, 5), (2, 4)], 0), 9);
        assert_eq!(sum(&[(1, 5), (2, 4)], 2), 9);
        assert_eq!(sum(&[(1, 6)], 2), 10);
    }
}
