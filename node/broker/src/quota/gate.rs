//! What a frontend asks before it accepts a publish.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use warren_cluster::alarms::{Alarms, Resources};
use warren_env::time::Instant;

/// Whether one virtual host is at its quota. Each has its own, so that a change wakes no other's connections.
#[derive(Debug, Default)]
pub(super) struct Flag {
    is_reached: AtomicBool,
    changes: watch::Sender<()>,
    /// When it was last logged that the quota is reached.
    pub logged: Mutex<Option<Instant>>,
}

impl Flag {
    pub fn is_set(&self) -> bool {
        self.is_reached.load(Ordering::Relaxed)
    }

    /// Returns whether that is a change.
    pub fn set(&self, is_reached: bool) -> bool {
        let has_changed = self.is_reached.swap(is_reached, Ordering::Relaxed) != is_reached;
        if has_changed {
            self.changes.send_replace(());
        }
        has_changed
    }
}

/// The reasons why the publishers of a virtual host are blocked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Blockers {
    /// The resources with an alarm on any node.
    pub alarms: Resources,
    /// Whether the virtual host is at its quota.
    pub quota: bool,
}

impl Blockers {
    /// Whether publishers may go on.
    pub fn is_empty(self) -> bool {
        self.alarms.is_empty() && !self.quota
    }
}

/// Follows the [`Blockers`] of one virtual host.
pub struct PublishGate {
    alarms: Arc<Alarms>,
    quota: Arc<Flag>,
    alarm_changes: watch::Receiver<Resources>,
    quota_changes: watch::Receiver<()>,
}

impl PublishGate {
    pub(super) fn new(alarms: Arc<Alarms>, quota: Arc<Flag>) -> Self {
        PublishGate { alarm_changes: alarms.changes(), quota_changes: quota.changes.subscribe(), alarms, quota }
    }

    /// What blocks publishers now. It costs two relaxed loads.
    #[inline]
    pub fn now(&self) -> Blockers {
        Blockers { alarms: self.alarms.now(), quota: self.quota.is_reached.load(Ordering::Relaxed) }
    }

    /// Waits until [`now`](Self::now) may have changed since the last such wait. Cancel safe.
    pub async fn changed(&mut self) {
        // Neither fails, since the gate keeps both senders alive.
        tokio::select! {
            biased;
            _ = self.alarm_changes.changed() => {}
            _ = self.quota_changes.changed() => {}
        }
    }

    /// Waits until nothing blocks publishers. Cancel safe.
    pub async fn opened(&mut self) {
        while !self.now().is_empty() {
            self.changed().await;
        }
    }
}
