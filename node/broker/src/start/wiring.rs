//! Wires the components together, each with what it needs.

use std::sync::Arc;

use warren_cluster::alarms::Alarms;
use warren_cluster::clock::ClusterClock;
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::membership::LocalMember;
use warren_cluster::metadata::Metadata;
use warren_cluster::peer_calls::PeerCalls;
use warren_cluster::tasks::Tasks;
use warren_env::time::Instant;
use warren_memory::intake::SpoolDirectory;
use warren_proto::ids::NodeId;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_queue_host::session::registry::Sessions;
use warren_raft::log_store::LogStore;
use warren_raft::transport::Transport;
use warren_replication::mirroring::Mirroring;
use warren_replication::placement::Placer;
use warren_replication::queue_supervisor::QueueSupervisor;
use warren_replication::relocation::Relocations;
use warren_replication::repair::Repairs;
use warren_replication::replicas::Replicas;

use super::Boot;
use crate::access;
use crate::access::Access;
use crate::config::NodeConfig;
use crate::connections::Connections;
use crate::forget::NodeRemoval;
use crate::limits::ConnectionLimits;
use crate::maintenance::Maintenance;
use crate::node::Broker;
use crate::operations::Topology;
use crate::operations::admin::Accounts;
use crate::operations::legacy::Legacy;
use crate::operations::policy::Parameters;
use crate::operations::reply_address::ReplyAddresses;
use crate::quota::Quotas;
use crate::uri_cipher::UriCipher;

impl Boot {
    /// Builds the broker and registers the remaining peer calls.
    pub(super) fn assemble(
        self,
        member: Arc<LocalMember>,
        hosts: Arc<QueueHosts>,
        router: Arc<QueueRouter>,
        stores: [Arc<dyn LogStore>; 2],
        quarantine: Arc<Quarantine>,
        repairs: Arc<Repairs>,
    ) -> Arc<Broker> {
        let Boot { config, identity, flags, transport, calls, clock, sessions, metadata, .. } = self;
        let directories = vec![config.data.clone(), config.queues_data.clone(), config.streams_data.clone()];
        let demand = super::stores::disk_demand(&stores, &hosts);
        let shared = Shared {
            me: sessions.node(),
            incarnation: identity.incarnation,
            connections: Arc::new(Connections::new(Arc::clone(&router.stats), Arc::clone(metadata.events()))),
            alarms: Arc::new(Alarms::new(transport.clone(), &config.name, config.alarms.clone(), directories, demand)),
            config: Arc::new(config),
            tasks: Arc::default(),
            metadata,
            flags,
            transport,
            sessions,
            member,
            hosts,
            router,
        };
        let broker = Arc::new(shared.into_broker(clock, stores, Arc::clone(&quarantine), repairs));

        // These two were built before the components that they call.
        broker.dead_letters().connect(Arc::downgrade(&broker.router), Arc::downgrade(&broker.hosts));
        broker.flags.connect(broker.metadata.clone(), broker.hosts.clone());

        super::stores::follow_disk_limit(&broker, &quarantine);
        register_calls(&broker, &calls);
        broker
    }
}

/// From here on, other nodes can call the components.
fn register_calls(broker: &Arc<Broker>, calls: &Arc<PeerCalls>) {
    broker.member.register_calls(calls);
    broker.metadata.register_calls(calls);
    broker.router.history.register_calls(calls);
    broker.limits.register_calls(calls);
    broker.quotas.register_calls(calls);
    broker.metadata.events().deletions.register_calls(calls);
    broker.replicas.register_member_calls(calls);
    broker.relocations.register_placement_calls(calls);
    broker.mirroring.register_calls(calls);
    broker.reply_addresses.register_reply_calls(calls);
    broker.register_browse_calls(calls);
    broker.register_argument_calls(calls);
    broker.register_backlog_call(calls);
    crate::secret_rotation::register_calls(broker, calls);
    broker.register_eviction_calls(calls);
    #[cfg(feature = "test-service")]
    broker.transport.on_test(Arc::new(crate::test_service::TestService::new(broker)));
}

