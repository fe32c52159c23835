//! Runs the Raft [drivers](crate::driver): one shard thread for each, one writer for their log, and a [`Host`] handle
//! for the rest of the node.
//!
//! The shards, the writer and the bulk worker each have a step function. Threads loop over them; on a simulated host
//! one task does.

mod backlog;
mod bulk;
pub mod clock;
mod inspect;
mod mailbox;
mod outgoing;
mod registry;
mod shard;
mod sharing;
#[cfg(feature = "simulation")]
mod simulation;
mod start;
mod stats;
mod status;
#[cfg(test)]
mod tests;
mod watch;
mod workers;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::TrySendError;
use tokio::sync::oneshot;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer::{RaftBatch, RaftMessage};

use crate::disk::DiskHealth;
use crate::driver::{
    AdoptError, ChangeError, DriverConfig, EntryCache, Event, GroupSpec, GroupStatus, MemberChange, MemberStatus,
    OpenError, Removal, TrafficClass, shard_of,
};
use crate::log_store::{GroupRecord, StoreError};
use crate::machine::{EntryReader, Role, StateMachine};
use crate::repair::PeerSnapshot;
use backlog::WriteBacklog;
pub use bulk::perform;
use mailbox::{MailSender, Waker};
use registry::Registry;
use shard::{Mail, PeerStatuses};
use sharing::Sharing;
pub use stats::{HostStats, RuntimeStats};
use workers::Running;
use writer::WriterStats;

/// Reports that the log cannot be written; see [`HostHooks::on_fatal`].
type Fatal = Arc<dyn Fn(StoreError) + Send + Sync>;

/// Where messages to other nodes go. Implemented over the peer transport.
pub trait PeerSink: Send + Sync + 'static {
    /// Queues a batch without blocking. Returns false if it was dropped, because the lane is full or the node unknown.
    fn send(&self, to: NodeId, lane: TrafficClass, batch: RaftBatch) -> bool;

    /// See [`Transport::window_scale`](crate::transport::Transport::window_scale).
    fn window_scale(&self) -> usize {
        1
    }
}

/// How a host is set up.
#[derive(Debug, Clone)]
pub struct HostConfig {
    /// Shard threads.
    pub shards: usize,
    /// Lets the sender of a mail run the shard's round itself, if the machines say that it is
    /// [brief](StateMachine::is_brief). That saves waking a thread.
    pub in_place: bool,
    /// Length of a tick. The driver's timeouts count ticks.
    pub tick: Duration,
    /// Bytes of recent entries kept in memory for readers.
    pub cache_bytes: usize,
    /// Bytes that may wait for the disk before the host stops taking appends from other nodes.
    pub backlog_bytes: usize,
    /// Prefix of the threads' names.
    pub name: String,
    /// A write of the log that takes longer than this is reported as failed: the disk does not respond.
    pub stall_limit: Duration,
    /// Hosts that write to the same disk share this.
    pub disk: Arc<DiskHealth>,
    /// The drivers' settings. The seed should differ from one start of the process to the next.
    pub driver: DriverConfig,
}

impl HostConfig {
    /// Defaults: a shard per core; ticks of 100 ms; 128 MiB of entries; a minute for a write.
    pub fn new(node: NodeId, seed: u64) -> Self {
        HostConfig {
            shards: warren_env::blocking::cores(),
            in_place: false,
            tick: Duration::from_millis(100),
            cache_bytes: 128 << 20,
            backlog_bytes: 64 << 20,
            name: "raft".into(),
            stall_limit: Duration::from_secs(60),
            disk: Arc::default(),
            driver: DriverConfig::new(node, seed),
        }
    }
}

/// What a host tells its owner. Called from any thread: must not block.
pub struct HostHooks {
    /// Roles, memberships, stopped groups.
    pub on_event: Box<dyn Fn(Event) + Send + Sync>,
    /// The log could not be written, or a write does not end. Nothing is acknowledged from then on; the process is to
    /// exit.
    pub on_fatal: Box<dyn Fn(StoreError) + Send + Sync>,
}

/// Why a host did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A thread could not be made.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// Why a request of the host failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// No such group on this node.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// The shard's mailbox is full.
    #[error("too many requests")]
    Busy,
    /// No leader confirmed it in time.
    #[error("no leader confirmed it in time")]
    NoLeader,
    /// The host is shutting down.
    #[error("shutting down")]
    Stopped,
}

