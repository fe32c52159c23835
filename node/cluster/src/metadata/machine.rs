//! The metadata tree as a replicated state machine of this node.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use warren_metastore::machine::{Machine, Meta, encode_drop_dedups};
use warren_metastore::migration::{self, Migration};
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, NodeId};
use warren_raft::machine::{
    Applied, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, State, StateMachine,
};

use super::Shared;
use super::compression::{decompress, is_compressed};

/// Bytes that each command counts as reclaimable beyond its length, so that small commands lead to snapshots too.
const RECLAIMABLE_PER_COMMAND: u64 = 512;
/// Interval at which the leader drops expired replies from the deduplication table.
const DROP_DEDUPS_EVERY_MS: u64 = 10_000;
/// The most expired replies that one command drops.
const DROP_DEDUPS_AT_ONCE: usize = 10_000;

/// The largest batch that counts as quick to apply.
const BRIEF_BATCH: usize = 32 << 10;

/// This node's member of the metadata group.
pub struct MetaMachine {
    machine: Machine,
    migration: Migration,
    shared: Arc<Shared>,
    reclaimable: u64,
    dedups_dropped_at: u64,
}

impl MetaMachine {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        MetaMachine {
            machine: Machine::new(),
            migration: Migration::default(),
            shared,
            reclaimable: 0,
            dedups_dropped_at: 0,
        }
    }

    fn apply_migration(&mut self, meta: Meta, command: migration::Command) {
        match self.migration.apply(meta, command) {
            Some(machine) => {
                self.machine = machine;
                self.shared.switch(self.migration.attempt(), &self.machine);
            }
            None => drop(self.shared.gate.attempt.send_replace(self.migration.attempt().clone())),
        }
    }
}

/// Whether a test has this node leave a command out.
fn is_left_out() -> bool {
    warren_raft::failpoint!("meta.apply", true);
    false
}

impl StateMachine for MetaMachine {
    type Request = Bytes;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        Machine::VERSIONS
    }

    fn prepare(&mut self, request: Bytes, out: &mut BatchBuilder, _cx: &GroupCx<'_>) {
        if let Err(error) = out.push(MachineVersion(1), |bytes: &mut BytesMut| bytes.extend_from_slice(&request)) {
            tracing::error!(%error, "metadata command rejected");
        }
    }

    fn proposed(&mut self, _outcome: Result<(u64, u64), Refusal>, _cx: &GroupCx<'_>) {}

    /// Does nothing: the proposer sends a refused request again, to the leader at that time.
    fn refuse(&mut self, _request: Bytes, _why: Refusal, _cx: &GroupCx<'_>) {}

    fn apply(&mut self, entry: Applied, _cx: &GroupCx<'_>) {
        self.shared.log_ms.fetch_max(entry.batch.ts_ms(), Ordering::Relaxed);
        let mut finished = Vec::new();
        for (position, command) in entry.batch.iter().enumerate() {
            let meta = Meta {
                reference: self.migration.revision(entry.index, position as u16),
                ts_ms: entry.batch.ts_ms(),
                version: entry.version,
            };
            if is_left_out() {
                continue;
            }
            // Migration commands do not count towards `reclaimable`, since a snapshot would have to contain their
            // staged rows anyway.
            if let Some(command) = migration::Command::from_bytes(&command) {
                self.apply_migration(meta, command);
                continue;
            }

            let command = decompress(command);
            let outcome = self.machine.apply(meta, &command);
            self.reclaimable += RECLAIMABLE_PER_COMMAND + command.len() as u64;
            self.shared.report_own(&outcome);
            let own = outcome.request.filter(|r| r.origin == self.shared.origin).map(|request| request.seq);
            self.shared.publish(meta.reference, outcome.changes, self.machine.tree(), own);
            if let Some(seq) = own {
                self.shared.applied_seq.fetch_max(seq, Ordering::Relaxed);
                finished.push((seq, outcome.reply));
            }
        }

        if let Some(visibility) = self.shared.visibility.get() {
            visibility.applied_here(entry.index, || self.shared.others());
        }

        if !finished.is_empty() {
            // Read the visible index under the lock of `pending`, so that a later progress report finds and releases
            // the replies that are held back here.
            let mut pending = self.shared.pending.lock();
            let visible = self.shared.visible_index();
            finished.into_iter().for_each(|(seq, reply)| pending.done(seq, reply, entry.index, visible));
        }
    }

    /// A node that has forgotten entries in a power cut catches up before it starts, creates or quarantines any queue.
    fn applies_unsynced(&self) -> bool {
        true
    }

    /// The switch of a migration retires the legacy tables. A node that then forgot the switch, and was forced to boot
    /// alone, would have neither store.
    fn waits_for_disk(&self, batch: &Bytes) -> bool {
        Batch::parse(batch.clone()).is_ok_and(|batch| batch.iter().any(|command| migration::Command::matches(&command)))
    }

    fn needs_current_followers(&self) -> bool {
        true
    }

    fn is_small(request: &Bytes) -> bool {
        request.len() <= BRIEF_BATCH
    }

    fn is_brief(&self, batch: &Bytes) -> bool {
        let is_brief = |command: Bytes| {
            !migration::Command::matches(&command) && !is_compressed(&command) && Machine::is_brief(&command)
        };
        batch.len() <= BRIEF_BATCH && Batch::parse(batch.clone()).is_ok_and(|batch| batch.iter().all(is_brief))
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        let mut leaderless = self.shared.leaderless.lock();
        *leaderless = if cx.leader.is_some() { None } else { leaderless.or_else(|| Some(Instant::now())) };
        if cx.role == Role::Leader {
            tracing::info!(term = cx.term, "elected metadata leader");
        }
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if cx.now_ms.saturating_sub(self.dedups_dropped_at) < DROP_DEDUPS_EVERY_MS {
            return;
        }
        self.dedups_dropped_at = cx.now_ms;
        let expired = self.machine.expired_dedups(cx.now_ms, DROP_DEDUPS_AT_ONCE);
        if !expired.is_empty() {
            let _ = out.push(MachineVersion(1), |bytes: &mut BytesMut| encode_drop_dedups(&expired, bytes));
        }
    }

    fn applied_by(&mut self, node: NodeId, index: u64) {
        self.shared.applied_by(node, index);
    }

    fn wake_at(&self) -> Option<u64> {
        (self.machine.dedup_count() > 0).then_some(self.dedups_dropped_at + DROP_DEDUPS_EVERY_MS)
    }

    fn reclaimable_bytes(&self) -> u64 {
        self.reclaimable
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        self.reclaimable = 0;
        // A clone is encoded on another thread, so that a large tree stalls neither clients nor followers.
        let migration = self.migration.clone();
        let machine = self.machine.clone();
        let state = State::Frozen(Frozen::new(move || migration.snapshot(&machine).into()));
        MachineSnapshot { state, live: Vec::new() }
    }

    fn restore(
        &mut self,
        state: &[u8],
        _index: u64,
        _version: MachineVersion,
        _cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError> {
        (self.migration, self.machine) = Migration::restore(state).map_err(RestoreError::new)?;
        self.reclaimable = 0;
        self.shared.restore(self.migration.attempt(), &self.machine);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        let digest = self.machine.digest();
        digest.first_chunk().map(|head| u64::from_be_bytes(*head))
    }

    fn stopped(&mut self, _cx: &GroupCx<'_>) {
        self.shared.pending.lock().clear();
    }
}
