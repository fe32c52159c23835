//! This node's access to the metadata tree: reads from the local tree and its projections, writes through the leader.

pub mod batch;
mod compression;
mod deadline;
mod detached;
mod follow;
pub(crate) mod gate;
mod lag;
pub mod leader_watch;
mod machine;
mod marks;
mod peers;
mod pending;
mod per_vhost;
mod publish;
mod reads;
mod resend;
pub(crate) mod side;
pub mod visibility;
mod window;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use warren_metastore::machine::{MAX_COMMAND, Machine, Reply, Request, RequestId, Write, encode_dedup_ack};
use warren_metastore::projections::Projections;
use warren_metastore::records::{Delta, Queue, Record, Standby};
use warren_metastore::subscription::{Compacted, Event};
use warren_metastore::tree::{MetaError, Op, Pattern, Tree};
use warren_proto::ids::{GroupId, NodeId, Reference};
use warren_queues::quorum::Config;
use warren_raft::runtime::Host;
use warren_raft::transport::Transport;

pub use compression::decompress;
pub use lag::RouteBarrier;
pub use machine::MetaMachine;
pub use per_vhost::PerVhost;
pub use side::Authority;
pub use window::in_line_of;

use deadline::Deadline;
use follow::Followed;
use pending::Pending;
use resend::Resends;
use visibility::Visibility;

use crate::events::{Attributed, INTERNAL_USER, RequestDetails, acting_user};

/// Shortest pause before a command that was not applied yet is sent again. The machine applies it once.
const RETRY: Duration = Duration::from_millis(200);
/// Other nodes' applied indexes usually arrive within a millisecond. After this long a write asks for them.
const VISIBILITY_QUERY_DELAY: Duration = Duration::from_millis(10);
/// How long a lookup that found nothing waits for this node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How many completed writes are acknowledged in one command, which lets the machine forget their replies.
const ACKED_AT_ONCE: usize = 256;
/// How long the machine remembers a reply beyond the caller's timeout.
const DEDUP_MARGIN_MS: u64 = 60_000;

/// Why a write failed, or has an unknown outcome.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WriteError {
    /// No majority applied it in time. It may still happen.
    #[error("the metadata store timed out; it may have lost its majority")]
    Timeout,
    /// Like `Timeout`, while this node hears a leader and a majority.
    #[error("the metadata store timed out; it is busy or slow")]
    Slow,
    /// Nothing was tried: there has been no leader for longer than `metadata_store.fail_fast_after`.
    #[error("no_quorum: the metadata store has lost its majority; nothing was done")]
    NoQuorum,
    /// Nothing was tried: a user would have changed what a warm standby copies.
    #[error("this cluster is a warm standby: make the change on the primary, or promote the standby first")]
    Standby,
    /// It was applied, and refused.
    #[error(transparent)]
    Refused(#[from] MetaError),
}

/// Notified of changed records, after the projections show them and before the write is acknowledged.
///
/// Called while the entry is applied, also during log replay, so it must not block.
pub trait Observer: Send + Sync {
    /// A queue was declared, updated or deleted.
    fn queue_changed(&self, delta: &Delta<Queue>);

    /// A virtual host, or one of its runtime parameters, was created, updated or deleted.
    fn vhost_changed(&self, _name: &str) {}

    /// A virtual host was created, deleted, or replaced by another of its name.
    fn vhost_created_or_deleted(&self, _name: &str) {}
}

