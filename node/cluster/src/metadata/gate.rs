//! The gate between the two metadata stores. Writes go to the legacy store, if one is attached, until this node applies
//! the migration's switch; only the active store feeds the projections.

use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use warren_metastore::legacy::{Committed, Replica};
use warren_metastore::machine::{MAX_COMMAND, Machine, Reply, Write};
use warren_metastore::migration::{Attempt, Command};
use warren_metastore::tree::{Changes, MetaError};

pub use super::pending::MetaResult;
use super::publish::Absent;
use super::side::Side;
use super::{Metadata, Shared, WriteError};

/// Writes that queue for the legacy store; further callers wait.
const QUEUED_WRITES: usize = 1024;

#[derive(Default)]
pub(super) struct Gate {
    legacy: OnceLock<mpsc::Sender<LegacyWrite>>,
    pub attempt: watch::Sender<Attempt>,
    /// The digest of the legacy tables, while this node still serves reads from them. The lock keeps their updates from
    /// racing with the switch to the Raft store.
    legacy_digest: Mutex<Option<u64>>,
    pub side: Mutex<Side>,
}

impl Gate {
    /// Makes the legacy store run a commit round now, instead of at its next probe.
    pub fn request_round(&self) {
        // A write that is waiting starts a round anyway.
        if let Some(queue) = self.legacy.get().filter(|queue| queue.capacity() == queue.max_capacity()) {
            let (reply, _) = oneshot::channel();
            let _ = queue.try_send(LegacyWrite { command: None, reply });
        }
    }
}

/// A write for the legacy store.
pub(crate) struct LegacyWrite {
    /// `None` only waits until this node has all earlier writes.
    pub command: Option<Bytes>,
    pub reply: oneshot::Sender<Result<Reply, WriteError>>,
}

impl LegacyWrite {
    /// Queues a write and waits for its reply. `None` if the store dropped it.
    #[warren_env::boxed]
    pub async fn submit(
        queue: &mpsc::Sender<LegacyWrite>,
        command: Option<Bytes>,
    ) -> Option<Result<Reply, WriteError>> {
        let (reply, replied) = oneshot::channel();
        queue.send(LegacyWrite { command, reply }).await.ok()?;
        replied.await.ok()
    }
}

impl Shared {
    pub(super) fn is_legacy(&self) -> bool {
        self.gate.legacy.get().is_some() && self.gate.attempt.borrow().switch.is_none()
    }

    /// Switches the projections to the Raft member's tree, at the migration's commit point.
    pub(super) fn switch(&self, attempt: &Attempt, machine: &Machine) {
        let mut legacy_digest = self.gate.legacy_digest.lock();
        if legacy_digest.take() == attempt.switch.map(|switch| switch.digest) {
            // The Raft tree has the same digest as the legacy tables, so skip computing their differences, which would
            // prolong the write freeze.
            self.publish(machine.applied(), Changes::default(), machine.tree(), None);
        } else {
            self.install(machine.tree(), machine.applied(), Absent::Unknown);
        }
        self.gate.attempt.send_replace(attempt.clone());
    }

    /// Loads a snapshot of the Raft group into the projections, unless the legacy store still holds the metadata.
    pub(super) fn restore(&self, attempt: &Attempt, machine: &Machine) {
        let mut legacy_digest = self.gate.legacy_digest.lock();
        if legacy_digest.is_none() || attempt.switch.is_some() {
            let absent = if legacy_digest.take().is_some() { Absent::Unknown } else { Absent::Deleted };
            self.install(machine.tree(), machine.applied(), absent);
        }
        self.gate.attempt.send_replace(attempt.clone());
    }
}

impl Metadata {
    /// Whether the legacy store holds the metadata.
    pub fn is_legacy(&self) -> bool {
        self.shared.is_legacy()
    }

    /// Sends writes to the returned queue until the switch.
    pub(crate) fn attach_legacy(&self) -> mpsc::Receiver<LegacyWrite> {
        let (sender, receiver) = mpsc::channel(QUEUED_WRITES);
        let _ = self.shared.gate.legacy.set(sender);
        receiver
    }

    /// The latest migration attempt that this node has applied.
    pub(crate) fn migration(&self) -> watch::Receiver<Attempt> {
        self.shared.gate.attempt.subscribe()
    }

    /// Sends a migration command to the Raft leader, if there is one.
    pub(crate) fn propose_migration(&self, command: &Command) {
        if let Some(leader) = self.leader() {
            self.forward(leader, command.to_bytes().into());
        }
    }

    /// Publishes a batch of the legacy store, unless this node has switched.
    pub(crate) fn publish_legacy(&self, committed: Committed, digest: u64) {
        let mut legacy_digest = self.shared.gate.legacy_digest.lock();
        if self.is_legacy() {
            *legacy_digest = Some(digest);
            for (revision, outcome, tree) in committed.commands {
                self.report_legacy(&outcome.changes);
                self.shared.publish(revision, outcome.changes, tree, None);
            }
        }
    }

    /// Publishes freshly loaded legacy tables.
    pub(crate) fn reload_legacy(&self, replica: &Replica) {
        let mut legacy_digest = self.shared.gate.legacy_digest.lock();
        if self.is_legacy() {
            *legacy_digest = Some(replica.tables().digest());
            self.shared.install(replica.tables().tree().clone(), replica.position().revision(), Absent::Unknown);
        }
    }

    /// Runs a write, or with `None` a fence, on the legacy store. Returns `None` if the Raft group has to run it
    /// instead.
    pub(super) async fn try_legacy(
        &self,
        write: Option<&Write>,
        deadline: Instant,
    ) -> Option<Result<Reply, WriteError>> {
        let queue = self.shared.gate.legacy.get().filter(|_| self.is_legacy())?;
        let command = write.map(|write| Bytes::from(write.to_bytes(None)));
        if command.as_ref().is_some_and(|command| command.len() > MAX_COMMAND) {
            return Some(Err(MetaError::TxnTooLarge.into()));
        }
        match tokio::time::timeout_at(deadline, LegacyWrite::submit(queue, command)).await {
            Ok(Some(reply)) => Some(reply),
            Ok(None) if !self.is_legacy() => None,
            Ok(None) | Err(_) => Some(Err(WriteError::Timeout)),
        }
    }
}
