//! The broker of one node: what all frontends share.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use warren_cluster::alarms::Alarms;
use warren_cluster::clock::ClusterClock;
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::membership::LocalMember;
use warren_cluster::membership::formation::Peer;
use warren_cluster::membership::identity_file::Cluster;
use warren_cluster::metadata::Metadata;
use warren_env::time::Instant;
use warren_error::BrokerError;
use warren_memory::intake::{SpoolDirectory, SpoolOwner};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId, Reference, SessionRef};
use warren_queue_host::queue_rpc::protocol::{Delivery, QueueReply, QueueRequest, QueueStats};
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_raft::driver::STAGING_BYTES;
use warren_raft::log_store::{LogStore, LogStoreStats};
use warren_raft::machine::EntryReader;
use warren_raft::runtime::Host;
use warren_replication::mirroring::Mirroring;
use warren_replication::placement::Placer;
use warren_replication::queue_supervisor::QueueSupervisor;
use warren_replication::relocation::Relocations;
use warren_replication::repair::{self, Repairs, ScrubError, Scrubbed};
use warren_replication::replicas::Replicas;

use crate::access::Access;
use crate::config::NodeConfig;
use crate::connections::Connections;
use crate::definitions_document::Document;
use crate::forget::NodeRemoval;
use crate::limits::{Admission, ClientClaim, ConnectionLimits, OnConflict};
use crate::maintenance::Maintenance;
use crate::operations::admin::Accounts;
use crate::operations::legacy::Legacy;
use crate::operations::policy::Parameters;
use crate::operations::reply_address::ReplyAddresses;
use crate::operations::{Context, Topology};
use crate::plugins::Plugins;
use crate::quota::Quotas;
use warren_cluster::tasks::Tasks;
pub use warren_policy::LeaderLocator;
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::cursor::{Cursor, CursorError};
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue::scan::Scan;
pub use warren_queue_host::queue_rpc::router::QUEUE_TIMEOUT;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_queue_host::session::Session;
use warren_queue_host::session::registry::Sessions;
use warren_queue_host::stats::Stats;

/// The components of a running node. Frontends and management reach them through the broker, and no component refers
/// back to it.
#[derive(warren_env::SendSync)]
pub struct Broker {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) plugins: tokio::sync::watch::Sender<Plugins>,
    pub(crate) me: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) spools: Arc<SpoolDirectory>,
    pub(crate) queue_transport: Arc<QueueTransport>,
    pub(crate) metadata: Metadata,
    pub(crate) flags: Arc<FeatureFlags>,
    pub(crate) queues: Host<GroupMachine>,
    pub(crate) hosts: Arc<QueueHosts>,
    pub(crate) member: Arc<LocalMember>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) classic: Arc<ClassicHost>,
    pub(crate) transport: warren_raft::transport::Transport,
    pub(crate) router: Arc<QueueRouter>,
    pub(crate) tasks: Arc<Tasks>,
    /// The log stores of the metadata and of the queues.
    pub(crate) stores: [Arc<dyn LogStore>; 2],
    pub(crate) started: Instant,
    pub(crate) limits: Arc<ConnectionLimits>,
    /// Definitions that wait until the cluster has its nodes.
    pub(crate) waiting_definitions: parking_lot::Mutex<VecDeque<Arc<Document>>>,
    pub(crate) settings_locks: crate::changes::SettingsLocks,
    /// The state of services that are built on the broker, one of each type.
    pub(crate) services: parking_lot::Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
    pub(crate) polls: crate::moves::Polls,
    pub(crate) access: Arc<Access>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) parameters: Arc<Parameters>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) legacy: Arc<Legacy>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) supervisor: Arc<QueueSupervisor>,
    pub(crate) mirroring: Arc<Mirroring>,
    pub(crate) relocations: Arc<Relocations>,
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) topology: Arc<Topology>,
    pub(crate) node_removal: Arc<NodeRemoval>,
    pub(crate) reply_addresses: Arc<ReplyAddresses>,
}

impl Broker {
    /// Logs users in, and checks what they may do.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// Changes users, virtual hosts and permissions.
    pub fn accounts(&self) -> &Arc<Accounts> {
        &self.accounts
    }

    /// Sets and clears policies, limits and runtime parameters.
    pub fn parameters(&self) -> &Arc<Parameters> {
        &self.parameters
    }

    /// Takes this node out of service, and back.
    pub fn maintenance(&self) -> &Arc<Maintenance> {
        &self.maintenance
    }

    /// Runs the legacy metadata store, until the cluster has migrated.
    pub fn legacy(&self) -> &Arc<Legacy> {
        &self.legacy
    }