/// The state that this node's member of the metadata group shares with the [`Metadata`] handles.
#[derive(warren_env::SendSync)]
struct Shared {
    node: NodeId,
    /// Distinguishes this process's requests from those made before a restart.
    origin: u64,
    projections: Projections,
    pending: Mutex<Pending>,
    /// The highest sequence number among this process's applied commands.
    applied_seq: AtomicU64,
    /// When a write of this process last got its reply.
    completed_at: Mutex<Option<Instant>>,
    /// Completed writes whose replies the machine still remembers, and may forget.
    replied: Mutex<Vec<RequestId>>,
    /// The newest timestamp in the group's log, in ms. It never goes back, so after a leader with a fast clock it is
    /// ahead of all clocks.
    log_ms: AtomicU64,
    /// Since when this node knows of no leader of the group.
    leaderless: Mutex<Option<Instant>>,
    /// Whether this node has been cut off for so long that it admits no new client.
    is_isolated: AtomicBool,
    /// Held from a change of the projections until the observers know of it.
    publishing: Mutex<()>,
    observers: RwLock<Vec<Arc<dyn Observer>>>,
    /// Sent to whenever policies changed.
    policies: watch::Sender<()>,
    /// Sent to whenever a virtual host was created.
    new_vhosts: watch::Sender<()>,
    /// Sent to whenever records of nodes changed.
    nodes: watch::Sender<()>,
    /// Whether this node's tree has caught up since the process began.
    current: AtomicBool,
    /// The settings of quorum queues that apply where neither arguments nor policies set a value.
    queue_defaults: Config,
    visibility: OnceLock<Visibility>,
    lag: Arc<lag::Lag>,
    followed: Followed,
    events: Arc<crate::events::Events>,
    gate: gate::Gate,
    window: window::WriteWindow,
    /// Applies the writes of [detached](Metadata::detached) metadata. Unset on a node.
    detached: OnceLock<Mutex<Machine>>,
}

/// A handle to the replicated metadata. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    shared: Arc<Shared>,
    next_seq: Arc<AtomicU64>,
    host: Arc<OnceLock<Host<MetaMachine>>>,
    transport: Arc<OnceLock<Transport>>,
    limits: WriteLimits,
}

/// How long writes wait for a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteLimits {
    /// How long a write waits while no other completes (`metadata_store.default_timeout`).
    pub timeout: Duration,
    /// Whether an operator has set `timeout`. It then bounds the whole wait, also behind other writes.
    pub is_timeout_set: bool,
    /// Without a leader for so long, writes fail at once (`metadata_store.fail_fast_after`); `None`: never.
    pub fail_fast_after: Option<Duration>,
}

impl Shared {
    /// The index that all other running nodes are known to have applied; `u64::MAX` if replies do not wait for them.
    fn visible_index(&self) -> u64 {
        self.visibility.get().map_or(u64::MAX, |visibility| visibility.min_applied(self.others().into_iter()))
    }

    /// The index of a revision in the group's log. After a migration, revisions go on from those of the legacy store.
    fn log_index(&self, revision: Reference) -> u64 {
        revision.index().saturating_sub(self.gate.attempt.borrow().base())
    }

    /// The nodes of the cluster besides this one.
    fn others(&self) -> Vec<NodeId> {
        self.projections.peek().nodes().map(|node| node.id).filter(|node| *node != self.node).collect()
    }

    /// Sends the replies that waited for other nodes to apply their writes.
    fn reply_to_visible(&self) {
        if self.pending.lock().holds_back() {
            let visible = self.visible_index();
            self.pending.lock().release_up_to(visible);
        }
    }

    /// On the leader: records a follower's applied index.
    fn applied_by(&self, node: NodeId, index: u64) {
        if let Some(visibility) = self.visibility.get() {
            visibility.applied_by(node, index, &self.others());
            self.reply_to_visible();
        }
    }

    /// On the leader: notes that `node` forwarded a command, and so needs to hear when the others have applied it.
    pub(crate) fn note_writer(&self, node: NodeId) {
        if let Some(visibility) = self.visibility.get() {
            visibility.note_writer(node);
        }
    }

    /// Records the leader's report that all other running nodes have applied `index`.
    pub(crate) fn applied_by_others(&self, leader: NodeId, index: u64) {
        if let Some(visibility) = self.visibility.get() {
            visibility.applied_by_all(leader, index);
            self.reply_to_visible();
        }
    }
}

