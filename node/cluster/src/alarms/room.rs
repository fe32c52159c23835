//! How much of a disk's spare space new messages may take.
//!
//! The alarm stops publishers at its limit. The space below the limit is for what the alarm does not stop:
//!
//! | down to | may be used by |
//! |---|---|
//! | two thirds of the limit | publishes that were under way when the alarm was set |
//! | a quarter of the limit | what queues pass on, because a source frees a message only after its target has stored it |
//! | nothing | settlements, snapshots and repairs |
//!
//! Each node tells its peers the result, and whoever leads a queue admits messages by the room of all its nodes.

use std::path::PathBuf;

use warren_proto::peer::DiskRoom;
use warren_raft::transport::Transport;

use super::{AlarmSettings, DiskLimit, disk, memory};

/// Kept for settlements and snapshots however low the limit is. The log store keeps as much from its followers.
const MIN_KEPT_BYTES: u64 = 2 << 20;
/// A message may take this part of a volume. It is written twice, and the limit and the reserve file need space too.
const LARGEST_MESSAGE_DIVISOR: u64 = 3;

/// Holds nothing back.
pub(super) const UNLIMITED: DiskRoom =
    DiskRoom { for_publishes: u64::MAX, for_outboxes: u64::MAX, largest_message: u64::MAX };

/// The room on a `volume` of that size, with `spare` bytes left and an alarm at `limit`.
pub(super) fn of(spare: u64, limit: u64, volume: u64) -> DiskRoom {
    let limit = match limit {
        // The operator has turned the protection of the disk off.
        0 => return UNLIMITED,
        // A limit that no cleaning up can meet is a way to block publishers, and says nothing about the space to keep.
        _ if limit >= volume => DiskLimit::OfVolume.bytes(|| 0, volume),
        _ => limit,
    };

    let above = |kept: u64| spare.saturating_sub(kept.max(MIN_KEPT_BYTES));
    DiskRoom {
        for_publishes: above(limit / 3 * 2),
        for_outboxes: above(limit / 4),
        largest_message: volume / LARGEST_MESSAGE_DIVISOR,
    }
}

/// Reports the room before the node has its alarms, since its queues take messages earlier than that. Blocks.
pub fn report_at_boot(transport: &Transport, settings: &AlarmSettings, directories: &[PathBuf]) {
    if let (Ok(free), Ok(volume)) = (disk::free(directories), disk::size(directories)) {
        let limit = settings.disk.bytes(|| memory::available(settings.total_memory), volume);
        transport.set_disk_room(of(free, limit, volume));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn megabytes(spare: u64, limit: u64) -> (u64, u64) {
        let room = of(spare * MB, limit * MB, 1200 * MB);
        (room.for_publishes / MB, room.for_outboxes / MB)
    }

    #[test]
    fn outboxes_go_on_below_the_point_at_which_publishes_stop() {
        assert_eq!([120, 80, 30, 0].map(|spare| megabytes(spare, 120)), [(40, 90), (0, 50), (0, 0), (0, 0)]);
    }

    #[test]
    fn a_limit_beyond_the_volume_counts_as_the_default_and_zero_as_none() {
        assert_eq!(megabytes(500, 1_000_000), megabytes(500, 120));
        assert_eq!(of(0, 0, MB), UNLIMITED);
    }
}
