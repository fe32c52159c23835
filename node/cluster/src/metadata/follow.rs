//! Lets readers on this node follow the changes of the metadata tree.

use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_metastore::subscription::{Compacted, Event, History};
use warren_metastore::tree::{Changes, Pattern};
use warren_proto::ids::Reference;

/// Changes are no longer kept once nobody has polled for this long.
const FOLLOWER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The approximate limit on the changes in one reply.
const AT_ONCE: usize = 1000;

/// Recent changes, while somebody follows them.
#[derive(Default)]
pub(super) struct Followed {
    /// The time of the last poll, and the changes. `None` while nobody follows.
    kept: Mutex<Option<(Instant, History)>>,
    more: Notify,
}

impl Followed {
    /// A command was applied.
    pub fn push(&self, revision: Reference, changes: Changes) {
        let mut kept = self.kept.lock();
        match &mut *kept {
            None => {}
            Some((asked, _)) if asked.elapsed() > FOLLOWER_IDLE_TIMEOUT => *kept = None,
            // The history began after this command was applied.
            Some((_, history)) if revision <= history.newest() => {}
            Some((_, history)) => {
                history.push(revision, changes);
                self.more.notify_waiters();
            }
        }
    }

    /// The tree was replaced by that of a snapshot.
    pub fn replace(&self, revision: Reference) {
        if let Some((_, history)) = &mut *self.kept.lock() {
            history.replace(revision);
            self.more.notify_waiters();
        }
    }

    /// Starts or continues to record changes, as if a watcher had just polled. `applied` supplies the current revision.
    pub fn keep(&self, applied: impl Fn() -> Reference) -> MappedMutexGuard<'_, History> {
        MutexGuard::map(self.kept.lock(), |kept| {
            let (asked, history) = kept.get_or_insert_with(|| (Instant::now(), History::after(applied())));
            *asked = Instant::now();
            history
        })
    }

    /// Returns the changes after `from` that match `pattern`, and the revision to continue from. Waits up to `timeout`
    /// for one. Without `from` it returns only the current revision, which `applied` supplies.
    pub async fn next(
        &self,
        pattern: &Pattern,
        from: Option<Reference>,
        timeout: Duration,
        applied: impl Fn() -> Reference,
    ) -> Result<(Vec<Event>, Reference), Compacted> {
        let deadline = Instant::now() + timeout;
        let mut seen = from;
        loop {
            let more = self.more.notified();
            {
                let history = self.keep(&applied);
                let Some(from) = seen else { return Ok((Vec::new(), history.newest())) };
                let mut subscription = history.watch(pattern.clone(), from)?;
                let events = subscription.next(&history, AT_ONCE)?;
                if !events.is_empty() || Instant::now() >= deadline {
                    return Ok((events, subscription.seen()));
                }
                seen = Some(subscription.seen());
            }
            // After a timeout, the loop checks once more and then returns.
            let _ = tokio::time::timeout_at(deadline, more).await;
        }
    }
}
