//! Refuses messages that a disk could never take, which would otherwise [wait](crate::queue::disk_admission) for ever.

use warren_metastore::projections::QueueTarget;

use super::qos0_publish::is_mailbox;
use crate::session::driver::Driver;

/// A volume on which a node can run at all takes messages of this size.
const ALWAYS_FITS: usize = 4 << 20;

impl Driver {
    /// The largest size that all disks of a queue take, if a message of `bytes` exceeds it. A message from an outbox
    /// has no such limit: it was confirmed, and so has to wait for a larger disk.
    #[inline]
    pub(in crate::session) fn exceeded_size(&self, queue: &QueueTarget, bytes: usize) -> Option<usize> {
        if bytes <= ALWAYS_FITS || self.options.is_outbox || is_mailbox(queue) {
            return None;
        }

        let transport = &self.router.queue_transport().transport;
        let record = queue.record();
        let rooms = transport.disk_rooms().into_iter().filter(|(node, _)| record.is_on(*node));
        let (node, room) = rooms.min_by_key(|(_, room)| room.largest_message)?;
        let limit = usize::try_from(room.largest_message).ok().filter(|limit| bytes > *limit)?;
        tracing::warn!(
            queue = &*queue.name,
            vhost = &*queue.vhost,
            node = transport.name_of(node),
            bytes,
            limit,
            "message refused: too large for a disk of its queue"
        );
        Some(limit)
    }
}