/// The lower layers, from which each of the broker's services takes what it needs.
struct Shared {
    config: Arc<NodeConfig>,
    me: NodeId,
    incarnation: u64,
    metadata: Metadata,
    flags: Arc<FeatureFlags>,
    transport: Transport,
    sessions: Arc<Sessions>,
    connections: Arc<Connections>,
    member: Arc<LocalMember>,
    hosts: Arc<QueueHosts>,
    router: Arc<QueueRouter>,
    alarms: Arc<Alarms>,
    tasks: Arc<Tasks>,
}

impl Shared {
    fn into_broker(
        self,
        clock: Arc<ClusterClock>,
        stores: [Arc<dyn LogStore>; 2],
        quarantine: Arc<Quarantine>,
        repairs: Arc<Repairs>,
    ) -> Broker {
        // A service holds only those that were built before it, so there is no cycle of references.
        let accounts = self.accounts();
        let access = self.access(&accounts);
        let legacy = self.legacy();

        let Shared { hosts, config, flags, transport, router, alarms, .. } = &self;
        let replication = &Arc::new(config.replication());
        let placer = Arc::new(Placer::new(hosts, replication, flags));
        let maintenance = self.maintenance(&placer);
        let may_have_diverged = {
            let legacy = Arc::clone(&legacy);
            move || !legacy.nodes_out_of_sync().is_empty()
        };
        let replicas = Arc::new(Replicas::new(hosts, replication, transport, router, &placer, may_have_diverged));
        let supervisor = Arc::new(QueueSupervisor::new(hosts, replication, alarms, &quarantine, &replicas));
        let mirroring = Arc::new(Mirroring::new(hosts, replication, router, alarms, &quarantine, &placer, &replicas));
        let store = &quarantine.store;
        let relocations =
            Arc::new(Relocations::new(hosts, store, transport, router, alarms, &placer, &replicas, &mirroring));
        let topology = self.topology(&access, &accounts, &placer);
        let spools = self.spools();
        self.sessions.set_spools(Arc::clone(&spools));
        let quotas = Arc::<Quotas>::default();
        router.closed_channels.set_pressure(quotas.backlog_pressure(alarms));

        Broker {
            parameters: self.parameters(),
            node_removal: self.node_removal(&topology),
            reply_addresses: self.reply_addresses(),
            limits: self.limits(),
            spools,
            access,
            accounts,
            maintenance,
            legacy,
            placer,
            replicas,
            supervisor,
            mirroring,
            relocations,
            topology,

            plugins: tokio::sync::watch::Sender::new(self.config.plugins),
            started: Instant::now(),
            quotas,
            services: parking_lot::Mutex::default(),
            polls: crate::moves::Polls::default(),
            settings_locks: crate::changes::SettingsLocks::default(),
            waiting_definitions: parking_lot::Mutex::default(),

            queue_transport: Arc::clone(&self.hosts.queue_transport),
            queues: self.hosts.quorum.clone(),
            classic: Arc::clone(&self.hosts.classic),
            config: self.config,
            me: self.me,
            incarnation: self.incarnation,
            metadata: self.metadata,
            flags: self.flags,
            transport: self.transport,
            sessions: self.sessions,
            connections: self.connections,
            member: self.member,
            hosts: self.hosts,
            router: self.router,
            alarms: self.alarms,
            tasks: self.tasks,
            clock,
            stores,
            repairs,
        }
    }

    fn limits(&self) -> Arc<ConnectionLimits> {
        let connections = Arc::clone(&self.connections);
        Arc::new(ConnectionLimits::new(self.me, self.metadata.clone(), self.transport.clone(), connections))
    }

    fn spools(&self) -> Arc<SpoolDirectory> {
        let parent = self.config.queues_data.clone();
        let alarms = Arc::downgrade(&self.alarms);
        Arc::new(SpoolDirectory::new(&self.config.queues_data, move || {
            // Measure the free space anew, since the disk alarm's last measurement can be seconds old.
            let Some(stats) = alarms.upgrade().map(|alarms| alarms.stats()) else { return Ok(0) };
            Ok(stats.disk_above_limit(warren_files::free_space(&parent)?))
        }))
    }

