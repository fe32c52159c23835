//! Terms and log positions of this node's Raft members.

use warren_broker::Broker;
use warren_proto::ids::GroupId;
use warren_raft::driver::GroupStatus;

use crate::page::{Column, Page, labels};
use crate::queues::labels_of;
use crate::selection::Selection;

const COLUMNS: &[Column<GroupStatus>] = &[
    ("raft_term", "Current term.", |g| g.term),
    ("raft_commit_index", "Last committed entry.", |g| g.commit),
    ("raft_last_applied", "Last applied entry.", |g| g.applied),
    ("raft_last_index", "Last appended entry.", |g| g.last_index),
    ("raft_last_written_index", "Last entry on disk.", |g| g.last_written),
    ("raft_snapshot_index", "Last entry that the snapshot covers.", |g| g.snapshot_index),
];

pub fn write(page: &mut Page, selection: &Selection, broker: &Broker) {
    if !selection.has_family("ra_metrics") {
        return;
    }
    let metadata = broker.metadata().host().and_then(|host| host.status(GroupId::METADATA));
    let of_metadata = labels(&[("module", "rabbit_khepri"), ("ra_system", "coordination")]);
    let mut rows = Vec::from_iter(metadata.map(|status| (of_metadata, status)));
    if !selection.is_aggregated() {
        let view = broker.metadata().projections().load();
        rows.extend(
            view.queues().filter_map(|queue| labels_of(selection, queue).zip(broker.queues().status(queue.group))),
        );
    }
    page.table(COLUMNS, &rows);
}
