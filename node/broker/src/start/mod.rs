//! Boot and shutdown: builds the components in order and wires them together.

mod background;
mod disks;
mod error;
mod group_metadata;
mod lossy_policies;
mod membership;
mod peers;
mod queues;
mod raft;
mod seed;
#[cfg(feature = "simulation")]
pub mod simulation;
mod stores;
mod voter;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use warren_env::random;
use warren_env::time::Instant;
use warren_memory::budget::Budget;
use warren_proto::ids::NodeId;
use warren_queues::quorum::Config;
use warren_raft::transport::{CallHandler, CallTarget, Introduction, Suspicion, Transport, TransportConfig};
use warren_replication::repair::Repairs;
use warren_replication::replicas::orders;

pub use error::StartError;
pub use lossy_policies::LossyPolicy;
pub use voter::LeavingVoter;

use crate::config::NodeConfig;
use crate::limits;
use crate::node::Broker;
use warren_cluster::alarms;
use warren_cluster::clock::ClusterClock;
use warren_cluster::feature_flags::{FeatureFlags, FlagsError};
use warren_cluster::membership::callers::Callers;
use warren_cluster::membership::fence::{self, Fence};
use warren_cluster::membership::formation::Peer;
use warren_cluster::membership::hello::HelloService;
use warren_cluster::membership::identity_file::NodeIdentity;
use warren_cluster::membership::{contacts, formation, removal};
use warren_cluster::metadata::{Metadata, visibility};
use warren_cluster::peer_calls::PeerCalls;
use warren_queue_host::queue::classic;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_queue_host::session::registry::{CloseReason, Sessions};

/// Copies of the metadata that a snapshot makes: encoded, in a write batch, and in the memtable.
const SNAPSHOT_COPIES: u64 = 3;

/// How long shutdown waits for a feature flag change that this node coordinates.
const FLAG_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long shutdown waits for client connections to close while no metadata write completes. Their commits
/// finish first.
const CLOSE_TIMEOUT: Duration = CloseReason::TIMEOUT;

/// The boot phase in which a node without data waits to form or join a cluster, possibly for ever.
pub const DISCOVERY_PHASE: &str = "looking for the cluster";

/// Receives the name of each boot phase.
pub type Progress = Arc<dyn Fn(&str) + Send + Sync>;

impl Broker {
    /// Opens the databases, joins or forms the cluster, and waits until the metadata can be read. Client listeners may
    /// be opened once this returns. `admin` handles management calls from the start.
    #[warren_env::boxed]
    pub async fn start(
        config: NodeConfig,
        admin: Arc<dyn CallHandler>,
        progress: Progress,
    ) -> Result<Arc<Broker>, StartError> {
        let boot = Boot::open_peer_port(config, admin, None)?;
        // This comes before the databases are opened, so that the previous release can still start on them.
        boot.flags.check_peers_are_ready(&boot.transport, &boot.known_peers()).await?;
        let Recovered { broker, changes, reports, corruption, lost_writes } = Self::recover(boot, &progress).await?;

        progress(if broker.metadata.is_legacy() {
            "waiting for the legacy tables"
        } else {
            "waiting for a metadata leader"
        });
        membership::wait_for_metadata(&broker).await?;
        broker.clock.settle(&broker.metadata).await;
        // Queues take their settings from the policies once the metadata is marked as current.
        broker.check_gained_policies()?;
        broker.metadata.set_current();

        classic::report_corruption(&corruption, &broker.metadata, broker.me);
        broker.hosts.streams.report_incomplete(&broker.queues);
        broker.supervisor.report_incomplete();
        if lost_writes {
            stores::report_lost_writes(&broker.metadata, broker.me);
        }

        broker.write_boot_metadata().await?;
        background::save_peer_addresses(&broker);
        broker.flags.end_join();

        progress("starting queues");
        let leftovers = broker.topology.delete_own_dead_queues().await;
        progress("comparing feature flags");
        broker.flags.agree().await?;
        broker.tasks.spawn("feature flags", Arc::clone(&broker.flags), FeatureFlags::look_after);

        progress("starting queues");
        broker.classic.serve(leftovers.iter().copied());
        broker.supervisor.compare_queues(false).await;
        Arc::clone(&broker.router.history).load().await;
        broker.dead_letters().start();
        background::spawn(&broker, changes, reports, leftovers);
        crate::announce::start(&broker).await;

        let metadata = broker.metadata.clone();
        let reserve = move || SNAPSHOT_COPIES * metadata.projections().peek().size().bytes;
        alarms::start(&broker.alarms, broker.sessions.budget().exhaustion.clone(), reserve, &broker.tasks).await;
        broker.metadata.show_to_others(broker.transport.clone(), broker.config.metadata.visibility_wait);
        broker.tasks.spawn("metadata lag", broker.metadata.clone(), Metadata::watch_lag);
        progress("running");
        Ok(broker)
    }

