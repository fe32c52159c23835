//! Terms, log positions and commit latency of this node's Raft members.

use warren_broker::Broker;
use warren_management::metrics::Database;
use warren_proto::ids::GroupId;
use warren_raft::driver::GroupStatus;

use crate::page::{Column, Page, labels};
use crate::queues::labels_of;
use crate::selection::Selection;

const METADATA: &[(&str, &str)] = &[("module", "rabbit_khepri"), ("ra_system", "coordination")];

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
    ("raft_term_total", "Terms of queues.", |g| g.term),
    ("raft_log_commit_index", "Committed entries of queues.", |g| g.commit),
    ("raft_log_last_applied_index", "Applied entries of queues.", |g| g.applied),
    ("raft_log_last_written_index", "Written entries of queues.", |g| g.last_written),
    ("raft_log_snapshot_index", "Entries that the snapshots of queues cover.", |g| g.snapshot_index),
];

pub fn write(page: &mut Page, selection: &Selection, broker: &Broker, databases: &[Database; 2]) {
    if !selection.has_family("ra_metrics") {
        return;
    }
    let view = broker.metadata().projections().load();
    let mut rows: Vec<_> = view
        .queues()
        .filter_map(|queue| labels_of(selection, queue).zip(broker.queues().status(queue.group)))
        .collect();
    selection.write(page, "ra_metrics", OLD_COLUMNS, &rows);
    if selection.is_aggregated() {
        rows.clear();
    }
    let metadata = broker.metadata().host().and_then(|host| host.status(GroupId::METADATA));
    rows.extend(metadata.map(|status| (labels(METADATA), status)));
    page.table(COLUMNS, &rows);
    write_logs(page, databases);
}

/// All queues share one log, so its segments are also the most that any queue has.
fn write_logs(page: &mut Page, [metadata, queues]: &[Database; 2]) {
    let of_queues = labels(&[("ra_system", "quorum_queues")]);
    for (name, of, database) in [
        ("raft_commit_latency_seconds", labels(METADATA), metadata),
        ("raft_max_commit_latency_seconds", of_queues.clone(), queues),
        ("raft_entry_commit_latency_seconds", String::new(), queues),
    ] {
        let seconds = database.host.groups.commit_latency_ms as f64 / 1000.0;
        page.gauge(name, "Longest recent time from append to commit among the leaders here.", [(of, seconds)]);
    }
    page.metric("raft_num_segments", "Segments of the metadata's log.", [(labels(METADATA), metadata.store.segments)]);
    page.metric("raft_max_num_segments", "Segments of the queues' log.", [(of_queues, queues.store.segments)]);
    let writes: &[Column<&Database>] = &[
        ("raft_bytes_written", "Bytes written to the log.", |d| d.host.written.bytes),
        ("raft_batches", "Synced writes of the log.", |d| d.host.written.syncs),
    ];
    let log = |system| labels(&[("module", "ra_log_wal"), ("ra_system", system)]);
    page.table(writes, &[(log("coordination"), metadata), (log("quorum_queues"), queues)]);
}
