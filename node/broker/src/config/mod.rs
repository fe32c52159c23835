//! The broker's settings. Boot hands each component the part that it needs.

pub(crate) mod passwords;
pub(crate) mod vhost_defaults;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use warren_cluster::alarms::AlarmSettings;
use warren_cluster::feature_flags::FlagSettings;
use warren_cluster::legacy_store::LegacySettings;
use warren_cluster::membership::formation::Peer;
use warren_cluster::metadata::WriteLimits;
use warren_cluster::policy::LeaderLocator;
use warren_metastore::records::QueueKind;
use warren_proto::ids::MachineVersion;

use crate::fault_injection::FaultInjection;
use vhost_defaults::VhostDefaults;

/// Limits on what clients may create; `None` is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// Virtual hosts of the cluster (`vhost_max`).
    pub vhosts: Option<usize>,
    /// Queues of the cluster (`cluster_queue_limit`).
    pub queues: Option<usize>,
    /// Exchanges of the cluster, those that every virtual host has included (`cluster_exchange_limit`).
    pub exchanges: Option<usize>,
}

/// Continuous membership reconciliation (`quorum_queue.continuous_membership_reconciliation`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconciliation {
    /// Whether reconciliation runs.
    pub enabled: bool,
    /// The number of members that every quorum queue should have. A higher `x-quorum-target-group-size` or
    /// `target-group-size` of a queue overrides it.
    pub target_size: Option<usize>,
    /// Whether members on nodes that left the cluster are removed.
    pub auto_remove: bool,
    /// Time between two rounds.
    pub interval: Duration,
    /// Delay of the round that a change triggers, such as a new node or queue.
    pub trigger_interval: Duration,
}

impl Default for Reconciliation {
    fn default() -> Self {
        Reconciliation {
            enabled: false,
            target_size: None,
            auto_remove: false,
            interval: Duration::from_secs(3600),
            trigger_interval: Duration::from_secs(10),
        }
    }
}

