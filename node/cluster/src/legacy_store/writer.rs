//! Batches this node's writes into rounds.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use warren_metastore::machine::Reply;

use super::LegacyStore;
use super::round::Round;
use crate::metadata::WriteError;
use crate::metadata::gate::LegacyWrite;

/// An idle node runs an empty round this often, to notice stopped and diverged nodes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between rounds while the store is frozen, loading or without a majority.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_BATCH_WRITES: usize = 256;
const MAX_BATCH_BYTES: usize = 256 << 10;

impl LegacyStore {
    /// Commits writes until the switch. Those still waiting then are dropped unapplied, which sends them to the Raft
    /// group.
    pub(super) async fn run_writer(self: &Arc<Self>, writes: &mut mpsc::Receiver<LegacyWrite>) {
        let mut batch = Vec::new();
        while !self.has_switched() {
            let Some(round) = Round::begin(self).await else {
                let _ = tokio::time::timeout(RETRY_DELAY, self.switched()).await;
                continue;
            };

            fill(&mut batch, writes);
            let commands = batch.iter().filter_map(|write| write.command.clone()).collect();
            let Some(replies) = round.commit(commands, None).await.replies else {
                // A later round may still commit the batch, so these writes must not be repeated in the Raft group.
                for write in batch.drain(..) {
                    let _ = write.reply.send(Err(WriteError::Timeout));
                }
                let _ = tokio::time::timeout(RETRY_DELAY, self.switched()).await;
                continue;
            };

            let mut replies = replies.into_iter();
            for write in batch.drain(..) {
                if let Some(reply) = if write.command.is_some() { replies.next() } else { Some(Ok(Reply::default())) } {
                    let _ = write.reply.send(reply.map_err(WriteError::from));
                }
            }

            tokio::select! {
                biased;
                Some(write) = writes.recv() => batch.push(write),
                () = self.switched() => {}
                () = tokio::time::sleep(PROBE_INTERVAL) => {}
            }
        }

        // Dropping the waiting writes makes their callers send them to the Raft group.
        writes.close();
        while writes.recv().await.is_some() {}
    }

    /// Waits until this node has applied the commit point of the migration.
    pub(super) async fn switched(&self) {
        if self.attempt.clone().wait_for(|attempt| attempt.switch.is_some()).await.is_err() {
            std::future::pending().await
        }
    }
}

/// Adds waiting writes to `batch`, and drops those whose callers have given up.
fn fill(batch: &mut Vec<LegacyWrite>, writes: &mut mpsc::Receiver<LegacyWrite>) {
    let size = |write: &LegacyWrite| write.command.as_ref().map_or(0, |command| command.len());
    let mut bytes: usize = batch.iter().map(size).sum();
    while batch.len() < MAX_BATCH_WRITES
        && bytes < MAX_BATCH_BYTES
        && let Ok(write) = writes.try_recv()
    {
        bytes += size(&write);
        batch.push(write);
    }
    batch.retain(|write| !write.reply.is_closed());
}
