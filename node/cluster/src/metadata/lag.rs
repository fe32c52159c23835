//! Holds publishes back while this node knows that its routes are out of date.
//!
//! A node hears of the revision at which the routes of each virtual host last changed in two ways. A writer
//! [announces](super::visibility) it before replying to its client, which covers clients that talk outside the broker.
//! And every node sends it as a [mark](super::marks) ahead of its messages, which covers a node that the writer took for
//! unreachable. A publish that arrives afterwards waits at a [`RouteBarrier`] until that revision is applied here.
//!
//! Only queues and their arguments, exchanges, bindings and the policies of exchanges count, so neither a leader that
//! moves nor a queue's policy holds up a publish. Marks carry the last change of any policy apart from the routes, for
//! new leaders of queues to wait for.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use warren_metastore::records::{ApplyTo, Policy, RecordChange};
use warren_proto::ids::{GroupId, Reference};
use warren_raft::defect::Defect;
use warren_raft::transport::SentMarks;

use super::Metadata;

/// Virtual hosts share this many slots by hash, which bounds the size of an announcement. Virtual hosts in one slot
/// wait for each other's changes. The number and the hash are part of the peer protocol.
const SLOTS: usize = 64;
/// One more slot has the policies of all virtual hosts. It travels only in marks, and no publish waits for it.
const POLICY_SLOT: usize = SLOTS;
/// Interval at which a node that is behind checks that it can still catch up.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// So many checks in a row must miss the majority before barriers open, because a node that returns hears its peers one
/// by one. Checks are counted in place of time, which also passes while the process is paused.
const MAJORITY_CHECKS: usize = 5;
/// How long a node that stays behind waits for the leader to confirm that there is more to apply.
const FENCE_TIMEOUT: Duration = Duration::from_millis(200);
/// A mark lists the slots that have changed. Each takes one byte for its number, and eight for its revision.
const MARK_ITEM_BYTES: usize = 9;

fn slot(vhost: &str) -> usize {
    let hash = vhost.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    hash as usize % SLOTS
}

/// Whether a policy can give an exchange an alternate exchange, or outrank a policy that does.
fn can_reroute(policy: &Policy) -> bool {
    matches!(policy.apply_to, ApplyTo::All | ApplyTo::Exchanges)
}

/// The metadata revision of the latest routing change, for each [`slot`] (a hash bucket of virtual hosts), and that of
/// the [policies](POLICY_SLOT).
struct Revisions([AtomicU64; SLOTS + 1]);

