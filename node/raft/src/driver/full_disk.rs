//! A follower whose disk is nearly full stays behind. The disk alarm does not stop a catch-up, and a failed write would
//! end the process.
//!
//! A catch-up stops earlier, above the limit of that alarm, which would block the publishers of the whole cluster. Only
//! a member without which its group has no majority goes on: nobody could drain the queue otherwise.

use warren_proto::batch::Batch;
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
/// An allowance for the pieces of snapshots that are being staged, which the writer's backlog does not count.
pub const STAGING_BYTES: usize = 8 << 20;
/// Committed entries of this age are a catch-up. Younger ones may have been on their way when an alarm was set.
const CATCH_UP_AGE_MS: u64 = 10_000;

/// An append that the disk had no room for.
#[derive(Clone, Copy)]
pub(crate) struct DroppedAppend {
    bytes: usize,
    is_catch_up: bool,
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
    pub(super) fn lacks_room_for(&mut self, message: &RaftMessage, shared: &mut Shared) -> bool {
        if message.kind() == RaftMessageKind::RaftAppend {
            return self.lacks_room_for_append(message, shared);
        }

        // A snapshot that fits is accepted even while appends are dropped, since installing it may free disk space.
        match message.snapshot.as_ref().and_then(|snapshot| snapshot.step.as_ref()) {
            Some(Step::Offer(offer)) => !self.has_disk_room(offer.state_len as usize, 0, false, shared),
            Some(Step::Entries(piece)) if !self.has_disk_room(size(&piece.entries), STAGING_BYTES, true, shared) => {
                self.free_dead_entries(shared);
                true
            }
            Some(Step::Entries(_) | Step::State(_) | Step::Ack(_)) | None => false,
        }
    }

    fn lacks_room_for_append(&mut self, append: &RaftMessage, shared: &Shared) -> bool {
        if let Some(dropped) = self.dropped_append.filter(|dropped| shared.tick < dropped.retry_at)
            && !self.has_disk_room(dropped.bytes, 0, dropped.is_catch_up, shared)
        {
            return true;
        }

        let bytes = size(&append.entries);
        let committed = append.entries.last().filter(|last| last.index <= append.commit);
        let batch = committed.and_then(|last| Batch::parse(last.data.clone()).ok());
        let is_catch_up =
            batch.is_some_and(|batch| self.replica.now_ms(shared).saturating_sub(batch.ts_ms()) > CATCH_UP_AGE_MS);
        if self.has_disk_room(bytes, 0, is_catch_up, shared) {
            return false;
        }

        let dropped = DroppedAppend { bytes, is_catch_up, retry_at: shared.tick + RETRY_TICKS };
        if self.dropped_append.replace(dropped).is_none() {
            tracing::warn!(group = self.replica.id.0, "disk nearly full; replica stays behind until there is space");
        }
        true
    }

    fn has_disk_room(&self, bytes: usize, staging: usize, is_catch_up: bool, shared: &Shared) -> bool {
        let waiting = shared.backlog.used() + staging;
        if is_catch_up && !self.is_needed_for_majority(shared) {
            shared.store.has_room_above_limit(bytes, waiting)
        } else {
            shared.store.has_room_for(bytes, waiting)
        }
    }

    fn is_needed_for_majority(&self, shared: &Shared) -> bool {
        let voters = || self.replica.state.membership.voters();
        let others_up = voters().filter(|m| m.uid != self.replica.me && !shared.down.contains(&m.node)).count();
        voters().any(|m| m.uid == self.replica.me) && others_up <= voters().count() / 2
    }
}

fn size(entries: &[RaftEntry]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
}
