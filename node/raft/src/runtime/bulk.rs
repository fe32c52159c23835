//! The worker for slow jobs: snapshot transfers and the store's maintenance.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::Fatal;
use super::mailbox::{MailSender, Mailbox};
use super::shard::{BulkJob, Mail};
use crate::driver::{Work, WorkDone};
use crate::log_store::{Entry, LogStore, StoreError};
use crate::machine::StateMachine;

/// The interval between calls of [`LogStore::maintain`].
const MAINTAIN_EVERY: Duration = Duration::from_secs(10);

/// Reads and stages for snapshot transfers, and lets the store tidy up in between.
pub(super) struct BulkWorker<M: StateMachine> {
    store: Arc<dyn LogStore>,
    pub queue: Receiver<BulkJob>,
    pub shards: Vec<Mailbox<M>>,
    fatal: Fatal,
    pub next_maintenance: Instant,
}

impl<M: StateMachine> BulkWorker<M> {
    pub fn new(store: Arc<dyn LogStore>, queue: Receiver<BulkJob>, shards: Vec<Mailbox<M>>, fatal: Fatal) -> Self {
        BulkWorker { store, queue, shards, fatal, next_maintenance: Instant::now() + MAINTAIN_EVERY }
    }

    /// Runs the worker's thread, until every shard is gone or the store has failed.
    pub fn run(mut self) {
        loop {
            let job = match self.queue.recv_deadline(self.next_maintenance.into_std()) {
                Ok(job) => Some(job),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if !self.step(job) {
                return;
            }
        }
    }

    /// Does a job, and then the maintenance if that is due. False: the store has failed, and the worker is to end.
    pub fn step(&mut self, job: Option<BulkJob>) -> bool {
        if let Some(BulkJob { shard, work }) = job {
            let (group, transfer) = work.whose();
            let done = perform(&*self.store, work).unwrap_or_else(|e| WorkDone::Failed(e.to_string()));
            // This blocks while the shard's mailbox is full, which is acceptable off the hot path. If the shard has
            // stopped, the result is dropped.
            self.shards[shard].send(Mail::WorkDone(group, transfer, done));
        }

        if Instant::now() >= self.next_maintenance {
            if let Err(error) = self.store.maintain() {
                tracing::error!(%error, "log maintenance failed");
                if matches!(error, StoreError::Write(_)) {
                    (self.fatal)(error);
                    return false;
                }
            }
            self.next_maintenance = Instant::now() + MAINTAIN_EVERY;
        }
        true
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
    })
}

/// Reads entries until they have `max_bytes`. One at a time, because only reading an entry tells its size.
fn read_prefix(
    store: &dyn LogStore,
    group: GroupId,
    indexes: &[u64],
    max_bytes: usize,
) -> Result<Vec<Option<Entry>>, StoreError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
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