/// A group that could not be opened at the start, with its record. Its data stays as it is.
#[derive(Debug)]
pub struct Unopened {
    /// What the store says of it.
    pub record: GroupRecord,
    /// Why it could not be opened.
    pub error: OpenError,
}

/// A handle on the host. Cloning is cheap; every method may be called from any thread.
pub struct Host<M: StateMachine> {
    inner: Arc<Inner<M>>,
}

impl<M: StateMachine> Clone for Host<M> {
    fn clone(&self) -> Self {
        Host { inner: self.inner.clone() }
    }
}

struct Inner<M: StateMachine> {
    node: NodeId,
    mailboxes: Vec<Box<dyn MailSender<M>>>,
    peer_statuses: Vec<(Arc<PeerStatuses>, Arc<dyn Waker>)>,
    registry: Arc<Registry>,
    cache: Arc<EntryCache>,
    backlog: WriteBacklog,
    sharing: Arc<Sharing>,
    unopened: Vec<Unopened>,
    stats: Arc<WriterStats>,
    disk: Arc<DiskHealth>,
    running: Running,
}

impl<M: StateMachine> Drop for Inner<M> {
    fn drop(&mut self) {
        // Tell the shards to stop, without joining their threads. The timeout covers a shard that is stuck on a stalled
        // disk with a full mailbox.
        for mailbox in &self.mailboxes {
            let _ = mailbox.send_timeout(Mail::Stop, Duration::from_secs(1));
        }
    }
}

impl<M: StateMachine> Host<M> {
    /// The node that this host runs on.
    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Groups whose data could not be opened at the start.
    pub fn unopened(&self) -> &[Unopened] {
        &self.inner.unopened
    }

    /// The groups open here.
    pub fn groups(&self) -> Vec<GroupId> {
        self.inner.registry.groups()
    }

    /// Whether a group is open here.
    pub fn has_group(&self, group: GroupId) -> bool {
        self.inner.registry.contains(group)
    }

    fn mailbox(&self, group: GroupId) -> &dyn MailSender<M> {
        &*self.inner.mailboxes[shard_of(group, self.inner.mailboxes.len())]
    }

    /// Posts without blocking.
    fn post(&self, group: GroupId, mail: Mail<M>) -> Result<(), HostError> {
        self.mailbox(group).try_send(mail).map_err(|e| match e {
            TrySendError::Full(_) => HostError::Busy,
            TrySendError::Disconnected(_) => HostError::Stopped,
        })
    }

    /// Creates a local member, and resolves once it exists in memory; it takes part once it is durable.
    pub async fn create_group(&self, spec: GroupSpec<M>) -> Result<(), CreateError> {
        let (send, receive) = oneshot::channel();
        self.post(spec.group, Mail::Create(Box::new(spec), send))?;
        receive.await.map_err(|_| HostError::Stopped)?.map_err(CreateError::Open)
    }

