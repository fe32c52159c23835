//! Loads the histories at boot, and saves them in the background.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_cluster::feature_flags::{FeatureFlags, Release};

use super::journal::Journal;
use super::{RecentHistory, has_exchange};

/// The pause after a save. It bounds the syncs, and messages that enter and leave a history meanwhile are never written.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a failed save, and between looks at the feature flag while it is disabled.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping node waits for its last save.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct State {
    directory: PathBuf,
    flags: Arc<FeatureFlags>,
    /// `None` until the file has been loaded, because a save would replace it.
    journal: Mutex<Option<Journal>>,
}

impl State {
    pub fn new(directory: PathBuf, flags: Arc<FeatureFlags>) -> Self {
        State { directory, flags, journal: Mutex::new(None) }
    }
}

impl RecentHistory {
    /// Adds the histories that this node has saved. The metadata must be current, so that the histories of deleted
    /// exchanges take no room from others.
    #[warren_env::boxed]
    pub async fn load(self: Arc<Self>) {
        let journal = Journal::new(self.persistence.directory.clone());
        if !warren_files::exists(&self.persistence.directory) {
            *self.persistence.journal.lock() = Some(journal);
            return;
        }

        let load = move || {
            let view = self.metadata.projections().load();
            if let Err(error) = journal.load(&self.store, |key| has_exchange(&view, key)) {
                tracing::warn!(%error, "failed to load all of the recent history");
            }
            *self.persistence.journal.lock() = Some(journal);
        };
        let _ = warren_env::blocking::spawn(load).await;
    }

    pub(super) async fn keep_saved(self: &Arc<Self>) {
        let mut changed = self.changed.subscribe();
        let mut is_failing = false;
        changed.mark_changed();
        while changed.changed().await.is_ok() {
            if !self.has_anything_to_save() {
                continue;
            }
            while !self.may_save() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }

            let error = self.save().await.err();
            if let Some(error) = error.as_ref().filter(|_| !is_failing) {
                tracing::warn!(%error, "failed to save recent history, will retry");
            }
            is_failing = error.is_some();
            if is_failing {
                changed.mark_changed();
            }
            tokio::time::sleep(if is_failing { RETRY_INTERVAL } else { SAVE_INTERVAL }).await;
        }
    }

    pub(super) async fn save_before_stop(self: &Arc<Self>) {
        if !self.has_anything_to_save() || !self.may_save() {
            return;
        }
        let saved = tokio::time::timeout(STOP_TIMEOUT, self.save()).await;
        if let Err(error) = saved.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to save recent history");
        }
    }

    /// A file without histories counts too, since it is to be deleted.
    fn has_anything_to_save(&self) -> bool {
        self.usage().bytes > 0 || warren_files::exists(&self.persistence.directory)
    }

    /// Warren 0.10 would neither update the file nor delete it in a reset, so none is written while a node can go back.
    fn may_save(&self) -> bool {
        self.persistence.flags.has(Release::V0_11)
    }

    async fn save(self: &Arc<Self>) -> io::Result<()> {
        let history = Arc::clone(self);
        let save = move || match &mut *history.persistence.journal.lock() {
            Some(journal) => journal.save(&history.store),
            None => Ok(()),
        };
        warren_env::blocking::spawn(save).await?
    }
}
