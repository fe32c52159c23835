//! The scheduled backups in the destination, for the HTTP API.
//!
//! A listing takes several requests for each backup, and the store may not answer at all. Callers therefore get the last
//! listing at once, and one thread renews it when it is out of date.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_management::backup_schedule::Status;
use warren_metastore::records::Cluster;

use crate::list::{self, Row};
use crate::{Address, Progress, Result, S3Settings};

/// The age at which a listing is renewed although no run has ended, since an operator may have deleted backups.
const MAX_AGE: Duration = Duration::from_secs(300);
/// The same for a listing that failed.
const MAX_ERROR_AGE: Duration = Duration::from_secs(30);

#[derive(Default)]
struct History {
    destination: OnceLock<(Address, S3Settings)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last: Option<Listed>,
    is_refreshing: bool,
}

struct Listed {
    /// Newest first.
    backups: Vec<Row>,
    /// Why backups may be missing.
    error: Option<String>,
    at: Instant,
    /// When the schedule's last run had ended as the listing began.
    last_run_ms: Option<u64>,
}

pub(super) fn announce(broker: &Broker, destination: &Address, settings: &S3Settings) {
    let _ = broker.service::<History>().destination.set((destination.clone(), settings.clone()));
}

/// The backups that any cluster's schedule has made in this node's destination, as they were last listed.
pub fn history(broker: &Broker) -> Value {
    let history = broker.service::<History>();
    let status = Status::read(broker);
    if let Some(status) = &status {
        history.refresh_if_due(status.record.last.as_ref().map(|run| run.updated_ms));
    }

    let own_id = Cluster::internal_id(&broker.metadata().tree()).ok().flatten();
    let destination = status.map(|status| status.plan.destination).unwrap_or_default();
    let view = |row: &Row| {
        let mut view = json!(row);
        view["address"] = json!(format!("{}/{}", destination.trim_end_matches('/'), row.name));
        view["own"] = json!(row.scheduled_by == own_id);
        view
    };
    let state = history.state.lock();
    let backups = Vec::from_iter(state.last.iter().flat_map(|listed| &listed.backups).map(view));
    let error = state.last.as_ref().and_then(|listed| listed.error.as_deref());
    json!({"backups": backups, "error": error, "refreshing": state.is_refreshing})
}

impl History {
    fn refresh_if_due(self: &Arc<Self>, last_run_ms: Option<u64>) {
        let Some((destination, settings)) = self.destination.get().cloned() else { return };
        let mut state = self.state.lock();
        if state.is_refreshing || state.last.as_ref().is_some_and(|listed| listed.is_current(last_run_ms)) {
            return;
        }

        let history = Arc::clone(self);
        let refresh = move || {
            let progress = Progress::default();
            let (backups, error) = match scheduled(&destination, settings, &progress) {
                Ok(backups) => (backups, progress.status().warnings.into_iter().next()),
                Err(error) => (Vec::new(), Some(error.to_string())),
            };
            let last = Some(Listed { backups, error, at: Instant::now(), last_run_ms });
            *history.state.lock() = State { last, is_refreshing: false };
        };
        state.is_refreshing = warren_env::blocking::thread("backup-list", refresh).is_ok();
    }
}

impl Listed {
    fn is_current(&self, last_run_ms: Option<u64>) -> bool {
        let max_age = if self.error.is_some() { MAX_ERROR_AGE } else { MAX_AGE };
        self.last_run_ms == last_run_ms && self.at.elapsed() < max_age
    }
}

fn scheduled(destination: &Address, settings: S3Settings, progress: &Progress) -> Result<Vec<Row>> {
    let rows = list::list(&*destination.open(|| Ok(settings))?, progress)?;
    Ok(rows.into_iter().rev().filter(|row| row.scheduled_by.is_some()).collect())
}
