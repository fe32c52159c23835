//! A follower whose disk is nearly full stays behind. The disk alarm does not stop a catch-up, and a failed write would
//! end the process.

use warren_proto::peer::snapshot_step::Step;
use warren_proto::peer::{RaftEntry, RaftMessage, RaftMessageKind};

use super::Driver;
use super::group::Group;
use super::shared::Shared;
use crate::machine::StateMachine;
use crate::meter::Meter;

/// For this many ticks after a dropped append, later ones are dropped too, unless there is room for it by then.
/// Rejecting them would make the leader resend at once.
const RETRY_TICKS: u64 = 50;
/// An allowance for the pieces of snapshots that are being staged, which the backlog does not count.
const STAGING_BYTES: usize = 8 << 20;

/// An append that the disk had no room for.
#[derive(Clone, Copy)]
pub(crate) struct DroppedAppend {
    bytes: usize,
    /// The tick from which later appends are accepted again if they themselves fit.
    retry_at: u64,
}

impl<M: StateMachine> Driver<M> {
    /// Sets the meter of bytes that are queued for the disk. They count as used space.
    pub fn set_backlog(&mut self, backlog: Meter) {
        self.shared.backlog = backlog;
    }
}

impl<M: StateMachine> Group<M> {
    /// Whether a message is to be dropped, as if the network had lost it.
    pub(super) fn lacks_room_for(&mut self, message: &RaftMessage, shared: &Shared) -> bool {
        let fits = |bytes, staging: usize| shared.store.has_room_for(bytes, shared.backlog.used() + staging);
        let size = |entries: &[RaftEntry]| entries.iter().map(|entry| entry.data.len()).sum::<usize>();

        if message.kind() == RaftMessageKind::RaftAppend {
            if self.dropped_append.is_some_and(|dropped| shared.tick < dropped.retry_at && !fits(dropped.bytes, 0)) {
                return true;
            }
            let bytes = size(&message.entries);
            if fits(bytes, 0) {
                return false;
            }

            let earlier = self.dropped_append.replace(DroppedAppend { bytes, retry_at: shared.tick + RETRY_TICKS });
            if earlier.is_none() {
                tracing::warn!(group = self.id.0, "disk nearly full; replica stays behind until there is space");
            }
            return true;
        }

        // A snapshot that fits is accepted even while appends are dropped, since installing it may free disk space.
        match message.snapshot.as_ref().and_then(|snapshot| snapshot.step.as_ref()) {
            Some(Step::Offer(offer)) => !fits(offer.state_len as usize, 0),
            Some(Step::Entries(piece)) => !fits(size(&piece.entries), STAGING_BYTES),
            Some(Step::State(_) | Step::Ack(_)) | None => false,
        }
    }
}