    /// Opens the databases and joins the cluster. The Raft members vote from then on.
    async fn recover(mut boot: Boot, progress: &Progress) -> Result<Recovered, StartError> {
        progress("recovering");
        // Get the cluster time from the peers now, before any member on this node can lead a group and timestamp its
        // entries.
        let (stores, ()) = tokio::join!(stores::open(&boot.config, boot.sessions.budget()), boot.ask_for_the_time());
        let (meta_store, queue_store) = stores?;
        stores::follow_release(&*queue_store, &boot.flags);
        let lost_writes = queue_store.has_lost_writes();

        let vanished = stores::classic_store_vanished(&boot.identity, &boot.config, &boot.flags);
        let classic_store = stores::open_classic(&boot.config, boot.sessions.budget()).await?;
        let mut corruption = classic_store.0.corruption().clone();
        corruption.unattributed |= vanished && !corruption.exact;

        let quarantine =
            Arc::new(Quarantine::new(Arc::clone(&queue_store), boot.config.queues_data.join("quarantine")));
        let (supervisor, changes) = mpsc::unbounded_channel();
        // Register the observer before the metadata log is replayed, so that the supervisor sees every deletion in that
        // log.
        boot.metadata.observe(Arc::new(warren_replication::queue_supervisor::Changes(supervisor.clone())));
        let repairs = Arc::new(Repairs::new(Arc::clone(&quarantine), supervisor));
        repairs.register_calls(&boot.calls);
        stores::watch_corruption(&*meta_store, &*queue_store, &repairs);

        let meta_host = raft::start_metadata_host(&boot, meta_store.clone())?;
        let (hosts, reports) = queues::start_hosts(&boot, queue_store.clone(), classic_store, &quarantine)?;
        boot.metadata.connect(meta_host.clone(), boot.transport.clone());
        let router = queues::connect(&boot, &hosts);
        raft::receive_frames(&boot.transport, &meta_host, &hosts);
        disks::compare(&boot, meta_host.disk(), &hosts);

        progress(DISCOVERY_PHASE);
        let member = membership::join(&mut boot, &meta_host).await?;
        boot.clock.joined(member.cluster.id);
        let calls = Arc::clone(&boot.calls);
        let broker = boot.assemble(member, hosts, router, [meta_store, queue_store], quarantine, repairs);
        background::follow_peers(&broker);
        background::keep_time(&broker);
        broker.legacy.start_legacy_store(&calls).await?;
        Ok(Recovered { broker, changes, reports, corruption, lost_writes })
    }

    /// Stops gracefully: closes client connections, transfers leadership and closes the databases. `timeout` is how long
    /// the caller will wait for that.
    #[warren_env::boxed]
    pub async fn shutdown(&self, timeout: Duration) {
        if tokio::time::timeout(FLAG_CHANGE_TIMEOUT, self.flags.controller().idle()).await.is_err() {
            tracing::warn!("stopping during a feature flag change; the other nodes will resolve it");
        }

        self.router.announce_stop().await;
        // The other half is left for the queues, which have messages to pass on and to store.
        self.close_connections(CLOSE_TIMEOUT.max(timeout / 2)).await;
        let _ = tokio::time::timeout(timeout / 4, self.router.await_backlogs(Duration::ZERO)).await;
        if let backlogs @ 1.. = self.router.closed_channels.backlog_count() {
            tracing::warn!(backlogs, "stopping with publishes of closed channels that their queues have not taken");
        }

        self.dead_letters().drain().await;
        self.hosts.announce_drained().await;
        Arc::clone(&self.router.history).stop().await;

        // The restart is announced last, because the peers hold their publishes back from then on.
        if self.maintenance.is_expected_back() {
            self.router.announce_restart().await;
        }
        self.stop_hosts().await;
        self.transport.shutdown().await;
    }