    /// Chooses the nodes for replicas and leaders.
    pub fn placer(&self) -> &Placer {
        &self.placer
    }

    /// Starts, stops and quarantines this node's replicas.
    pub fn supervisor(&self) -> &QueueSupervisor {
        &self.supervisor
    }

    /// Converts classic queues to mirrored queues and back, and to quorum queues.
    pub fn mirroring(&self) -> &Mirroring {
        &self.mirroring
    }

    /// Rebalances replicas, and decommissions nodes.
    pub fn relocations(&self) -> &Relocations {
        &self.relocations
    }

    /// Adds and removes the members of replicated queues, and moves their leaders.
    pub fn replicas(&self) -> &Arc<Replicas> {
        &self.replicas
    }

    /// What the transactions of a client's session need to hold their publishes.
    pub fn spool_owner(&self, caller: &Context, session: &Session) -> Arc<SpoolOwner> {
        Arc::new(SpoolOwner {
            directory: Arc::clone(&self.spools),
            account: self.sessions.budget().intake.account(&caller.vhost),
            connection: caller.connection,
            disk_margin: 0,
            content: "transaction",
            wake: Box::new(session.waker()),
        })
    }

    /// Mends the damaged entries of this node's replicas.
    pub fn repairs(&self) -> &Repairs {
        &self.repairs
    }

    /// Scrubs this node's replicas of some queues now. See [`Repairs::scrub`].
    #[warren_env::boxed]
    pub async fn scrub(&self, groups: &[GroupId]) -> Vec<(GroupId, Result<Scrubbed, ScrubError>)> {
        self.repairs.scrub(&repair::Context::new(&self.hosts, &self.transport), groups).await
    }

    /// Declares, binds and deletes queues, streams and exchanges.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// Removes other nodes from the cluster.
    pub fn node_removal(&self) -> &Arc<NodeRemoval> {
        &self.node_removal
    }