/// What a node needs to know to start, read once from the configuration.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// `name@host`.
    pub name: String,
    /// The plugins that are enabled at boot.
    pub plugins: crate::plugins::Plugins,
    /// `<data_dir>/<node name>`; exists, and is locked by the caller.
    pub data: PathBuf,
    /// Where the databases of queue groups live; `data` if not moved (`raft.data_dir`).
    pub queues_data: PathBuf,
    /// The parent of the `streams` directory; `queues_data` if not moved (`stream.data_dir`).
    pub streams_data: PathBuf,
    /// Where the peer port listens.
    pub peer_listen: SocketAddr,
    /// `host:port` under which other nodes reach it.
    pub peer_address: String,
    /// The cluster's shared secret.
    pub secret: Bytes,
    /// The previous secret, which only decrypts stored URIs.
    pub previous_secret: Option<Bytes>,
    /// Mutual TLS between nodes.
    pub peer_tls: Option<warren_net::PeerTls>,
    /// The nodes of the cluster as configured, this one included; empty = a cluster of one.
    pub peers: Vec<Peer>,
    /// How the peers were discovered.
    pub discovery: warren_cluster::membership::discovery::Discovery,
    /// Name of the cluster, if configured.
    pub cluster_name: Option<String>,
    /// The cluster's labels (`cluster_tags`).
    pub cluster_tags: BTreeMap<String, String>,
    /// This node's labels (`node_tags`).
    pub node_tags: BTreeMap<String, String>,
    /// How long metadata writes wait for a majority.
    pub metadata_limits: WriteLimits,
    /// How long the reply to a metadata write waits for other nodes to have seen it; zero: not at all.
    pub visibility_wait: Duration,
    /// Used while `khepri_db` is disabled.
    pub legacy: LegacySettings,
    /// How long to wait for a metadata leader at boot.
    pub leader_wait: Duration,
    /// A voter of the metadata group that is unreachable for this long is replaced by a non-voter, if there is one.
    pub voter_replacement: Duration,
    /// A peer that is silent for this long counts as gone.
    pub net_ticktime: Duration,
    /// Commands of the metadata group between two snapshots.
    pub metadata_snapshot_interval: u64,
    /// A write to disk that takes longer costs the node its leaderships; six times that ends the process.
    pub disk_stall: Duration,
    /// Bytes a second that the scrubber reads; 0 turns it off.
    pub scrub_rate: u64,
    /// Delay between two attempts to find the cluster.
    pub discovery_pause: Duration,
    /// Where a new quorum queue's leader is placed unless its arguments say otherwise.
    pub leader_locator: LeaderLocator,
    /// Limits on what clients may create.
    pub limits: Limits,
    /// The most parameters that a component may have in the cluster.
    pub parameter_limits: Vec<(String, u64)>,
    /// Largest value of a global parameter, in bytes of JSON.
    pub max_global_parameter_size: Option<u64>,
    /// Types of which no new queue may be declared through this node.
    pub disabled_queue_types: Vec<String>,
    /// The newest machine version of quorum queues that this node supports.
    pub machine_version: MachineVersion,
    /// Feature flags and deprecated features.
    pub flags: FlagSettings,
    /// Whether and how quorum queues get the members that they lack.
    pub reconciliation: Reconciliation,
    /// The default of how long a quorum queue's consumer may hold a message, in ms.
    pub consumer_timeout_ms: Option<u64>,
    /// How long a consumer keeps its messages while its node is unreachable, in ms, where its queue does not say.
    /// `None` stands for a minute, or until the node is evicted if that is sooner.
    pub consumer_disconnected_timeout_ms: Option<u64>,
    /// The most unconfirmed dead letters that one queue may have in flight.
    pub dead_letter_prefetch: u32,
    /// Delay before a dead letter that was refused or unroutable is sent again.
    pub dead_letter_retry: Duration,
    /// Members of a new quorum queue.
    pub quorum_size: u32,
    /// The node tag over whose values replicas are spread, where neither a policy nor an argument names one.
    pub member_placement_tag: Option<String>,
    /// Whether a quorum queue may be declared again as a classic one.
    pub relaxed_redeclaration: bool,
    /// The priority mode of quorum queues without `x-priority-mode`.
    pub default_priority_mode: crate::PriorityMode,
    /// Whether classic queues sync a persistent message before they confirm it.
    pub classic_fsync: bool,
    /// Queue type where neither the client nor the vhost names one.
    pub default_queue_type: QueueKind,
    /// Whether definitions are imported at boot: then a new cluster begins without the default user and virtual host.
    pub loads_definitions: bool,
    /// Nodes that the cluster is meant to have: queues and bindings of definitions wait for them.
    pub target_cluster_size: usize,
    /// Created on first boot.
    pub default_vhost: String,
    /// Created on first boot.
    pub default_user: String,
    /// Its password.
    pub default_pass: String,
    /// Rules for new passwords.
    pub passwords: passwords::PasswordPolicy,
    /// The default user's tags.
    pub default_user_tags: Vec<String>,
    /// The default user's permissions: configure, write, read.
    pub default_permissions: [String; 3],
    /// What new virtual hosts get.
    pub vhost_defaults: VhostDefaults,
    /// The virtual host of the event exchange.
    pub event_vhost: String,
    /// What messages are stamped with.
    pub interceptors: crate::Interceptors,
    /// What is counted and sampled.
    pub statistics: warren_queue_host::stats::StatsSettings,
    /// Who authenticates and authorises clients.
    pub auth_backends: warren_auth::Chain,
    /// Replaces `auth_backends` for the HTTP API and metrics.
    pub http_auth_backends: Option<warren_auth::Chain>,
    /// Users who may log in from loopback addresses only.
    pub loopback_users: Vec<String>,
    /// Whether authentication attempts are also counted by address and user.
    pub track_login_sources: bool,
    /// Raft shards for queue groups; 0 = one per core, as far as the memory budget allows.
    pub shards: usize,
    /// The most client connections that this node accepts.
    pub max_connections: Option<usize>,
    /// The thresholds of the memory and disk alarms.
    pub alarms: AlarmSettings,
    /// Injected faults; none outside test builds.
    pub faults: FaultInjection,
}