    /// Closes all client connections. A crowd's wills take turns at the metadata, and exist nowhere else, so the wait
    /// goes on up to `limit` while writes complete.
    async fn close_connections(&self, limit: Duration) {
        let began = Instant::now();
        self.sessions.stop();

        while let connections @ 1.. = self.sessions.connection_count() {
            if self.metadata.last_progress(began).elapsed() >= CLOSE_TIMEOUT {
                return;
            }
            if began.elapsed() >= limit {
                tracing::warn!(connections, "stopping before all connections have closed; raise shutdown.timeout");
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops the queues, the metadata and the background tasks.
    async fn stop_hosts(&self) {
        let queues = Arc::clone(&self.hosts);
        let metadata = self.metadata.host().cloned();
        let stores = self.stores.clone();
        let ended = warren_env::blocking::spawn(move || {
            queues.shutdown();
            if let Some(metadata) = metadata {
                metadata.shutdown();
            }
            stores.iter().for_each(|store| store.note_stop());
        });
        if let Err(error) = ended.await {
            tracing::error!(%error, "failed to stop Raft hosts cleanly");
        }
        self.tasks.shutdown().await;
        self.clock.save().await;
    }
}

/// A broker whose metadata is not current yet, and what has to wait until it is.
struct Recovered {
    broker: Arc<Broker>,
    changes: mpsc::UnboundedReceiver<warren_replication::queue_supervisor::QueueChange>,
    reports: queues::QueueReports,
    corruption: warren_classic_store::Corruption,
    lost_writes: bool,
}

/// The components that exist before any database is open.
struct Boot {
    config: NodeConfig,
    identity: NodeIdentity,
    flags: Arc<FeatureFlags>,
    transport: Transport,
    calls: Arc<PeerCalls>,
    hello: Arc<HelloService>,
    callers: Arc<Callers>,
    fence: Arc<Fence>,
    clock: Arc<ClusterClock>,
    sessions: Arc<Sessions>,
    metadata: Metadata,
    disk: Arc<warren_raft::disk::DiskHealth>,
}

impl Boot {
    /// Takes over `open` if the process listens on the port already.
    fn open_peer_port(
        config: NodeConfig,
        admin: Arc<dyn CallHandler>,
        open: Option<Transport>,
    ) -> Result<Self, StartError> {
        let me = NodeId::of_name(&config.name);
        let mut identity = NodeIdentity::load_or_create(&config.data, &config.name)?;
        fence::check(&config.data)?;
        stores::check_databases(&mut identity, &config)?;
        let flags = Arc::new(open_flags(&identity, &config)?);

        let own = Peer { name: config.name.clone(), address: config.peer_address.clone() };
        let callers = Arc::new(Callers::new(Arc::clone(&flags) as Arc<dyn Introduction>, own));
        let fence = Arc::new(Fence::new(Arc::clone(&callers) as Arc<dyn Introduction>, &identity, &config.data));
        let budget = config.budget();
        #[cfg(feature = "simulation")]
        let budget = simulation::tune(budget);
        let settings = TransportConfig {
            me,
            name: config.name.clone(),
            incarnation: identity.incarnation,
            listen: config.peer_listen,
            unix_socket: config.admin_socket.clone(),
            secret: config.secret.clone(),
            previous_secret: config.accepted_previous_secret().cloned(),
            tls: config.peer_tls.clone(),
            encryption: config.peer_encryption,
            suspicion: Suspicion { net_ticktime: config.net_ticktime, ..Suspicion::default() },
            receive_window: budget.receive_window(),
            introduction: Some(Arc::clone(&fence) as Arc<dyn Introduction>),
        };
        let transport = open.map_or_else(|| Transport::start(settings), Ok)?;
        callers.port_opened();
        flags.set_transport(&transport);

        let calls = Arc::new(PeerCalls::new(admin));
        calls.reserve(&[formation::JOIN.name(), removal::MEMBERSHIP_STATUS.name(), orders::ORDER.name()]);
        calls.reserve(&[visibility::APPLIED.name(), visibility::ANNOUNCE.name(), limits::USED.name()]);
        flags.register_calls(&calls);
        let founder = config.discovery.founder(&config.name, &config.peers);
        let hello = HelloService::register(&identity, founder, Arc::clone(&flags), &calls);
        let cluster = identity.cluster.as_ref().map(|cluster| cluster.id);
        let clock = ClusterClock::open(config.data.clone(), cluster, transport.clone(), &calls);
        transport.on_call(calls.clone());

        let sessions = Arc::new(Sessions::new(me, random::id()).with_budget(budget));
        transport.limit_waiting(sessions.budget().peer_lanes());
        let mut queue_defaults = Config::default();
        if let Some(timeout) = config.queues.consumer_disconnected_timeout {
            queue_defaults.consumer_disconnected_timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        }
        let metadata = Metadata::new(me, sessions.incarnation(), config.metadata.limits, queue_defaults);
        transport.set_marks(metadata.marks());
        Ok(Boot {
            config,
            identity,
            flags,
            transport,
            calls,
            hello,
            callers,
            fence,
            clock,
            sessions,
            metadata,
            disk: Arc::default(),
        })
    }

    /// The other nodes, as this node last saved them.
    fn known_peers(&self) -> Vec<Peer> {
        let known = contacts::configured_first(contacts::contacts(&self.config.data), &self.config.peers);
        known.into_iter().filter(|peer| peer.name != self.config.name).collect()
    }

    async fn ask_for_the_time(&self) {
        let others: Vec<_> = self.known_peers().into_iter().map(|peer| CallTarget::Address(peer.address)).collect();
        self.clock.compare(others).await;
    }
}

impl NodeConfig {
    /// An unused memory budget of the size that these settings give.
    pub fn budget(&self) -> Budget {
        let watermark = self.alarms.watermark();
        let bytes = self.alarms.budget.unwrap_or_else(|| Budget::default_size(watermark, raft::shards(self.shards)));
        if bytes > watermark / 2 {
            tracing::warn!(
                bytes,
                watermark,
                "memory budget exceeds half the watermark; caches alone may set the alarm"
            );
        }
        Budget::new(bytes).with_watermark(watermark)
    }
}

fn open_flags(identity: &NodeIdentity, config: &NodeConfig) -> Result<FeatureFlags, FlagsError> {
    let alone = membership::is_alone(identity, config);
    let belongs = identity.cluster.is_some();
    FeatureFlags::open(&config.name, &config.data, config.queues.machine_version.0, &config.flags, belongs, alone)
}