    /// Checks the addresses of direct replies.
    pub fn reply_addresses(&self) -> &Arc<ReplyAddresses> {
        &self.reply_addresses
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// `name@host` of this node.
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// The configuration it was started with.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// The plugins that are enabled on this node.
    pub fn plugins(&self) -> Plugins {
        *self.plugins.borrow()
    }

    /// Follows [`Broker::plugins`].
    pub fn plugin_changes(&self) -> tokio::sync::watch::Receiver<Plugins> {
        self.plugins.subscribe()
    }

    /// Replaces the enabled plugins. Listeners are the caller's to open and close.
    pub fn set_plugins(&self, plugins: Plugins) {
        self.plugins.send_replace(plugins);
    }

    /// All nodes of the cluster, by name.
    pub fn peers(&self) -> Vec<Peer> {
        self.member.peers()
    }

    /// Identifies this node's data directory. It changes when the directory is created anew.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// When it was started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Sessions of this node.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Connections of this node.
    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    /// The memory and disk alarms of all nodes. While any is set, publishers are blocked.
    pub fn alarms(&self) -> &Arc<Alarms> {
        &self.alarms
    }

    /// Carries requests and events between sessions and queues.
    pub fn queue_transport(&self) -> &QueueTransport {
        &self.queue_transport
    }

    /// Routes and counts dead letters.
    pub fn dead_letters(&self) -> &warren_queue_host::dead_letter::DeadLetters {
        &self.hosts.groups.dead_letters
    }

    /// Counters of deduplication and of holding queues.
    pub fn gate_totals(&self) -> &warren_queue_host::queue::group::GateTotals {
        &self.hosts.groups.totals
    }

    /// Feature flags and deprecated features.
    pub fn feature_flags(&self) -> &Arc<FeatureFlags> {
        &self.flags
    }

    /// The keeper of cluster time, which also knows when the cluster was stopped.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// The metadata tree.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// The Raft host of quorum queues.
    pub fn queues(&self) -> &Host<GroupMachine> {
        &self.queues
    }

    /// The classic queues whose home is this node.
    pub fn classic(&self) -> &ClassicHost {
        &self.classic
    }

    /// The peer transport.
    pub fn transport(&self) -> &warren_raft::transport::Transport {
        &self.transport
    }

    /// Reads message bodies of quorum queues from this node's log.
    pub fn entry_reader(&self) -> Arc<dyn EntryReader> {
        self.router.entry_reader()
    }

    /// The stats of the metadata's log store and of the queues'.
    #[warren_env::boxed]
    pub async fn store_stats(&self) -> [LogStoreStats; 2] {
        let stores = self.stores.clone();
        let asked = warren_env::blocking::spawn(move || stores.map(|store| store.stats()));
        asked.await.unwrap_or_default()
    }

    /// The bytes that each of these queues takes in this node's log, consumed messages included.
    pub async fn log_stored_bytes(&self, groups: Vec<GroupId>) -> Vec<u64> {
        let [_, queues] = self.stores.clone();
        warren_env::blocking::spawn(move || queues.stored_bytes(&groups)).await.unwrap_or_default()
    }

    /// The segments of this node's log that hold entries of a queue.
    pub fn log_segments(&self, group: GroupId) -> u64 {
        let [_, queues] = &self.stores;
        queues.segments_of(group)
    }

    /// Whether this node's disk is so near the limit of its alarm that catching up and repairing wait.
    pub fn lacks_room_to_catch_up(&self) -> bool {
        const PIECE_BYTES: usize = 4 << 20;
        let [_, queues] = &self.stores;
        !queues.has_room_above_limit(PIECE_BYTES, STAGING_BYTES) || self.hosts.streams.lacks_room()
    }

    /// The node to ask about a queue: its leader as this node knows it, else its members in turn.
    pub fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId> {
        self.router.find_leader(target, member)
    }

    /// Whether the only node that has the queue has been away for longer than a short break lasts.
    pub fn home_is_lost(&self, target: &QueueTarget) -> bool {
        self.router.home_is_lost(target)
    }

    /// The leader of a queue, if this node knows it.
    pub fn leader_of(&self, target: &QueueTarget) -> Option<NodeId> {
        self.hosts.leader_of(target)
    }

    /// Has a queue apply a request, asking again until its leader has replied or [`QUEUE_TIMEOUT`] has passed.
    #[warren_env::boxed]
    pub async fn call_queue(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        request: QueueRequest,
    ) -> Result<QueueReply, BrokerError> {
        self.router.call_queue(from, target, request).await
    }

    /// [`call_queue`](Self::call_queue) that also returns the node that replied.
    #[warren_env::boxed]
    pub async fn call_queue_at(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        request: QueueRequest,
    ) -> Result<(NodeId, QueueReply), BrokerError> {
        self.router.call_queue_at(from, target, request).await
    }

    /// A queue's stats from its leader.
    #[warren_env::boxed]
    pub async fn queue_stats(&self, target: &QueueTarget, timeout: Duration) -> Result<QueueStats, BrokerError> {
        self.router.queue_stats(target, timeout).await
    }

    /// The current stats of the queues that this node leads: all, or those among `only`. Wakes no hibernating group.
    #[warren_env::boxed]
    pub async fn local_queue_stats(&self, only: Option<&[GroupId]>) -> Vec<(GroupId, QueueStats)> {
        self.hosts.local_stats(only).await
    }

    /// Bytes that delayed messages and message groups take in this node's replicas.
    pub async fn delay_and_group_memory(&self) -> u64 {
        self.hosts.delay_and_group_memory().await
    }

    /// Reads up to `count` ready messages from `offset` on, and leaves the queue as it is. `None` unless it runs here.
    #[warren_env::boxed]
    pub async fn peek_local(&self, queue: &QueueTarget, offset: usize, count: usize) -> Option<Vec<Delivery>> {
        self.hosts.peek(queue, offset, count).await
    }

    /// Watches for a queue to have messages and no consumer. The watch is not active unless the queue runs here.
    #[warren_env::boxed]
    pub async fn watch_unattended(&self, queue: GroupId) -> crate::queue::unattended::UnattendedWatch {
        self.hosts.watch_unattended(queue).await
    }

    /// The sizes of up to `count` of a queue's largest message groups, each with a message that has the group's name.
    /// The queue must run here.
    #[warren_env::boxed]
    pub async fn largest_groups(&self, queue: GroupId, count: usize) -> Vec<(u64, crate::queue_rpc::protocol::Body)> {
        self.hosts.largest_groups(queue, count).await
    }

    /// The message that each of the first `count` consumers with any has held the longest. The queue must run here.
    #[warren_env::boxed]
    pub async fn peek_held(&self, queue: GroupId, count: usize) -> Vec<(warren_queues::ConsumerKey, Delivery)> {
        self.hosts.peek_held(queue, count).await
    }

    /// The queues that this node has come to lead.
    pub fn takeovers(&self) -> &warren_queue_host::symptoms::Takeovers {
        &self.hosts.groups.takeovers
    }

    /// The queues with poison messages that this node leads.
    pub fn poisoned_queues(&self) -> &warren_queue_host::symptoms::PoisonedQueues {
        &self.hosts.groups.poisoned
    }

    /// All messages that a queue has now, without consuming them. `None` unless it runs here.
    #[warren_env::boxed]
    pub async fn scan_local(&self, queue: &QueueTarget) -> Option<Scan> {
        self.hosts.scan(queue.group).await
    }

    /// Pauses the outbox of a queue that is led here, for `ttl`. Returns whether the lease has been held without a
    /// break.
    #[warren_env::boxed]
    pub async fn lease_outbox(
        &self,
        queue: &QueueTarget,
        id: u64,
        ttl: Duration,
    ) -> Result<bool, warren_queue_host::outbox::LeaseError> {
        self.hosts.lease_outbox(queue.group, id, ttl).await
    }

    /// The id that a local queue will give its next message: see [`QueueHosts::upcoming_id`].
    #[warren_env::boxed]
    pub async fn upcoming_message_id(&self, queue: &QueueTarget) -> Option<(u64, bool)> {
        self.hosts.upcoming_id(queue.group).await
    }

    /// The `timestamp` property of the first ready message, for those of these local queues that have one.
    #[warren_env::boxed]
    pub async fn head_timestamps(&self, groups: Vec<GroupId>) -> Vec<(GroupId, u64)> {
        self.heads(groups).await.into_iter().filter_map(|(group, head)| Some((group, head.timestamp?))).collect()
    }

    /// Describes the first ready message of each of these local queues that has one.
    #[warren_env::boxed]
    pub async fn heads(&self, groups: Vec<GroupId>) -> Vec<(GroupId, warren_queue_host::queue::Head)> {
        Arc::clone(&self.hosts).read_heads(groups).await
    }

    /// For each of these local queues, the cluster time since which one of the given messages waits for a consumer.
    #[warren_env::boxed]
    pub async fn waiting_since(&self, queues: Vec<(GroupId, Vec<Reference>)>) -> Vec<(GroupId, u64)> {
        Arc::clone(&self.hosts).waiting_since(queues).await
    }

    /// The cluster time of one message, given by its offset, of each of these streams.
    #[warren_env::boxed]
    pub async fn chunk_times(&self, offsets: Vec<(GroupId, u64)>) -> Vec<(GroupId, u64)> {
        self.hosts.chunk_times(offsets).await
    }

    /// A cursor over the messages that wait in a queue of this node.
    #[warren_env::boxed]
    pub async fn cursor(&self, queue: Arc<QueueTarget>) -> Result<Cursor, CursorError> {
        Cursor::open(Arc::clone(&self.hosts), Arc::clone(&self.router), queue).await
    }

    /// This node's state of a service that is built on the broker. The first call creates it.
    pub fn service<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        let mut services = self.services.lock();
        let found = services.iter().find_map(|service| Arc::clone(service).downcast::<T>().ok());
        found.unwrap_or_else(|| {
            let service = Arc::<T>::default();
            services.push(Arc::<T>::clone(&service));
            service
        })
    }

