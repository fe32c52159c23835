//! A follower whose disk is nearly full stops accepting entries, because a failed write would end the process. The disk
//! alarm is not enough, nor is the leader's check of new messages: neither stops a catch-up.
//!
//! A follower that is catching up stops earlier still, before it triggers the disk alarm and so blocks the publishers
//! of the whole cluster. It continues only if its group has no majority without it, because otherwise nobody could
//! drain the queue. All that a learner receives is a catch-up, however young: a conversion has only just written the
//! entries that hold an old backlog.

use warren_proto::batch::{Batch, shared_bodies};
use warren_proto::peer::{RaftEntry, RaftMessage};

use crate::driver::Driver;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;
use crate::meter::Meter;

/// For this many ticks after a dropped append, later ones are dropped too, unless there is room for it by then.
/// Rejecting them would make the leader resend at once.
const RETRY_TICKS: u64 = 50;
/// An allowance for the pieces of snapshots that are being staged, which the writer's backlog does not count.
pub const STAGING_BYTES: usize = 8 << 20;
/// Committed entries of this age are a catch-up. Younger ones may have been on their way when an alarm was set, unless
/// this node was away when they were appended.
const CATCH_UP_AGE_MS: u64 = 10_000;

/// Decides which appends a follower drops for want of disk space.
#[derive(Default)]
pub(crate) struct DiskGuard {
    /// The last append that the disk had no room for.
    dropped_append: Option<DroppedAppend>,
}

/// An append that the disk had no room for.
#[derive(Clone, Copy)]
struct DroppedAppend {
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

    pub(in crate::driver) fn tick_disk_space(&mut self) {
        self.shared.disk_is_tight = !self.shared.store.has_room_above_limit(STAGING_BYTES, 0);
        self.shared.connected_since_ms.get_or_insert(self.shared.now_ms);
    }
}

impl DiskGuard {
    pub fn drops_append(
        &mut self,
        replica: &Replica<impl StateMachine>,
        append: &RaftMessage,
        shared: &Shared,
    ) -> bool {
        if let Some(dropped) = self.dropped_append.filter(|dropped| shared.tick < dropped.retry_at)
            && !has_disk_room(replica, dropped.bytes, 0, dropped.is_catch_up, shared)
        {
            return true;
        }

        let bytes = new_bytes(&append.entries, shared);
        let mut committed = append.entries.iter().take_while(|entry| entry.index <= append.commit);
        let batch = committed.find_map(|entry| Batch::parse(entry.data.clone()).ok());
        // No leader has asked for this node's room while it was away. What was admitted then must not take the space
        // below the alarm's limit, without which no dead letter or delayed message could leave a full disk.
        let connected_ms = shared.connected_since_ms.map_or(0, |since| shared.now_ms.saturating_sub(since));
        let age_ms = batch.map(|batch| replica.now_ms(shared).saturating_sub(batch.ts_ms()));
        let is_old = age_ms.is_some_and(|age_ms| age_ms > CATCH_UP_AGE_MS.min(connected_ms));
        let is_catch_up = is_old || !is_voter(replica);
        if has_disk_room(replica, bytes, 0, is_catch_up, shared) {
            return false;
        }

        let dropped = DroppedAppend { bytes, is_catch_up, retry_at: shared.tick + RETRY_TICKS };
        if self.dropped_append.replace(dropped).is_none() {
            tracing::warn!(group = replica.id.0, "disk nearly full; replica stays behind until there is space");
        }
        true
    }
}

/// The size of the entries, without the shared bodies that the store has already.
fn new_bytes(entries: &[RaftEntry], shared: &Shared) -> usize {
    let bodies = entries.iter().flat_map(|entry| shared_bodies(&entry.data));
    let stored: usize = bodies.filter(|(body, _)| shared.store.has_body(body.key)).map(|(_, place)| place.len()).sum();
    entries.iter().map(|entry| entry.data.len()).sum::<usize>() - stored
}

pub(in crate::driver) fn has_room_for_state(
    replica: &Replica<impl StateMachine>,
    state_len: u64,
    shared: &Shared,
) -> bool {
    has_disk_room(replica, state_len as usize, 0, !is_voter(replica), shared)
}

pub(in crate::driver) fn has_room_to_stage(
    replica: &Replica<impl StateMachine>,
    entries: &[RaftEntry],
    shared: &Shared,
) -> bool {
    has_disk_room(replica, new_bytes(entries, shared), STAGING_BYTES, true, shared)
}

fn has_disk_room(
    replica: &Replica<impl StateMachine>,
    bytes: usize,
    staging: usize,
    is_catch_up: bool,
    shared: &Shared,
) -> bool {
    let waiting = shared.backlog.used() + staging;
    if is_catch_up && !is_needed_for_majority(replica, shared) {
        shared.store.has_room_above_limit(bytes, waiting)
    } else {
        shared.store.has_room_for(bytes, waiting)
    }
}

fn is_needed_for_majority(replica: &Replica<impl StateMachine>, shared: &Shared) -> bool {
    let voters = || replica.state.membership.voters();
    let others_up = voters().filter(|m| m.uid != replica.me && !shared.down.contains(&m.node)).count();
    is_voter(replica) && others_up <= voters().count() / 2
}

fn is_voter(replica: &Replica<impl StateMachine>) -> bool {
    replica.state.membership.voters().any(|m| m.uid == replica.me)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::driver::mem_store::MemStore;
    use crate::driver::tests::fixture;
    use crate::log_store::MemberRole;

    #[test]
    fn at_the_limit_of_the_alarm_a_voter_takes_new_entries_and_a_learner_does_not() {
        let (mut replica, mut shared) = fixture::follower();
        let store = MemStore::new();
        store.set_at_limit(true);
        shared.store = Arc::new(store);
        let entry = RaftEntry { index: 1, data: vec![0; 1 << 20].into(), ..Default::default() };
        let append = RaftMessage { entries: vec![entry], ..Default::default() };
        assert!(!DiskGuard::default().drops_append(&replica, &append, &shared));

        replica.state.membership.members[0].role = MemberRole::Promotable { target: 0 };
        assert!(DiskGuard::default().drops_append(&replica, &append, &shared));
    }
}
