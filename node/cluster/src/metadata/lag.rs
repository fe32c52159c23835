//! Holds publishes back while this node knows that its routes are out of date.
//!
//! A node applies the metadata only after its own disk has synced it. A writer does not wait for a node with a slow
//! disk. Instead it [announces](super::visibility) the revision at which the routes of each virtual host last changed,
//! and then replies to its client. A publish that arrives here afterwards waits at a [`RouteBarrier`] until that
//! revision is applied.
//!
//! Only queues, exchanges, bindings and the policies of exchanges count, so neither a leader that moves nor a queue's
//! policy holds up a publish.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use warren_metastore::records::{ApplyTo, Policy, RecordChange};
use warren_proto::ids::Reference;
use warren_raft::defect::Defect;

use super::Metadata;

/// Virtual hosts share this many slots by hash, which bounds the size of an announcement. Virtual hosts in one slot
/// wait for each other's changes. The number and the hash are part of the peer protocol.
const SLOTS: usize = 64;
/// Interval at which a node that is behind checks that it can still catch up.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

fn slot(vhost: &str) -> usize {
    let hash = vhost.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    hash as usize % SLOTS
}

/// Whether a policy can give an exchange an alternate exchange, or outrank a policy that does.
fn can_reroute(policy: &Policy) -> bool {
    matches!(policy.apply_to, ApplyTo::All | ApplyTo::Exchanges)
}

/// A revision for each slot.
struct Revisions([AtomicU64; SLOTS]);

impl Default for Revisions {
    fn default() -> Self {
        Revisions([const { AtomicU64::new(0) }; SLOTS])
    }
}

impl Revisions {
    #[inline]
    fn get(&self, slot: usize) -> Reference {
        Reference(self.0[slot].load(SeqCst))
    }

    fn newest(&self) -> Reference {
        (0..SLOTS).map(|slot| self.get(slot)).max().unwrap_or_default()
    }

    fn lower_to(&self, limit: Reference) {
        for revision in &self.0 {
            revision.fetch_min(limit.0, SeqCst);
        }
    }
}

/// The changes of routes that this node has applied, and those that it has only heard of.
#[derive(Default)]
pub(super) struct Lag {
    /// The revision up to which the projections and `changed` are complete.
    applied: AtomicU64,
    /// The last changes that were applied here.
    changed: Revisions,
    /// The last changes that other nodes have announced.
    announced: Revisions,
    /// Wakes all waiters when `applied` grows or `announced` is forgotten.
    progress: Notify,
    /// Wakes [`Metadata::watch_lag`].
    heard: Notify,
}

impl Lag {
    /// Records the change of an object that was applied at `revision`, if it can alter a route.
    pub fn note_change(&self, change: &RecordChange, revision: Reference) {
        let vhost = match change {
            RecordChange::Queue(delta) => match (&delta.old, &delta.new) {
                (Some(old), Some(new)) if old.group == new.group => None,
                (old, new) => new.as_ref().or(old.as_ref()).map(|queue| &queue.vhost),
            },
            RecordChange::Exchange(delta) => delta.new.as_ref().or(delta.old.as_ref()).map(|exchange| &exchange.vhost),
            RecordChange::Policy(delta) => {
                let mut versions = delta.old.iter().chain(&delta.new);
                versions.find(|policy| can_reroute(policy)).map(|policy| &policy.vhost)
            }
            _ => None,
        };
        if let Some(vhost) = vhost {
            self.note_routes_changed(vhost, revision);
        }
    }

    pub fn note_routes_changed(&self, vhost: &str, revision: Reference) {
        self.changed.0[slot(vhost)].store(revision.0, SeqCst);
    }

    /// The projections show `revision`, and its changes are noted.
    pub fn set_applied(&self, revision: Reference) {
        // The revision goes back when a diverged legacy store is reloaded. Lower the recorded changes too, or other
        // nodes would wait for revisions that they never reach.
        if self.applied.swap(revision.0, SeqCst) > revision.0 {
            self.changed.lower_to(revision);
        }
        self.progress.notify_waiters();
    }

    #[inline]
    pub fn applied(&self) -> Reference {
        Reference(self.applied.load(SeqCst))
    }

    /// When the routes of a virtual host, or of any, last changed.
    pub fn last_change(&self, vhost: Option<&str>) -> Reference {
        vhost.map_or_else(|| self.changed.newest(), |vhost| self.changed.get(slot(vhost)))
    }

    /// Encodes an announcement of all changes so far.
    pub fn announcement(&self) -> Bytes {
        (0..SLOTS).flat_map(|slot| self.changed.get(slot).0.to_be_bytes()).collect()
    }

    /// Records another node's announcement. Returns `false` if it is malformed.
    pub fn hear(&self, announcement: &[u8]) -> bool {
        if announcement.len() != SLOTS * size_of::<u64>() {
            return false;
        }

        if !Defect::StaleRoutes.is_injected() {
            for (announced, revision) in self.announced.0.iter().zip(announcement.as_chunks().0) {
                announced.fetch_max(u64::from_be_bytes(*revision), SeqCst);
            }
            self.heard.notify_one();
        }
        true
    }