impl Metadata {
    /// Creates the handle for `node`. `origin` distinguishes this process's requests from those made before a restart.
    pub fn new(node: NodeId, origin: u64, limits: WriteLimits, queue_defaults: Config) -> Self {
        Metadata {
            shared: Arc::new(Shared {
                node,
                events: Arc::default(),
                origin,
                projections: Projections::new(),
                pending: Mutex::default(),
                applied_seq: AtomicU64::new(0),
                completed_at: Mutex::default(),
                replied: Mutex::default(),
                log_ms: AtomicU64::new(0),
                leaderless: Mutex::default(),
                is_isolated: AtomicBool::new(false),
                publishing: Mutex::default(),
                observers: RwLock::default(),
                policies: watch::Sender::new(()),
                new_vhosts: watch::Sender::new(()),
                nodes: watch::Sender::new(()),
                current: AtomicBool::new(false),
                queue_defaults,
                visibility: OnceLock::new(),
                lag: Arc::default(),
                followed: Followed::default(),
                gate: gate::Gate::default(),
                window: window::WriteWindow::default(),
                detached: OnceLock::new(),
            }),
            next_seq: Arc::new(AtomicU64::new(1)),
            host: Arc::default(),
            transport: Arc::default(),
            limits,
        }
    }

    /// Adds an observer of the changes that are applied from now on.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        self.shared.observers.write().push(observer);
    }

    /// Blocks until the observers have been notified of every change that the projections show. It waits for one
    /// command at most.
    pub fn sync_observers(&self) {
        drop(self.shared.publishing.lock());
    }

    /// A machine for this node's member.
    pub fn machine(&self) -> MetaMachine {
        MetaMachine::new(Arc::clone(&self.shared))
    }

    /// Sets the group's host and the transport. Only the first call has an effect.
    pub fn connect(&self, host: Host<MetaMachine>, transport: Transport) {
        let _ = self.transport.set(transport);
        let _ = self.host.set(host);
    }

    /// Makes replies [wait for the other nodes](visibility), for at most `wait` if that is set. Only the first call has
    /// an effect.
    pub fn show_to_others(&self, transport: Transport, wait: Option<Duration>) {
        if wait != Some(Duration::ZERO) {
            let lag = Arc::clone(&self.shared.lag);
            let _ = self.shared.visibility.set(Visibility::new(transport, wait, lag));
        }
    }

    /// Waits until the other nodes have applied what this one has, or know that they are behind.
    async fn seen_by_others(&self, timeout: Duration) {
        let Some(visibility) = self.shared.visibility.get() else { return };
        // Taken from the projections, since the group's status can lag behind the last reply.
        let applied = self.shared.log_index(self.shared.projections.peek().applied());
        let changed = self.shared.lag.last_change(None);
        let others = self.shared.others();
        tokio::join!(
            visibility.announce(changed, self.shared.log_index(changed), &others, timeout),
            visibility.await_applied(applied, &others),
        );
    }

    /// Waits until publishes through all reachable nodes follow the routes that this node has for `vhost`. A write
    /// includes this wait. A declaration that finds its object already there calls this instead, since the write that
    /// created the object may still be waiting.
    #[warren_env::boxed]
    pub async fn announce_routes(&self, vhost: &str) {
        let Some(visibility) = self.shared.visibility.get().filter(|_| !self.is_legacy()) else { return };
        // Wait until `lag` has recorded every change that the projections show. They are updated a moment before it.
        let shown = self.shared.projections.peek().applied();
        self.shared.lag.reach(shown).await;

        let changed = self.shared.lag.last_change(Some(vhost));
        visibility.announce(changed, self.shared.log_index(changed), &self.shared.others(), self.limits.timeout).await;
    }

    /// The Raft host of the metadata group.
    pub fn host(&self) -> Option<&Host<MetaMachine>> {
        self.host.get()
    }

    /// The tree as applied on this node now.
    pub fn tree(&self) -> Tree {
        self.shared.projections.peek().tree().clone()
    }

    /// Returns the changes after `from` that match `pattern`, and the revision to pass as `from` next. Waits up to
    /// `timeout` for one. Without `from` it starts at the current revision. A bounded number of changes is kept until a
    /// minute after the last call; on [`Compacted`] the caller has to read the tree again.
    pub async fn changes(
        &self,
        pattern: &Pattern,
        from: Option<Reference>,
        timeout: Duration,
    ) -> Result<(Vec<Event>, Reference), Compacted> {
        let applied = || self.shared.projections.peek().applied();
        self.shared.followed.next(pattern, from, timeout, applied).await
    }

    /// Keeps the changes of the next minute, so that a caller who reads the tree now can follow its
    /// [`changes`](Self::changes) from that revision.
    pub fn keep_changes(&self) {
        drop(self.shared.followed.keep(|| self.shared.projections.peek().applied()));
    }

    /// The read models fed by the tree.
    pub fn projections(&self) -> &Projections {
        &self.shared.projections
    }

    /// Changes whenever records of nodes changed.
    pub fn nodes_changed(&self) -> watch::Receiver<()> {
        self.shared.nodes.subscribe()
    }

    /// Changes whenever a virtual host was created.
    pub fn vhost_created(&self) -> watch::Receiver<()> {
        self.shared.new_vhosts.subscribe()
    }

    /// Changes whenever policies changed.
    pub fn policies_changed(&self) -> watch::Receiver<()> {
        self.shared.policies.subscribe()
    }

    /// Marks the tree as caught up with all that the cluster had committed when this process started.
    pub fn set_current(&self) {
        self.shared.current.store(true, Ordering::Release);
    }

    /// The node that leads the metadata group, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.host.get()?.leader(GroupId::METADATA)
    }

    /// Where this node reports what happens on it.
    pub fn events(&self) -> &Arc<crate::events::Events> {
        &self.shared.events
    }

    /// Applies a write and replies once this node has applied it and its projections show it.
    #[warren_env::boxed]
    pub async fn write(&self, write: Write) -> Result<Reply, WriteError> {
        self.write_by(write, Deadline::Since(Instant::now())).await
    }

    /// [`write`](Self::write) with a time limit of its own.
    #[warren_env::boxed]
    pub async fn write_within(&self, write: Write, timeout: Duration) -> Result<Reply, WriteError> {
        self.write_by(write, Deadline::At(Instant::now() + timeout)).await
    }

    async fn write_by(&self, write: Write, deadline: Deadline) -> Result<Reply, WriteError> {
        // This comes first, so that the rehearsal of an import on a standby fails as the import would.
        let user = acting_user();
        if user.is_some() && !is_copied(&write) && Standby::forbids(self.shared.projections.peek().tree(), &write) {
            return Err(WriteError::Standby);
        }

        if let Some(result) = self.try_detached(&write) {
            // A rehearsal of a large import would otherwise never let other tasks run.
            tokio::task::yield_now().await;
            return result;
        }
        if self.fails_fast() {
            return Err(WriteError::NoQuorum);
        }

        let metadata = self.clone();
        let timeout = async move { metadata.passes(deadline).await };
        let commit = self.clone().commit(write, deadline).with_details(RequestDetails::current());
        let commit = Box::pin(commit.by(user.as_deref().unwrap_or(INTERNAL_USER)));
        match self.shared.window.run(timeout, commit).await {
            None | Some(Err(WriteError::Timeout)) => Err(self.timeout_error()),
            Some(result) => result,
        }
    }

    /// Applies a write whose turn has come, in whichever store holds the metadata.
    async fn commit(self, write: Write, deadline: Deadline) -> Result<Reply, WriteError> {
        let deadline = self.time_of(deadline);
        let result = match self.try_legacy(Some(&write), deadline).await {
            Some(result) => result,
            None => self.commit_to_raft(write, deadline).await,
        };

        // A command that is too large was never sent, so its refusal is no sign of progress.
        if !matches!(result, Err(WriteError::Timeout | WriteError::Refused(MetaError::TxnTooLarge))) {
            *self.shared.completed_at.lock() = Some(Instant::now());
        }
        result
    }

    async fn commit_to_raft(&self, write: Write, deadline: Instant) -> Result<Reply, WriteError> {
        loop {
            match self.request(&write, deadline).await {
                // The log's time was ahead of the deadline that this node set. The request was sent only once and was
                // refused, so a retry cannot apply it twice.
                (Err(WriteError::Refused(MetaError::Expired)), 1) if Instant::now() < deadline => {}
                // Report an unknown outcome: an earlier copy of the request may have been applied, and its reply
                // forgotten since.
                (Err(WriteError::Refused(MetaError::Expired)), _) => return Err(WriteError::Timeout),
                (outcome, _) => return outcome,
            }
        }
    }

    /// Resends a write until it gets a reply or `deadline` passes. Returns the result and the number of copies sent.
    async fn request(&self, write: &Write, deadline: Instant) -> (Result<Reply, WriteError>, u32) {
        let seq = self.next_seq.fetch_add(1, Ordering::Relaxed);
        let mut reply = self.shared.pending.lock().begin(seq);
        let timeout = deadline.saturating_duration_since(Instant::now());
        let time_ms = crate::clock::now_ms().max(self.shared.log_ms.load(Ordering::Relaxed));
        let request = Request {
            id: RequestId { origin: self.shared.origin, seq },
            deadline_ms: time_ms + timeout.as_millis() as u64 + DEDUP_MARGIN_MS,
            // Acknowledges nothing, since a copy of an earlier request may still be in flight.
            acked_below: 0,
        };
        let mut command = Bytes::from(write.to_bytes(Some(&request)));
        if command.len() > MAX_COMMAND {
            self.shared.pending.lock().end(seq);
            return (Err(WriteError::Refused(MetaError::TxnTooLarge)), 0);
        }
        command = compression::compress(command, write.ops().len());

        let mut copies = 0;
        let mut resends = Resends::default();
        let mut next_round = Instant::now();
        let mut ask_peers_at = Some(next_round + VISIBILITY_QUERY_DELAY);

        let outcome = loop {
            if Instant::now() >= next_round {
                next_round = Instant::now() + RETRY;
                let leader = self.leader();
                resends.note_progress(seq, self.shared.applied_seq.load(Ordering::Relaxed));
                if resends.is_due(leader.filter(|leader| self.reaches(*leader)))
                    && let Some(leader) = leader
                {
                    self.forward(leader, command.clone());
                    copies += 1;
                }
            }

            let pause = next_round.min(deadline).min(ask_peers_at.unwrap_or(deadline));
            match tokio::time::timeout_at(pause, &mut reply).await {
                Ok(Ok(reply)) => break reply.map_err(WriteError::from),
                Ok(Err(_)) => break Err(WriteError::Timeout),
                Err(_) => {}
            }

            // Either the write or another node is slow. Take the reply as soon as the write is applied here, and ask
            // the other nodes directly after the loop.
            ask_peers_at = None;
            if let Some(reply) = self.shared.pending.lock().stop_waiting(seq) {
                break reply.map_err(WriteError::from);
            }
            if Instant::now() >= deadline {
                break Err(WriteError::Timeout);
            }
        };

        self.shared.pending.lock().end(seq);
        // Let the machine forget the reply only if the request was sent once. Otherwise another copy may still reach a
        // leader, and the stored reply keeps it from being applied twice.
        if copies == 1 && !matches!(outcome, Err(WriteError::Timeout | WriteError::NoQuorum)) {
            self.acknowledge(request.id);
        }
        if outcome.is_ok() && ask_peers_at.is_none() {
            Box::pin(self.seen_by_others(deadline.saturating_duration_since(Instant::now()))).await;
        }
        (outcome, copies)
    }

    /// Lets the machine forget the reply to a write of which no copy is in flight. If this is lost, the reply expires
    /// at its deadline.
    fn acknowledge(&self, id: RequestId) {
        let mut replied = self.shared.replied.lock();
        replied.push(id);
        if replied.len() < ACKED_AT_ONCE {
            return;
        }
        let all = std::mem::take(&mut *replied);
        drop(replied);
        if let Some(leader) = self.leader() {
            let mut command = Vec::new();
            encode_dedup_ack(&all, &mut command);
            self.forward(leader, command.into());
        }
    }

    /// Whether there has been no leader for `fail_fast_after`, so that writes fail at once.
    fn fails_fast(&self) -> bool {
        let Some(limit) = self.limits.fail_fast_after.filter(|_| !self.is_legacy() || !self.has_majority()) else {
            return false;
        };
        self.shared.leaderless.lock().is_some_and(|since| since.elapsed() >= limit)
    }

    /// Whether a majority of the group's voters is there, as far as this node knows. On the legacy store, whether
    /// this node's latest round found enough nodes to commit.
    pub fn has_majority(&self) -> bool {
        if self.is_legacy() {
            return self.shared.gate.side.lock().can_commit;
        }
        self.leader().is_some() && self.reaches_majority()
    }

    /// Whether this node hears a majority of the group's voters, which may be electing a leader.
    pub fn reaches_majority(&self) -> bool {
        let Some(host) = self.host.get() else { return false };
        host.status(GroupId::METADATA).is_some_and(|status| {
            let voters = status.membership.voters().count();
            let up = status.membership.voters().filter(|voter| self.is_up(voter.node)).count();
            up * 2 > voters
        })
    }

    /// Runs the lookup `look` on this node's tree, and retries a miss, since the object may just have been created
    /// through another node. The first retry waits for the changes that were announced to this node. The second waits
    /// up to a second to catch up with the leader, if there is a majority. This is too slow for message paths.
    pub async fn find<T>(&self, look: impl Fn() -> Option<T>) -> Option<T> {
        // Read this before the lookup, so that a miss is retried even if the node catches up right after it.
        let is_behind = self.shared.lag.is_behind();
        let mut found = look();
        if found.is_none() && is_behind {
            let _ = Box::pin(tokio::time::timeout(self.limits.timeout, self.shared.lag.catch_up())).await;
            found = look();
        }

        if found.is_none() && self.has_majority() && self.fence(CATCH_UP_TIMEOUT).await.is_ok() {
            return look();
        }
        found
    }

    /// Waits until this node's tree contains everything that was committed when the call began. Calls that come while
    /// the leader is being asked share the next question.
    #[warren_env::boxed]
    pub async fn fence(&self, timeout: Duration) -> Result<(), WriteError> {
        let deadline = Instant::now() + timeout;
        match self.try_legacy(None, deadline).await {
            Some(result) => result.map(drop),
            None => self.fence_raft(deadline).await,
        }
    }

    /// A [`fence`](Self::fence) that also covers the cluster's membership, which is in the Raft group with either
    /// store.
    #[warren_env::boxed]
    pub async fn fence_membership(&self, timeout: Duration) -> Result<(), WriteError> {
        let deadline = Instant::now() + timeout;
        self.try_legacy(None, deadline).await.transpose()?;
        self.fence_raft(deadline).await
    }

    async fn fence_raft(&self, deadline: Instant) -> Result<(), WriteError> {
        let Some(host) = self.host.get() else { return Err(WriteError::Timeout) };
        let fence = async {
            loop {
                match host.read_index(GroupId::METADATA).await {
                    Ok(index) => {
                        if host.wait_applied(GroupId::METADATA, index).await.is_ok() {
                            return;
                        }
                    }
                    Err(_) => tokio::time::sleep(RETRY).await,
                }
            }
        };
        tokio::time::timeout_at(deadline, fence).await.map_err(|_| self.timeout_error())
    }
}

