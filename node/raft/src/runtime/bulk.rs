//! The thread for slow work: snapshot transfers and the store's maintenance.

use std::time::Duration;

use crossbeam_channel::Receiver;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::mailbox::Mailbox;
use super::shard::{Bulk, Mail};
use crate::driver::{Work, WorkDone};
use crate::log_store::{Entry, LogStore, StoreError};
use crate::machine::StateMachine;

/// How often the store may tidy up.
const MAINTAIN_EVERY: Duration = Duration::from_secs(10);

/// Reads and stages for snapshot transfers, and lets the store tidy up in between.
pub(super) fn run<M: StateMachine>(
    store: &dyn LogStore,
    queue: &Receiver<Bulk>,
    shards: &[Mailbox<M>],
    fatal: &dyn Fn(StoreError),
) {
    let mut next = Instant::now() + MAINTAIN_EVERY;
    loop {
        match queue.recv_deadline(next.into_std()) {
            Ok(Bulk { shard, work }) => {
                let (group, transfer) = work.whose();
                let done = perform(store, work).unwrap_or_else(|e| WorkDone::Failed(e.to_string()));
                // A shard that is gone needs no answer; one whose mailbox is full is waited for, off the hot path.
                shards[shard].send(Mail::WorkDone(group, transfer, done));
            }
            Err(crossbeam_channel::RecvTimeoutError::Timeout) => {}
            Err(crossbeam_channel::RecvTimeoutError::Disconnected) => return,
        }
        if Instant::now() >= next {
            if let Err(error) = store.maintain() {
                tracing::error!(%error, "log maintenance failed");
                if matches!(error, StoreError::Write(_)) {
                    fatal(error);
                    return;
                }
            }
            next = Instant::now() + MAINTAIN_EVERY;
        }
    }
}

/// Does a piece of work that a driver asked for. Also for a simulated host.
pub fn perform(store: &dyn LogStore, work: Work) -> Result<WorkDone, StoreError> {
    Ok(match work {
        Work::Encode { state, .. } => WorkDone::Encoded(state.encode()),
        Work::LoadState { group, .. } => WorkDone::State(store.snapshot(group)?),
        Work::LoadEntries { quota, .. } if !quota.has_room() => WorkDone::Entries(Vec::new()),
        Work::LoadEntries { group, indexes, max_bytes, quota, .. } => {
            let mut entries = read_prefix(store, group, &indexes, max_bytes)?;
            let bytes = entries.iter().flatten().map(|entry| entry.data.len()).sum();
            if let Some(Some(last)) = entries.last_mut() {
                quota.charge(last, bytes);
            }
            WorkDone::Entries(entries)
        }
        Work::Stage { group, snapshot_index, entries, .. } => {
            store.stage(group, snapshot_index, &entries)?;
            WorkDone::Staged
        }
        Work::Restage { group, snapshot_index, indexes, max_bytes, .. } => {
            let held: Option<Vec<_>> = read_prefix(store, group, &indexes, max_bytes)?.into_iter().collect();
            if let Some(entries) = &held {
                store.stage(group, snapshot_index, entries)?;
            }
            WorkDone::Restaged(held.map(|entries| entries.len()))
        }
    })
}

/// Reads entries until they have `max_bytes`. One at a time, because only reading an entry tells its size.
fn read_prefix(
    store: &dyn LogStore,
    group: GroupId,
    indexes: &[u64],
    max_bytes: usize,
) -> Result<Vec<Option<Entry>>, StoreError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for index in indexes {
        let entry = store.read(group, &[*index])?.pop().flatten();
        bytes += entry.as_ref().map_or(0, |entry| entry.data.len());
        entries.push(entry);
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(entries)
}