    pub fn is_behind(&self) -> bool {
        self.announced.newest() > self.applied()
    }

    fn forget_announcements(&self) {
        self.announced.lower_to(Reference::default());
        self.progress.notify_waiters();
    }

    /// Waits until `revision()` is applied. Cancel safe.
    pub async fn reach(&self, revision: impl Fn() -> Reference) {
        loop {
            // Created before the check, so that progress in between is not missed.
            let progress = self.progress.notified();
            if self.applied() >= revision() {
                return;
            }
            progress.await;
        }
    }

    /// Waits for the changes that have been announced so far, in any virtual host.
    pub async fn catch_up(&self) {
        let wanted = self.announced.newest();
        self.reach(|| wanted.min(self.announced.newest())).await;
    }
}

/// Where the publishes of one connection wait for the routes that were announced before they arrived.
///
/// The connection calls [`arm`](Self::arm) after it has read from its socket, and routes none of that input while the
/// barrier [is closed](Self::is_closed). Later announcements do not prolong the wait: among constant declarations a
/// slow node is always behind, and would never publish.
pub struct RouteBarrier {
    lag: Arc<Lag>,
    slot: usize,
    awaited: Option<Reference>,
}

impl RouteBarrier {
    /// Closes the barrier if the node is behind, and opens it otherwise. It costs two atomic loads.
    #[inline]
    pub fn arm(&mut self) {
        self.awaited = Some(self.announced()).filter(|revision| *revision > self.lag.applied());
    }

    /// The revision that a message has to wait for if it arrives now.
    #[inline]
    pub fn announced(&self) -> Reference {
        self.lag.announced.get(self.slot)
    }

    /// Arms the barrier for a message that arrived when [`announced`](Self::announced) was `revision`, and returns
    /// whether it is open.
    pub fn admits(&mut self, revision: Reference) -> bool {
        self.awaited = Some(revision.min(self.announced())).filter(|revision| *revision > self.lag.applied());
        !self.is_closed()
    }

    /// Whether publishes have to wait. It never changes by itself, so it can guard [`pass`](Self::pass) in a `select!`.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.awaited.is_some()
    }

    /// Waits until the node has caught up, and opens the barrier. Cancel safe.
    pub async fn pass(&mut self) {
        if let Some(awaited) = self.awaited {
            // Box the wait, so that it does not enlarge the future of every idle connection.
            Box::pin(self.lag.reach(|| awaited.min(self.announced()))).await;
            self.awaited = None;
        }
    }
}

impl Metadata {
    /// A barrier for publishes in `vhost`, armed as of now.
    pub fn route_barrier(&self, vhost: &str) -> RouteBarrier {
        let mut barrier = RouteBarrier { lag: Arc::clone(&self.shared.lag), slot: slot(vhost), awaited: None };
        barrier.arm();
        barrier
    }

    /// Waits until this node has the routes of `vhost` that were announced to it, for as long as a write may take.
    /// Returns whether it has them. Unlike a [`fence`](Self::fence), it asks no other node.
    #[warren_env::boxed]
    pub async fn await_routes(&self, vhost: &str) -> bool {
        timeout(self.limits.timeout, self.route_barrier(vhost).pass()).await.is_ok()
    }

    /// Opens all barriers whenever this node is behind and cut off from the majority. It cannot catch up then, and its
    /// own queues need no metadata. Never returns.
    pub async fn watch_lag(self) {
        let lag = &self.shared.lag;
        loop {
            lag.heard.notified().await;
            while lag.is_behind() {
                sleep(MAJORITY_CHECK_INTERVAL).await;
                if !self.reaches_majority() {
                    lag.forget_announcements();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn announce(to: &Lag, vhost: &str, revision: u64) {
        let writer = Lag::default();
        writer.note_routes_changed(vhost, Reference(revision));
        assert!(to.hear(&writer.announcement()));
    }

    fn armed(lag: &Arc<Lag>, vhost: &str) -> RouteBarrier {
        let mut barrier = RouteBarrier { lag: Arc::clone(lag), slot: slot(vhost), awaited: None };
        barrier.arm();
        barrier
    }

    #[test]
    fn a_publish_waits_only_for_earlier_changes_of_its_own_virtual_host() {
        let lag = Arc::new(Lag::default());
        announce(&lag, "orders", 5);
        let mut barrier = armed(&lag, "orders");
        assert!(barrier.pass().now_or_never().is_none());
        assert!(!armed(&lag, "/").is_closed());

        announce(&lag, "orders", 9);
        lag.set_applied(Reference(5));
        assert!(barrier.pass().now_or_never().is_some());
        assert!(!barrier.is_closed());
        assert!(armed(&lag, "orders").is_closed());
    }

    #[test]
    fn forgotten_and_malformed_announcements_hold_nothing() {
        let lag = Arc::new(Lag::default());
        announce(&lag, "/", 5);
        let mut barrier = armed(&lag, "/");
        lag.forget_announcements();
        assert!(!lag.hear(&[0xff; 511]));
        assert!(barrier.pass().now_or_never().is_some());
    }
}