/// Whether a warm standby has copied the write from its primary. Only such a write ends by storing the standby's
/// record.
fn is_copied(write: &Write) -> bool {
    matches!(write.ops().last(), Some(Op::Put { payload: Some(payload), .. }) if payload.kind == Standby::KIND)
}

/// Wall clock in milliseconds since 1970, for timestamps that are shown. Deadlines use [`crate::clock::now_ms`].
pub fn now_ms() -> u64 {
    warren_env::time::wall_ms()
}

#[cfg(test)]
mod tests {
    use warren_metastore::tree::{Component, Path, Payload};

    use super::*;

    fn unconnected() -> Metadata {
        let limits = WriteLimits {
            timeout: Duration::from_millis(20),
            is_timeout_set: false,
            fail_fast_after: Some(Duration::from_secs(60)),
        };
        Metadata::new(NodeId(1), 7, limits, Config::default())
    }

    #[tokio::test]
    async fn a_write_fails_at_once_only_after_a_long_time_without_a_leader() {
        let metadata = unconnected();
        let write = || metadata.write(Op::Delete(Path::new(Vec::new()).into()).into());
        assert!(matches!(write().await, Err(WriteError::Timeout)), "nothing is known of a leader");
        let now = Instant::now();
        *metadata.shared.leaderless.lock() = Some(now);
        assert!(matches!(write().await, Err(WriteError::Timeout)));
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(61)).await;
        assert!(matches!(write().await, Err(WriteError::NoQuorum)));
        *metadata.shared.leaderless.lock() = None;
        assert!(matches!(write().await, Err(WriteError::Timeout)), "there is a leader again");
    }

    #[tokio::test]
    async fn what_is_missing_is_looked_for_once_where_there_is_no_majority() {
        let metadata = unconnected();
        let looks = std::cell::Cell::new(0);
        let look = |found: Option<u8>| {
            looks.set(looks.get() + 1);
            found
        };
        assert_eq!(metadata.find(|| look(None)).await, None);
        assert_eq!(metadata.find(|| look(Some(1))).await, Some(1));
        assert_eq!(looks.get(), 2);
    }

    #[tokio::test]
    async fn a_queue_without_a_record_is_sealed_once_the_metadata_is_current() {
        let metadata = unconnected();
        assert!(!metadata.is_queue_sealed(GroupId(9)), "its record may not be replayed yet");
        metadata.shared.current.store(true, Ordering::Release);
        assert!(metadata.is_queue_sealed(GroupId(9)));
    }

    #[tokio::test]
    async fn without_a_group_a_fence_times_out() {
        let metadata = unconnected();
        let limit = Duration::from_millis(20);
        let fenced = metadata.fence(limit).await;
        assert!(matches!(fenced, Err(WriteError::Timeout)));
    }

    #[tokio::test]
    async fn a_write_that_no_log_would_take_is_refused_at_once() {
        let metadata = unconnected();
        let payload = || Payload { kind: 99, schema: 1, bytes: vec![0; 1 << 20].into() };
        let put = |n: u8| Op::create(Path::new(vec![Component::name([n])]), payload());
        let refused = metadata.write(Write::new((0..4).map(put).collect())).await;
        assert!(matches!(refused, Err(WriteError::Refused(MetaError::TxnTooLarge))));
        assert!(!metadata.shared.pending.lock().waits());
        // One that fits waits for a leader that is not there.
        let waited = metadata.write(Write::new((0..3).map(put).collect())).await;
        assert!(matches!(waited, Err(WriteError::Timeout)));
    }
}