    /// Deletes the local member and its data.
    pub async fn remove_group(&self, group: GroupId) -> Result<(), HostError> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Remove(group, send))?;
        match receive.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(HostError::NoSuchGroup),
            Err(_) => Err(HostError::Stopped),
        }
    }

    /// Stops the local member at once and keeps its data, which is not to be used any more: it neither votes nor leads,
    /// and cannot be created again before it is removed.
    pub fn close_group(&self, group: GroupId) -> Result<(), HostError> {
        self.post(group, Mail::Close(group))
    }

    /// Hands a request to the group's machine, which replies to it in its own way, also when it is refused. Given back
    /// where there is no such group or its shard is too busy.
    pub fn send(&self, group: GroupId, request: M::Request) -> Result<(), M::Request> {
        if !self.has_group(group) {
            return Err(request);
        }
        self.mailbox(group).try_send(Mail::Request(group, request)).map_err(|e| match e.into_inner() {
            Mail::Request(_, request) => request,
            _ => unreachable!("the mail that was sent comes back"),
        })
    }

    /// The disk that the host writes to.
    pub fn disk(&self) -> &Arc<DiskHealth> {
        &self.inner.disk
    }

    /// See [`DiskHealth::is_outlier`].
    pub fn disk_is_slow(&self) -> bool {
        self.inner.disk.is_outlier()
    }

    /// The bytes of entries that wait for the disk.
    pub fn backlog_bytes(&self) -> usize {
        self.inner.backlog.meter.used()
    }

    /// Whether the disk is so far behind that appends should not be [delivered](Self::deliver) for the moment.
    pub fn is_backlogged(&self) -> bool {
        self.inner.backlog.should_pause(Instant::now())
    }

    /// Takes messages from another node, in the order in which it sent them. Returns false if some were dropped because
    /// a shard is behind. Raft resends what matters.
    pub fn deliver(&self, from: NodeId, mut batch: RaftBatch) -> bool {
        let mut all = self.inner.backlog.shed(&mut batch, Instant::now());
        backlog::detach_entries(&mut batch);

        let mail = |messages: Vec<RaftMessage>| {
            let charge = self.inner.backlog.meter.charge(messages.iter().map(outgoing::entry_bytes).sum());
            Mail::Messages(from, messages, charge)
        };
        let shards = self.inner.mailboxes.len();
        let shard_for = |message: &RaftMessage| shard_of(GroupId(message.group), shards);

        // Most batches come from one shard of the sender. If both nodes have the same number of shards, such a batch is
        // also for one shard here, and need not be split.
        if let Some(shard) = batch.messages.first().map(shard_for)
            && batch.messages.iter().all(|message| shard_for(message) == shard)
        {
            return self.inner.mailboxes[shard].try_send(mail(batch.messages)).is_ok() && all;
        }

        let mut parts: Vec<Vec<RaftMessage>> = (0..shards).map(|_| Vec::new()).collect();
        for message in batch.messages {
            parts[shard_for(&message)].push(message);
        }
        let _held = self.inner.sharing.hold_writer();
        for (mailbox, part) in self.inner.mailboxes.iter().zip(parts) {
            if !part.is_empty() {
                all &= mailbox.try_send(mail(part)).is_ok();
            }
        }
        all
    }

    /// A group's state, as of its shard's last round.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.inner.registry.get(group).map(|p| p.status())
    }

    /// The node that leads the group, as far as this node knows.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.inner.registry.get(group)?.leader()
    }

    /// The local member's role.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        Some(self.inner.registry.get(group)?.role())
    }

    /// What the group's leader, if it is this node, knows of the members.
    pub async fn members(&self, group: GroupId) -> Result<Vec<MemberStatus>, HostError> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Members(group, send))?;
        receive.await.map_err(|_| HostError::Stopped)
    }

    /// An index that covers everything committed before the call, already applied here: what is read from the local
    /// machine afterwards is linearizable.
    pub async fn read_index(&self, group: GroupId) -> Result<u64, HostError> {
        if !self.has_group(group) {
            return Err(HostError::NoSuchGroup);
        }
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Read(group, send))?;
        receive.await.map_err(|_| HostError::Stopped)?.ok_or(HostError::NoLeader)
    }

    /// Resolves once `index` is applied here.
    pub async fn wait_applied(&self, group: GroupId, index: u64) -> Result<(), HostError> {
        let published = self.inner.registry.get(group).ok_or(HostError::NoSuchGroup)?;
        if published.applied() >= index {
            return Ok(());
        }

        // Register the waiter, and then check that the group still exists. If it was removed since the lookup, nothing
        // would ever wake this waiter.
        let applied = published.wait_applied(index);
        if !self.inner.registry.get(group).is_some_and(|current| Arc::ptr_eq(&current, &published)) {
            return Err(HostError::NoSuchGroup);
        }
        match applied.await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(HostError::NoSuchGroup),
        }
    }

    /// Resolves once the group has a leader that this node knows of.
    pub async fn wait_leader(&self, group: GroupId) -> Result<NodeId, HostError> {
        let published = self.inner.registry.get(group).ok_or(HostError::NoSuchGroup)?;
        loop {
            // Created before the check, so that a change in between is not missed.
            let changed = published.changed.notified();
            if let Some(leader) = published.leader() {
                return Ok(leader);
            }
            if !self.has_group(group) {
                return Err(HostError::NoSuchGroup);
            }
            changed.await;
        }
    }

    /// Changes the group's members; on its leader only. Resolves once the change is applied.
    pub async fn change_members(&self, group: GroupId, change: Vec<MemberChange>) -> Result<(), ChangeError> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Change(group, change, send)).map_err(|_| ChangeError::NotPermitted)?;
        receive.await.unwrap_or(Err(ChangeError::Unknown))
    }

    /// Like [`change_members`](Self::change_members), but refused unless the group keeps a working majority.
    pub async fn remove_safely(&self, group: GroupId, removal: Removal) -> Result<(), ChangeError> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::RemoveSafely(group, removal, send)).map_err(|_| ChangeError::NotPermitted)?;
        receive.await.unwrap_or(Err(ChangeError::Unknown))
    }

    /// Hands the group's leadership to the voter on `to`, or with `None` to the most advanced other one; on its leader
    /// only. Resolves once another member leads.
    pub async fn transfer_leadership(
        &self,
        group: GroupId,
        to: Option<NodeId>,
        deadline: Duration,
    ) -> Result<(), ChangeError> {
        let published = self.inner.registry.get(group).ok_or(ChangeError::NoSuchGroup)?;
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Transfer(group, to, send)).map_err(|_| ChangeError::NotPermitted)?;
        receive.await.unwrap_or(Err(ChangeError::NoSuchGroup))?;

        let me = self.inner.node;
        let moved = async {
            loop {
                let changed = published.changed.notified();
                match (published.leader(), to) {
                    (Some(leader), Some(to)) if leader == to => return,
                    (Some(leader), None) if leader != me => return,
                    _ => changed.await,
                }
            }
        };
        tokio::time::timeout(deadline, moved).await.map_err(|_| ChangeError::Timeout)
    }

    /// Makes the local member the only one of its group, which has lost its majority for good; refused where it has a
    /// leader. Resolves once that is decided; the member leads soon after.
    pub async fn make_alone(&self, group: GroupId) -> Result<(), ChangeError> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Alone(group, send)).map_err(|_| ChangeError::NoSuchGroup)?;
        receive.await.unwrap_or(Err(ChangeError::NoSuchGroup))
    }

    /// The index that the local member has applied, and a number that equal states of its machine share. Costs as much
    /// as a snapshot; `None` where there is no such group or its machine computes none.
    pub async fn digest(&self, group: GroupId) -> Option<(u64, u64)> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Digest(group, send)).ok()?;
        receive.await.ok()?
    }

    /// Takes a snapshot of the group now.
    pub fn force_snapshot(&self, group: GroupId) -> Result<(), HostError> {
        self.post(group, Mail::Snapshot(group))
    }

    /// See [`Driver::adopt_snapshot`](crate::driver::Driver::adopt_snapshot).
    pub async fn adopt_snapshot(&self, group: GroupId, snapshot: PeerSnapshot) -> Result<(), AdoptError> {
        let (send, receive) = oneshot::channel();
        self.post(group, Mail::Adopt(group, Box::new(snapshot), send)).map_err(|_| AdoptError::NotNow)?;
        receive.await.unwrap_or(Err(AdoptError::NotNow))
    }

    /// Makes the local member stand for election now.
    pub fn campaign(&self, group: GroupId) -> Result<(), HostError> {
        self.post(group, Mail::Campaign(group))
    }

    /// Sets whether this node's members leave leadership to others, as long as one of those can take it.
    pub fn set_abstains(&self, abstains: bool) -> Result<(), HostError> {
        self.inner.mailboxes.iter().try_for_each(|mailbox| {
            mailbox.try_send(Mail::Abstain(abstains)).map_err(|error| match error {
                TrySendError::Full(_) => HostError::Busy,
                TrySendError::Disconnected(_) => HostError::Stopped,
            })
        })
    }

    /// Reads bodies of entries, from memory or disk, on the caller's thread.
    pub fn entry_reader(&self) -> Arc<dyn EntryReader> {
        self.inner.cache.clone()
    }

    /// A node can be reached.
    pub fn peer_up(&self, node: NodeId) {
        self.notify_shards(node, true);
    }

    /// A node is down: groups that it led elect another leader soon.
    pub fn peer_down(&self, node: NodeId) {
        self.notify_shards(node, false);
    }

    fn notify_shards(&self, node: NodeId, up: bool) {
        for (peer_statuses, shard) in &self.inner.peer_statuses {
            peer_statuses.push(node, up);
            shard.wake();
        }
    }

    /// Stops every group, writes what was handed over, and ends the threads. Blocks until they are gone.
    pub fn shutdown(&self) {
        self.inner.running.stop(&self.inner.mailboxes);
    }
}

/// Why a group was not created.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CreateError {
    /// The host did not take the request.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The group could not be opened.
    #[error(transparent)]
    Open(OpenError),
}
