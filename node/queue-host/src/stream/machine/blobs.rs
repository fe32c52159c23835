//! Decides whether the log should keep a stream's entries in blob files, which its segments then share.

use warren_queues::stream::Effect;
use warren_raft::log_store::MIN_BLOB_BYTES;
use warren_raft::machine::GroupCx;

use super::StreamMachine;
use crate::stream::Replica;

/// The smallest segment size for which blob files are used. A blob file stays until the last segment that uses it is
/// deleted. With smaller segments, retention would free space late.
const MIN_SEGMENT_BYTES: u64 = 100_000_000;
/// The smallest average message size for which blob files are used, since they keep about 16 more bytes for each
/// message.
const MIN_MESSAGE_BYTES: u64 = 256;

impl StreamMachine {
    /// Decides whether future entries go into blob files, assuming that they resemble this entry of `entry_bytes` with
    /// these effects.
    pub(super) fn choose_blobs(&self, entry_bytes: usize, effects: &[Effect], replica: &Replica, cx: &GroupCx<'_>) {
        if entry_bytes < MIN_BLOB_BYTES {
            return;
        }

        let mut bytes = 0;
        let mut messages = 0;
        for effect in effects {
            if let Effect::Write { chunk, .. } = effect {
                bytes += chunk.stored().len() as u64;
                messages += chunk.next_offset() - chunk.first_offset();
            }
        }

        let wanted = bytes >= messages * MIN_MESSAGE_BYTES
            // At least 7/8 of the entry must be stored messages. The rest, such as duplicates, would take space that
            // retention does not count.
            && bytes >= entry_bytes as u64 / 8 * 7
            && self.stream.config().segment_bytes >= MIN_SEGMENT_BYTES
            && replica.store.can_link();
        cx.entries.want_blobs(cx.group, wanted);
    }
}