    fn access(&self, accounts: &Arc<Accounts>) -> Arc<Access> {
        Arc::new(Access {
            config: Arc::clone(&self.config),
            metadata: self.metadata.clone(),
            stats: Arc::clone(&self.router.stats),
            passwords: Arc::clone(&accounts.passwords),
            rehashes: access::Rehashes::new(Arc::clone(accounts)),
            decoy_user: access::decoy_user(),
        })
    }

    fn accounts(&self) -> Arc<Accounts> {
        Arc::new(Accounts {
            passwords: Arc::default(),
            config: Arc::clone(&self.config),
            metadata: self.metadata.clone(),
            flags: Arc::clone(&self.flags),
        })
    }

    fn parameters(&self) -> Arc<Parameters> {
        let uri_cipher = UriCipher::new(&self.config.secret, self.config.previous_secret.as_deref());
        uri_cipher.set_uses_previous(self.config.accepted_previous_secret().is_some());
        Arc::new(Parameters {
            config: Arc::clone(&self.config),
            metadata: self.metadata.clone(),
            flags: Arc::clone(&self.flags),
            uri_cipher: Arc::new(uri_cipher),
            extension: Default::default(),
        })
    }

    fn maintenance(&self, placer: &Arc<Placer>) -> Arc<Maintenance> {
        Arc::new(Maintenance {
            config: Arc::clone(&self.config),
            me: self.me,
            metadata: self.metadata.clone(),
            queue_transport: Arc::clone(&self.hosts.queue_transport),
            queues: self.hosts.quorum.clone(),
            placer: Arc::clone(placer),
            drained: Default::default(),
            announced_stop: Default::default(),
            is_expected_back: Default::default(),
        })
    }

    fn legacy(&self) -> Arc<Legacy> {
        Arc::new(Legacy {
            config: Arc::clone(&self.config),
            metadata: self.metadata.clone(),
            flags: Arc::clone(&self.flags),
            transport: self.transport.clone(),
            member: Arc::clone(&self.member),
            alarms: Arc::clone(&self.alarms),
            tasks: Arc::clone(&self.tasks),
            sessions: Arc::clone(&self.sessions),
            service: Default::default(),
        })
    }

    fn topology(&self, access: &Arc<Access>, accounts: &Arc<Accounts>, placer: &Arc<Placer>) -> Arc<Topology> {
        Arc::new(Topology {
            config: Arc::clone(&self.config),
            me: self.me,
            metadata: self.metadata.clone(),
            flags: Arc::clone(&self.flags),
            sessions: Arc::clone(&self.sessions),
            connections: Arc::clone(&self.connections),
            queue_transport: Arc::clone(&self.hosts.queue_transport),
            router: Arc::clone(&self.router),
            hosts: Arc::clone(&self.hosts),
            classic: Arc::clone(&self.hosts.classic),
            stats: Arc::clone(&self.router.stats),
            exclusive: Default::default(),
            access: Arc::clone(access),
            accounts: Arc::clone(accounts),
            alarms: Arc::clone(&self.alarms),
            placer: Arc::clone(placer),
        })
    }

    fn node_removal(&self, topology: &Arc<Topology>) -> Arc<NodeRemoval> {
        Arc::new(NodeRemoval {
            config: Arc::clone(&self.config),
            metadata: self.metadata.clone(),
            transport: self.transport.clone(),
            queue_transport: Arc::clone(&self.hosts.queue_transport),
            queues: self.hosts.quorum.clone(),
            topology: Arc::clone(topology),
        })
    }

    fn reply_addresses(&self) -> Arc<ReplyAddresses> {
        Arc::new(ReplyAddresses {
            metadata: self.metadata.clone(),
            transport: self.transport.clone(),
            sessions: Arc::clone(&self.sessions),
            router: Arc::clone(&self.router),
        })
    }
}
