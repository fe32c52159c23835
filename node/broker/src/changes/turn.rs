//! Makes the changes of a virtual host's policies and queue arguments take effect one after the other.
//!
//! Two changes that are each harmless can drop messages together, and tools such as Terraform send theirs at once. So a
//! change is written only if no other was written since it was planned. A lock keeps the changes of one node from
//! outdating each other's plans.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use warren_cluster::metadata::WriteError;
use warren_metastore::machine::Write;
use warren_metastore::records::advance_settings_version;
use warren_metastore::tree::{AbortCode, MetaError};
use warren_raft::defect::Defect;

use super::Mode;
use crate::Broker;

/// Bounds a plan's wait for current metadata while the timeout of writes keeps being put off.
const MAX_FENCE_WAIT: Duration = Duration::from_secs(3600);
/// How often a change is planned at most. A plan is repeated only after a competing change has succeeded, so the limit
/// must exceed the number of changes that a tool sends at once.
const MAX_PLANS: usize = 1000;

/// This node's lock for each virtual host whose settings it is changing.
#[derive(Default)]
pub(crate) struct SettingsLocks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl SettingsLocks {
    async fn lock(&self, vhost: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(vhost).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(vhost.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

/// One change's turn on this node. It ends when it is dropped.
pub(crate) struct Turn<'a> {
    broker: &'a Broker,
    vhost: &'a str,
    since: Instant,
    plans: usize,
    _lock: Option<OwnedMutexGuard<()>>,
}

impl Turn<'_> {
    /// Waits until the change can be planned from current metadata. Returns a guard, which must be written in one
    /// command with the change, or `None` if too many plans were [outdated](is_outdated).
    pub(crate) async fn next_plan(&mut self) -> Result<Option<Write>, WriteError> {
        if self.plans == MAX_PLANS {
            return Ok(None);
        }
        self.plans += 1;
        self.broker.await_current_metadata(self.since).await?;
        Ok(Some(if Defect::OutdatedPlans.is_injected() {
            Write::new(Vec::new())
        } else {
            advance_settings_version(&self.broker.metadata.tree(), self.vhost)
        }))
    }
}

/// Whether a change has to be planned again, because another change came first or a queue's record is no longer the same.
pub(crate) fn is_outdated(error: &WriteError) -> bool {
    matches!(
        error,
        WriteError::Refused(
            MetaError::Aborted { code: AbortCode::InUse }
                | MetaError::MismatchingNode { .. }
                | MetaError::NodeNotFound { .. }
        )
    )
}

impl Broker {
    /// Waits for this node's earlier changes of the virtual host's settings. A dry run need not.
    pub(crate) async fn settings_turn<'a>(&'a self, vhost: &'a str, mode: Mode) -> Result<Turn<'a>, WriteError> {
        let since = Instant::now();
        let lock = match mode {
            Mode::DryRun => None,
            Mode::Safe | Mode::Force => {
                Some(self.metadata.within_timeout(since, self.settings_locks.lock(vhost)).await?)
            }
        };
        Ok(Turn { broker: self, vhost, since, plans: 0, _lock: lock })
    }

    /// Waits until this node has all changes of the metadata, since a plan from outdated policies could miss a loss.
    /// Fails as a write would that has waited `since` then.
    pub(crate) async fn await_current_metadata(&self, since: Instant) -> Result<(), WriteError> {
        self.metadata.within_timeout(since, self.metadata.fence(MAX_FENCE_WAIT)).await?
    }
}