impl Default for Revisions {
    fn default() -> Self {
        Revisions([const { AtomicU64::new(0) }; SLOTS + 1])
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

    fn newest_with_policies(&self) -> Reference {
        self.newest().max(self.get(POLICY_SLOT))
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
    /// Grows after each update of `changed` or `announced`, so that a stream to a peer can tell whether it has new
    /// revisions to send without comparing them all for each frame.
    version: AtomicU64,
    /// Publishes do not wait for revisions up to this one: the node is cut off from the majority and cannot get them.
    waived: AtomicU64,
    /// Wakes all tasks that wait for a revision, when revisions are applied or no longer have to be waited for.
    progress: Notify,
    /// Wakes [`Metadata::watch_lag`].
    heard: Notify,
}

impl Lag {
    /// Records the change of an object that was applied at `revision`, if it can alter a route.
    pub fn note_change(&self, change: &RecordChange, revision: Reference) {
        let vhost = match change {
            RecordChange::Queue(delta) => match (&delta.old, &delta.new) {
                // An operator's change of arguments counts too, so that every node then accepts the new declaration.
                (Some(old), Some(new)) if old.group == new.group => {
                    (old.former_arguments() != new.former_arguments()).then_some(&new.vhost)
                }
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
        self.note_slot_changed(slot(vhost), revision);
    }

    pub fn note_policies_changed(&self, revision: Reference) {
        self.note_slot_changed(POLICY_SLOT, revision);
    }

    fn note_slot_changed(&self, slot: usize, revision: Reference) {
        self.changed.0[slot].store(revision.0, SeqCst);
        self.version.fetch_add(1, SeqCst);
    }

    /// The projections show `revision`, and its changes are noted.
    pub fn set_applied(&self, revision: Reference) {
        // The revision goes back when forked legacy tables are replaced. Lower the recorded changes too, or other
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

        self.raise_announced(announcement.as_chunks().0.iter().copied().enumerate());
        true
    }

    /// Whether a stream's marks are known to be up to date.
    pub fn is_sent(&self, sent: &SentMarks) -> bool {
        !sent.revisions.is_empty() && sent.version == self.version.load(SeqCst)
    }

    /// Encodes the revisions that have grown beyond `sent`. A stream's first mark is sent even if it is empty.
    pub fn next_mark(&self, sent: &mut SentMarks) -> Option<Bytes> {
        let is_first = sent.revisions.is_empty();
        sent.revisions.resize(SLOTS + 1, 0);
        // The version is read before the slots, so that an update in between leads to another comparison.
        sent.version = self.version.load(SeqCst);

        let mut mark = Vec::new();
        for (slot, sent) in sent.revisions.iter_mut().enumerate() {
            // What this node has only heard of counts too, because a message can pass through it to a third node.
            let Reference(revision) = self.changed.get(slot).max(self.announced.get(slot));
            if revision > *sent {
                *sent = revision;
                mark.push(slot as u8);
                mark.extend(revision.to_be_bytes());
            }
        }
        (is_first || !mark.is_empty()).then(|| mark.into())
    }

    /// Records another node's mark.
    pub fn hear_mark(&self, mark: &[u8]) {
        let items = mark.as_chunks::<MARK_ITEM_BYTES>().0.iter();
        self.raise_announced(items.map(|[slot, revision @ ..]| (usize::from(*slot), *revision)));
    }

    fn raise_announced(&self, revisions: impl Iterator<Item = (usize, [u8; 8])>) {
        if Defect::StaleRoutes.is_injected() {
            return;
        }

        let mut newest = 0;
        for (slot, revision) in revisions.filter(|(slot, _)| *slot <= POLICY_SLOT) {
            let revision = u64::from_be_bytes(revision);
            self.announced.0[slot].fetch_max(revision, SeqCst);
            newest = newest.max(revision);
        }

        // The version grows even if another thread was first to raise the slot, since that thread may not have got this
        // far when the caller passes its message on.
        if newest > self.applied().0 {
            self.version.fetch_add(1, SeqCst);
            self.heard.notify_one();
        }
    }

    /// Whether a publish that needs `revision` has to wait.
    #[inline]
    fn lacks(&self, revision: Reference) -> bool {
        revision > self.applied() && revision.0 > self.waived.load(SeqCst)
    }

    /// Ignores the waiver for publishes. A queue can have a majority where the metadata has none, and its leader would
    /// then bring back former settings.
    fn missing_revision(&self, vhost: &str, limit: Reference) -> Option<Reference> {
        let announced = self.announced.get(slot(vhost)).max(self.announced.get(POLICY_SLOT));
        Some(announced.min(limit)).filter(|revision| *revision > self.applied())
    }

    pub fn is_behind(&self) -> bool {
        self.lacks(self.announced.newest())
    }

    fn waive(&self, revision: Reference) {
        self.waived.store(revision.0, SeqCst);
        self.progress.notify_waiters();
    }

    fn forget_announcements(&self) {
        self.announced.lower_to(Reference::default());
        self.progress.notify_waiters();
    }

    async fn wait_while(&self, condition: impl Fn() -> bool) {
        loop {
            // Created before the check, so that progress in between is not missed.
            let progress = self.progress.notified();
            if !condition() {
                return;
            }
            progress.await;
        }
    }

    /// Waits until `revision` is applied. Cancel safe.
    pub async fn reach(&self, revision: Reference) {
        self.wait_while(|| self.applied() < revision).await;
    }

    /// Waits for the changes that have been announced so far, in any virtual host.
    pub async fn catch_up(&self) {
        let wanted = self.announced.newest();
        self.wait_while(|| self.lacks(wanted.min(self.announced.newest()))).await;
    }
}

/// Whether a test keeps all barriers closed.
#[inline]
fn is_held_by_failpoint() -> bool {
    warren_raft::failpoint!("metadata.behind", true);
    false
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
        self.arm_for(self.announced());
    }

    #[inline]
    fn arm_for(&mut self, revision: Reference) {
        self.awaited = (self.lag.lacks(revision) || is_held_by_failpoint()).then_some(revision);
    }

    /// The revision that a message has to wait for if it arrives now.
    #[inline]
    pub fn announced(&self) -> Reference {
        self.lag.announced.get(self.slot)
    }

    /// Arms the barrier for a message that arrived when [`announced`](Self::announced) was `revision`, and returns
    /// whether it is open.
    pub fn admits(&mut self, revision: Reference) -> bool {
        self.arm_for(revision.min(self.announced()));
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
            Box::pin(async {
                while is_held_by_failpoint() {
                    sleep(MAJORITY_CHECK_INTERVAL).await;
                }
                self.lag.wait_while(|| self.lag.lacks(awaited.min(self.announced()))).await;
            })
            .await;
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

    /// The newest revision up to `limit` that was announced for `vhost` or for a policy, if this node has yet to apply
    /// it.
    pub fn missing_revision(&self, vhost: &str, limit: Reference) -> Option<Reference> {
        self.shared.lag.missing_revision(vhost, limit)
    }

    /// Waits until this node has the routes of `vhost` that were announced to it, for as long as a write may take.
    /// Returns whether it has them. Unlike a [`fence`](Self::fence), it asks no other node.
    #[warren_env::boxed]
    pub async fn await_routes(&self, vhost: &str) -> bool {
        timeout(self.limits.timeout, self.route_barrier(vhost).pass()).await.is_ok()
    }

    /// Whether routes may exist that this node lacks although its barriers are open. A message without a route then has
    /// to wait for a [`fence`](Self::fence).
    pub fn may_lack_routes(&self) -> bool {
        // The barriers close again only a moment after the majority is back.
        let lag = &self.shared.lag;
        self.is_cut_off() || (lag.waived.load(SeqCst) > lag.applied().0 && self.reaches_majority())
    }

    /// Whether the nodes that this node cannot reach could change the metadata without it. That is never so during an
    /// election among reachable nodes, or with two voters.
    pub(super) fn is_cut_off(&self) -> bool {
        let view = self.projections().peek();
        let unreachable = view.nodes().filter(|node| !self.is_up(node.id)).count();
        if unreachable == 0 || self.is_legacy() {
            return unreachable * 2 > view.nodes().count();
        }

        self.host.get().and_then(|host| host.status(GroupId::METADATA)).is_some_and(|status| {
            let unreachable = status.membership.voters().filter(|voter| !self.is_up(voter.node)).count();
            unreachable * 2 > status.membership.voters().count()
        })
    }

    /// Opens all barriers whenever this node is behind and cut off from the majority. It cannot catch up then, and its
    /// own queues need no metadata. Never returns.
    pub async fn watch_lag(self) {
        let lag = &self.shared.lag;
        loop {
            lag.heard.notified().await;
            while lag.announced.newest_with_policies() > lag.applied() {
                self.watch_revision(lag.announced.newest_with_policies()).await;
            }
        }
    }

    /// Gives this node a second to apply `wanted`, and stops waiting for it if it cannot arrive.
    async fn watch_revision(&self, wanted: Reference) {
        let lag = &self.shared.lag;
        let mut had_majority = false;
        for _ in 0..MAJORITY_CHECKS {
            sleep(MAJORITY_CHECK_INTERVAL).await;
            if lag.applied() >= wanted {
                return;
            }
            if self.reaches_majority() {
                had_majority = true;
                lag.waive(Reference::default());
            } else if had_majority {
                // The majority was just lost. Return so that the caller restarts the checks, since publishes are
                // released only after `MAJORITY_CHECKS` misses in a row.
                return;
            }
        }

        if !had_majority {
            lag.waive(wanted);
        } else if !self.is_legacy() && self.fence(FENCE_TIMEOUT).await.is_ok() && lag.applied() < wanted {
            // The leader has no such revision, so it came from a history that a forced recovery has discarded.
            lag.forget_announcements();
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
    fn a_mark_passes_through_a_node_that_has_not_applied_it() {
        let [writer, middle, last] = [(); 3].map(|()| Arc::new(Lag::default()));
        writer.note_routes_changed("orders", Reference(5));
        middle.hear_mark(&writer.next_mark(&mut SentMarks::default()).unwrap());
        last.hear_mark(&middle.next_mark(&mut SentMarks::default()).unwrap());

        assert!(armed(&last, "orders").is_closed());
        assert!(!armed(&last, "/").is_closed());
    }

    #[test]
    fn a_stream_sends_each_revision_once() {
        let lag = Lag::default();
        let mut sent = SentMarks::default();
        for (vhost, revision) in [("orders", 5), ("/", 6)] {
            lag.note_routes_changed(vhost, Reference(revision));
            assert!(!lag.is_sent(&sent));
            assert_eq!(lag.next_mark(&mut sent).unwrap().len(), MARK_ITEM_BYTES);
            assert!(lag.is_sent(&sent));
        }

        announce(&lag, "orders", 5);
        assert_eq!(lag.next_mark(&mut sent), None);
    }

    #[test]
    fn only_a_newer_revision_closes_a_barrier_that_was_waived() {
        let lag = Arc::new(Lag::default());
        announce(&lag, "/", 5);
        let mut barrier = armed(&lag, "/");
        lag.waive(Reference(5));
        announce(&lag, "/", 5);
        assert!(!armed(&lag, "/").is_closed());

        announce(&lag, "/", 6);
        assert!(armed(&lag, "/").is_closed());
        assert!(barrier.pass().now_or_never().is_some());
    }

    #[test]
    fn a_waived_revision_stays_missing_for_leaders_until_it_is_applied() {
        let lag = Lag::default();
        announce(&lag, "/", 5);
        lag.waive(Reference(5));
        assert_eq!(lag.missing_revision("/", Reference(9)), Some(Reference(5)));

        lag.set_applied(Reference(5));
        assert_eq!(lag.missing_revision("/", Reference(9)), None);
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
