//! Encodes puts until `warren_0.4.0` is enabled. An older node would not recognise the newer mark on a put, and would
//! store it with the message.

use bytes::Bytes;
use warren_cluster::feature_flags::{FeatureFlags, Release};
use warren_metastore::records::QueueKind;
use warren_queue_host::queue::put::Mark;

/// Marks a head with what every node reads: in Warren 0.3 the due time for a quorum queue, and in 0.2 nothing.
pub(super) fn mark(head: Bytes, kind: QueueKind, due_at_ms: u64, flags: &FeatureFlags) -> Bytes {
    if kind == QueueKind::Quorum && flags.has(Release::V0_3) {
        Mark { due_at_ms, put: None }.prefix(&head)
    } else {
        head
    }
}
