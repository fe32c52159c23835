//! A node's right to make the due backup, which it takes, renews and ends by conditional writes to the metadata.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use warren_broker::Broker;
use warren_broker::clock::median_wall_ms;
use warren_metastore::records::{BackupRun, BackupSchedule, Cluster};

use super::timetable::{self, Due};
use super::work::Outcome;
use super::{Settings, TICK};
use crate::format::manifest::Scheduled;
use crate::{Address, Error};

const RENEWAL: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write is retried. The three times together stay below a claim's lifetime of two minutes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_ERROR_CHARS: usize = 1000;

pub struct Claim<'a> {
    broker: &'a Broker,
    address: String,
    pub schedule: Scheduled,
    /// The address of the last clean backup.
    pub last_clean: Option<PathBuf>,
}

impl<'a> Claim<'a> {
    pub async fn take_if_due(broker: &'a Broker, settings: &Settings, destination: &Address) -> Option<Self> {
        let now_ms = median_wall_ms();
        let stored = BackupSchedule::get(&broker.metadata().tree()).ok()?;
        let revision = stored.as_ref().map(|stored| stored.mod_revision);
        let mut record = stored.map(|stored| stored.record).unwrap_or_default();
        let due = timetable::due(&record, settings, broker.name(), now_ms)?;

        // Without an id nothing is pruned, but backups are still made.
        let cluster = Cluster::internal_id(&broker.metadata().tree()).ok().flatten().unwrap_or_default();
        let name = timetable::name_at(now_ms);
        let address = destination.to_path().join(&name).display().to_string();
        let run = record.running.insert(BackupRun::default());
        run.address.clone_from(&address);
        run.node = broker.name().to_owned();
        run.started_ms = now_ms;
        run.updated_ms = now_ms;
        run.is_retry = due == Due::Retry;
        if revision.is_none() {
            record.since_ms = now_ms;
        }

        broker.metadata().write_within(record.replace(revision), WRITE_TIMEOUT).await.ok()?;
        let last_clean = record.last_clean.map(|run| run.address.into());
        Some(Claim { broker, address, schedule: Scheduled { cluster, name }, last_clean })
    }

    pub async fn renew_until_lost(&self) {
        sleep(RENEWAL).await;
        while self.update(|record, run| record.running = Some(run)).await {
            sleep(RENEWAL).await;
        }
    }

    /// Gives the run up without an outcome, so that it is due again.
    pub async fn release(self) {
        tracing::info!(address = self.address, "scheduled backup interrupted");
        self.update(|_, _| ()).await;
    }

    pub async fn finish(self, outcome: Outcome) {
        let text = |error: Error| error.to_string().chars().take(MAX_ERROR_CHARS).collect::<String>();
        let error = outcome.backup.err().map(text);
        let prune_error = outcome.pruning.err().map(text);
        match &error {
            None => tracing::info!(address = self.address, "scheduled backup verified"),
            Some(error) => tracing::warn!(address = self.address, %error, "scheduled backup failed"),
        }
        if let Some(error) = &prune_error {
            tracing::warn!(%error, "failed to prune backups");
        }

        self.update(|record, mut run| {
            run.error.clone_from(&error);
            run.prune_error.clone_from(&prune_error);
            if error.is_none() {
                record.last_clean = Some(run.clone());
            }
            record.last = Some(run);
        })
        .await;
    }

    /// Takes this run out of the record, and lets `place` put it back. Returns false if the claim is lost.
    async fn update(&self, place: impl Fn(&mut BackupSchedule, BackupRun)) -> bool {
        let metadata = self.broker.metadata();
        let deadline = Instant::now() + RETRY_TIMEOUT;
        while Instant::now() < deadline {
            let Ok(Some(mut stored)) = BackupSchedule::get(&metadata.tree()) else { break };
            let Some(mut run) = stored.record.running.take_if(|run| run.address == self.address) else { break };
            run.updated_ms = median_wall_ms();
            place(&mut stored.record, run);

            if metadata.write_within(stored.replace(Some(stored.mod_revision)), WRITE_TIMEOUT).await.is_ok() {
                return true;
            }
            sleep(TICK).await;
        }
        false
    }
}
