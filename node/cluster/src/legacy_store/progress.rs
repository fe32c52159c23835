//! The progress of a migration, which its coordinator keeps in memory.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::{Enumeration, Message};
use serde::Serialize;
use tokio::time::Instant;

use super::LegacyStore;
use super::messages::Call;

const LOG_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub(super) enum Phase {
    Check = 0,
    Claim = 1,
    Copy = 2,
    CatchUp = 3,
    Freeze = 4,
    Switch = 5,
    Finished = 6,
    Aborted = 7,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Phase::Check => "check",
            Phase::Claim => "claim",
            Phase::Copy => "copy",
            Phase::CatchUp => "catch_up",
            Phase::Freeze => "freeze",
            Phase::Switch => "switch",
            Phase::Finished => "finished",
            Phase::Aborted => "aborted",
        }
    }
}

#[derive(Clone, Message)]
pub(super) struct Progress {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(enumeration = "Phase", tag = "2")]
    pub phase: i32,
    #[prost(uint64, tag = "3")]
    pub rows_copied: u64,
    #[prost(uint64, tag = "4")]
    pub rows_total: u64,
    #[prost(uint64, tag = "5")]
    pub elapsed_ms: u64,
    /// The value of `elapsed_ms` when the migration began to block metadata writes.
    #[prost(uint64, optional, tag = "6")]
    pub frozen_at_ms: Option<u64>,
    #[prost(string, optional, tag = "7")]
    pub error: Option<String>,
}

impl Progress {
    pub fn is_running(&self) -> bool {
        self.phase() < Phase::Finished
    }

    fn frozen_ms(&self) -> Option<u64> {
        self.frozen_at_ms.map(|start| self.elapsed_ms.saturating_sub(start))
    }

    fn log(&self) {
        let Progress { rows_copied, rows_total, elapsed_ms, error, .. } = self;
        let phase = self.phase().name();
        let frozen_ms = self.frozen_ms();
        tracing::info!(phase, rows_copied, rows_total, elapsed_ms, frozen_ms, error, "metadata migration");
    }
}

/// The last migration that this process coordinated, and when it began.
#[derive(Default)]
pub(super) struct Tracker(Mutex<Option<(Instant, Progress)>>);

impl Tracker {
    pub fn start(&self, epoch: u64) {
        *self.0.lock() = Some((Instant::now(), Progress { epoch, ..Progress::default() }));
    }

    pub fn get(&self) -> Option<Progress> {
        self.update(|_| {});
        self.0.lock().as_ref().map(|(_, progress)| progress.clone())
    }

    /// Has no effect once the migration has ended.
    pub fn update(&self, change: impl FnOnce(&mut Progress)) {
        if let Some((start, progress)) = self.0.lock().as_mut().filter(|(_, progress)| progress.is_running()) {
            progress.elapsed_ms = start.elapsed().as_millis() as u64;
            change(progress);
        }
    }

    pub fn enter(&self, phase: Phase) {
        self.update(|progress| {
            progress.set_phase(phase);
            if phase == Phase::Freeze {
                progress.frozen_at_ms = Some(progress.elapsed_ms);
            }
            progress.log();
        });
    }

    pub async fn log_periodically(&self) -> ! {
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            self.update(|progress| progress.log());
        }
    }
}

/// The result of `migration_status`. Counts and times are known for as long as the coordinator's process runs.
#[derive(Debug, Clone, Default, Serialize)]
pub struct MigrationStatus {
    /// The store that this node uses: `legacy` or `raft`.
    pub store: &'static str,
    /// `not_needed`, `not_started`, a running phase, `interrupted`, `finished` or `aborted`.
    pub phase: &'static str,
    /// The node that runs or ran the last attempt.
    pub coordinator: Option<String>,
    /// Rows staged in the Raft group.
    pub rows_copied: Option<u64>,
    /// Rows to stage. Grows with each catch-up pass.
    pub rows_total: Option<u64>,
    /// Duration of the attempt.
    pub elapsed_ms: Option<u64>,
    /// Estimated time for the remaining rows.
    pub remaining_ms: Option<u64>,
    /// How long writes were frozen.
    pub frozen_ms: Option<u64>,
    /// Why the attempt was aborted.
    pub error: Option<String>,
}

impl LegacyStore {
    pub(super) async fn status(self: &Arc<Self>) -> MigrationStatus {
        let attempt = self.attempt.borrow().clone();
        // An attempt that has not passed its checks is known only to its coordinator.
        let (coordinator, progress) = match self.progress.get() {
            Some(own) if own.epoch > attempt.epoch && attempt.switch.is_none() => (Some(self.name.clone()), Some(own)),
            _ if attempt.epoch == 0 => (None, None),
            _ => (Some(attempt.coordinator.clone()), self.progress_of(&attempt.coordinator, attempt.epoch).await),
        };

        let (store, phase) = match &progress {
            _ if self.has_switched() => ("raft", Phase::Finished.name()),
            Some(progress) => ("legacy", progress.phase().name()),
            None if attempt.epoch == 0 => ("legacy", "not_started"),
            None if attempt.chunks.is_some() => ("legacy", "interrupted"),
            None => ("legacy", Phase::Aborted.name()),
        };

        let status = MigrationStatus { store, phase, coordinator, ..MigrationStatus::default() };
        let Some(progress) = progress else { return status };
        let remaining = progress.elapsed_ms.saturating_mul(progress.rows_total.saturating_sub(progress.rows_copied));
        MigrationStatus {
            rows_copied: Some(progress.rows_copied),
            rows_total: Some(progress.rows_total),
            elapsed_ms: Some(progress.elapsed_ms),
            remaining_ms: remaining.checked_div(progress.rows_copied).filter(|_| progress.is_running()),
            frozen_ms: progress.frozen_ms(),
            error: progress.error,
            ..status
        }
    }

    pub(super) async fn progress_of(self: &Arc<Self>, coordinator: &str, epoch: u64) -> Option<Progress> {
        self.call(coordinator, Call::Progress(())).await?.progress.filter(|progress| progress.epoch == epoch)
    }
}