    /// The queues that this node's clients poll.
    pub fn polls(&self) -> &crate::moves::Polls {
        &self.polls
    }

    /// This node's counters.
    pub fn stats(&self) -> &Arc<Stats> {
        &self.router.stats
    }

    /// Reaches queues anywhere in the cluster.
    pub fn router(&self) -> &Arc<QueueRouter> {
        &self.router
    }

    /// Whether the user may open one more connection to the virtual host.
    #[warren_env::boxed]
    pub async fn admit_connection(&self, user: &str, vhost: &str) -> Result<Admission, BrokerError> {
        self.legacy.check_not_paused()?;
        self.sessions.budget().check_room_for_connection(self.connections.len())?;
        self.limits.admit_connection(user, vhost).await
    }

    /// Claims a client identifier within a virtual host. `None` if a connection of any node keeps it.
    pub async fn claim_client(
        &self,
        vhost: &str,
        client: &str,
        user: &str,
        on_conflict: OnConflict,
    ) -> Option<ClientClaim> {
        self.limits.claim_client(vhost, client, user, on_conflict).await
    }

    /// Whether the virtual host is at its connection limit. It reserves nothing, so it can precede a login.
    #[warren_env::boxed]
    pub async fn is_vhost_full(&self, vhost: &str) -> bool {
        self.limits.is_vhost_full(vhost).await
    }

    /// Whether the user's number of channels is limited, so that [`admit_channel`](Self::admit_channel) has to be
    /// asked.
    pub fn limits_channels_of(&self, user: &str) -> bool {
        self.limits.limits_channels_of(user)
    }

    /// Checks the user's channel limit. The new channel must be open already, so that it is counted.
    #[warren_env::boxed]
    pub async fn admit_channel(&self, user: &str) -> Result<(), BrokerError> {
        self.limits.admit_channel(user).await
    }

    /// The cluster as it was formed.
    pub fn cluster(&self) -> &Cluster {
        &self.member.cluster
    }
}
