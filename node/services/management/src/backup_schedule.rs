//! The state of the scheduled backups. It comes from the metadata, so every node reports the same.

use std::sync::OnceLock;
use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::{Broker, clock};
use warren_metastore::records::{BackupRun, BackupSchedule, Standby, StandbyDrill};

/// What this node's configuration asks for.
#[derive(Debug, Clone)]
pub struct Plan {
    /// `backup.destination`.
    pub destination: String,
    /// `backup.interval`.
    pub interval: Duration,
}

#[derive(Default)]
struct Announced(OnceLock<Plan>);

impl Plan {
    /// Makes the node report on the schedule from now on.
    pub fn announce(self, broker: &Broker) {
        let _ = broker.service::<Announced>().0.set(self);
    }
}

/// The schedule at one moment.
#[derive(Debug, Clone)]
pub struct Status {
    /// The settings.
    pub plan: Plan,
    /// The runs.
    pub record: BackupSchedule,
    /// The time since the last clean backup, or else since the schedule began.
    pub unprotected: Duration,
}

impl Status {
    /// Returns `None` without a destination, and on a standby, which makes no backups.
    pub fn read(broker: &Broker) -> Option<Status> {
        let plan = broker.service::<Announced>().0.get()?.clone();
        let tree = broker.metadata().tree();
        if Standby::active(&tree).is_some() || StandbyDrill::exists(&tree) {
            return None;
        }

        let record = BackupSchedule::get(&tree).ok().flatten().map(|stored| stored.record).unwrap_or_default();
        let unprotected = match record.last_clean.as_ref().map_or(record.since_ms, |run| run.updated_ms) {
            0 => broker.started().elapsed(),
            since_ms => Duration::from_millis(clock::median_wall_ms().saturating_sub(since_ms)),
        };
        Some(Status { plan, record, unprotected })
    }

    /// Whether two intervals have passed without a clean backup.
    pub fn is_overdue(&self) -> bool {
        self.unprotected > self.plan.interval * 2
    }

    /// Its form in the HTTP API.
    pub fn view(&self) -> Value {
        let run = |run: &BackupRun| {
            json!({
                "address": run.address,
                "node": run.node,
                "started_at": run.started_ms,
                "updated_at": run.updated_ms,
                "error": run.error,
                "prune_error": run.prune_error,
            })
        };
        json!({
            "enabled": true,
            "destination": self.plan.destination,
            "interval_seconds": self.plan.interval.as_secs(),
            "overdue": self.is_overdue(),
            "running": self.record.running.as_ref().map(run),
            "last": self.record.last.as_ref().map(run),
            "last_clean": self.record.last_clean.as_ref().map(run),
        })
    }
}
