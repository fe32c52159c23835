//! The broker's settings. Boot hands each component the part that it needs.
//!
//! The `warren` binary fills these structs from its configuration keys. The simulation uses their `Default` values,
//! which a test of the binary compares with the defaults of the keys.

mod defaults;
pub(crate) mod loopback;
mod metadata;
pub(crate) mod passwords;
mod queues;
pub(crate) mod vhost_defaults;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use warren_cluster::alarms::AlarmSettings;
use warren_cluster::feature_flags::FlagSettings;
use warren_cluster::membership::formation::Peer;
use warren_replication::ReplicationConfig;

pub use defaults::{DEFAULT_PASSWORD, Defaults};
pub use metadata::MetadataSettings;
pub use queues::QueueSettings;

/// Limits on what clients may create; `None` is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// Virtual hosts of the cluster (`vhost_max`).
    pub vhosts: Option<usize>,
    /// Queues of the cluster (`cluster_queue_limit`).
    pub queues: Option<usize>,
    /// Exchanges of the cluster, those that every virtual host has included (`cluster_exchange_limit`).
    pub exchanges: Option<usize>,
    /// Bytes of a policy's name (`policies.max_name_length`).
    pub policy_name: Option<usize>,
    /// Bytes of a policy's definition as JSON (`policies.max_definition_size`).
    pub policy_definition: Option<usize>,
    /// Bytes of a global parameter's name (`runtime_parameters.global.max_name_length`).
    pub global_parameter_name: Option<usize>,
}

/// What a node needs to know to start, read once from the configuration.
#[derive(Debug, Clone, warren_env::SendSync)]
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
    /// Where local commands reach the node.
    pub admin_socket: Option<PathBuf>,
    /// Where the peer port listens.
    pub peer_listen: SocketAddr,
    /// `host:port` under which other nodes reach it.
    pub peer_address: String,
    /// The cluster's shared secret.
    pub secret: Bytes,
    /// The previous secret, which decrypts stored URIs.
    pub previous_secret: Option<Bytes>,
    /// Whether the previous secret opens links too.
    pub accept_previous_secret: bool,
    /// Certificates for mutual TLS between nodes.
    pub peer_tls: Option<warren_net::PeerTls>,
    /// How connections without certificates are protected between hosts.
    pub peer_encryption: warren_raft::transport::Encryption,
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
    /// The metadata store.
    pub metadata: MetadataSettings,
    /// Queues and their consumers.
    pub queues: QueueSettings,
    /// What a new cluster and a new virtual host begin with.
    pub defaults: Defaults,
    /// A peer that is silent for this long counts as gone.
    pub net_ticktime: Duration,
    /// A write to disk that takes longer costs the node its leaderships; six times that ends the process.
    pub disk_stall: Duration,
    /// Bytes a second that the scrubber reads; 0 turns it off.
    pub scrub_rate: u64,
    /// Whether every drain declares that the node's next orderly stop is a restart.
    pub drain_announces_restart: bool,
    /// Delay between two attempts to find the cluster.
    pub discovery_pause: Duration,
    /// Limits on what clients may create.
    pub limits: Limits,
    /// The most parameters that a component may have in the cluster.
    pub parameter_limits: Vec<(String, u64)>,
    /// Largest value of a global parameter, in bytes of JSON.
    pub max_global_parameter_size: Option<u64>,
    /// Types of which no new queue may be declared through this node.
    pub disabled_queue_types: Vec<String>,
    /// Feature flags and deprecated features.
    pub flags: FlagSettings,
    /// Whether definitions are imported at boot: then a new cluster begins without the default user and virtual host.
    pub loads_definitions: bool,
    /// Nodes that the cluster is meant to have: queues and bindings of definitions wait for them.
    pub target_cluster_size: usize,
    /// Rules for new passwords.
    pub passwords: passwords::PasswordPolicy,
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
    /// Who may log in from loopback addresses only.
    pub loopback: loopback::LoopbackPolicy,
    /// Whether authentication attempts are also counted by address and user.
    pub track_login_sources: bool,
    /// Raft shards for queue groups; 0 = one per core, as far as the memory budget allows.
    pub shards: usize,
    /// The most client connections that this node accepts.
    pub max_connections: Option<usize>,
    /// The thresholds of the memory and disk alarms.
    pub alarms: AlarmSettings,
}

impl NodeConfig {
    /// The settings that concern replicas.
    pub(crate) fn replication(&self) -> ReplicationConfig {
        ReplicationConfig {
            name: self.name.clone(),
            queues_data: self.queues_data.clone(),
            target_cluster_size: self.target_cluster_size,
            disabled_queue_types: self.disabled_queue_types.clone(),
            initial_cluster_size: self.queues.initial_cluster_size,
            classic_replicas: self.queues.classic_replicas,
            member_placement_tag: self.queues.member_placement_tag.clone(),
            reconciliation: self.queues.reconciliation.clone(),
        }
    }
}
