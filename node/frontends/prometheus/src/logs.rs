//! The two Raft logs as a whole: that of the metadata, and the one that all queues share.

use std::ops::RangeInclusive;

use warren_management::metrics::Database;
use warren_management::metrics::page::{Column, Page, labels};
use warren_raft::driver::Counters;
use warren_raft::histogram::Histogram;

pub const METADATA: &[(&str, &str)] = &[("module", "rabbit_khepri"), ("ra_system", "coordination")];

const EVENTS: &[Column<Counters>] = &[
    ("raft_elections", "Terms in which a member here was a candidate.", |c| c.elections),
    ("raft_pre_vote_elections", "Times that a member here began to ask for pre-votes.", |c| c.pre_votes),
    ("raft_snapshots_written", "Snapshots taken here.", |c| c.snapshots_written),
    ("raft_snapshot_installed", "Snapshots received from a leader.", |c| c.snapshots_installed),
];

struct Distribution {
    name: &'static str,
    help: &'static str,
    /// The buckets end at these powers of two, in the recorded unit.
    exponents: RangeInclusive<usize>,
    /// Recorded units in the metric's unit.
    scale: f64,
    read: fn(&Database) -> Option<Histogram>,
}

const DISTRIBUTIONS: &[Distribution] = &[
    Distribution {
        name: "log_sync_seconds",
        help: "Time of a synced write of the log.",
        exponents: 6..=23,
        scale: 1e6,
        read: |d| Some(d.host.sync_us),
    },
    Distribution {
        name: "log_sync_bytes",
        help: "Size of a synced write of the log.",
        exponents: 8..=24,
        scale: 1.0,
        read: |d| Some(d.host.sync_bytes),
    },
    Distribution {
        name: "raft_commit_seconds",
        help: "Time from append to commit; each leader times one entry at a time.",
        exponents: 0..=13,
        scale: 1e3,
        read: |d| d.host.counters.map(|counters| counters.commit_ms),
    },
];

/// All queues share one log, so its segments are also the most that any queue has.
pub fn write(page: &mut Page, [metadata, queues]: &[Database; 2]) {
    let of_queues = labels(&[("ra_system", "quorum_queues")]);
    let slowest = queues.host.groups.commit_latency_ms as f64 / 1000.0;
    page.gauge(
        "raft_max_commit_latency_seconds",
        "Commit latency of the slowest awake leader.",
        [(&of_queues, slowest)],
    );
    page.metric("raft_max_num_segments", "Segments of the queues' log.", [(&of_queues, queues.store.segments)]);
    let events = [(labels(METADATA), metadata), (of_queues, queues)];
    page.table(EVENTS, &Vec::from_iter(events.into_iter().filter_map(|(of, d)| Some((of, d.host.counters?)))));

    let wal: &[Column<&Database>] = &[
        ("raft_bytes_written", "Bytes written to the log.", |d| d.host.written.bytes),
        ("raft_batches", "Synced writes of the log.", |d| d.host.written.syncs),
        ("raft_wal_files", "Files of the write-ahead log.", |d| d.store.wal_files),
    ];
    let segments: &[Column<&Database>] = &[
        ("raft_entries", "Entries written to the log.", |d| d.host.written.entries),
        ("raft_mem_tables", "Tables of log entries in memory.", |d| d.store.mem_tables),
        ("raft_segments", "Segments of the log.", |d| d.store.segments),
    ];
    for (module, columns) in [("ra_log_wal", wal), ("ra_log_segment_writer", segments)] {
        let log = |system| labels(&[("module", module), ("ra_system", system)]);
        page.table(columns, &[(log("coordination"), metadata), (log("quorum_queues"), queues)]);
    }
}

pub fn write_histograms(page: &mut Page, databases: &[Database]) {
    for Distribution { name, help, exponents, scale, read } in DISTRIBUTIONS {
        page.header(name, "histogram", help);
        for database in databases {
            let Some(histogram) = read(database) else { continue };
            page.histogram(name, &[("database", database.name)], &histogram, exponents.clone(), *scale);
        }
    }
}
