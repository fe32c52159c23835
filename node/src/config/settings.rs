//! The typed settings: read once at boot, then passed to whoever needs a part of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::management::Management;
use super::tls::Tls;
use super::value::Listen;

pub use warren_broker::LeaderLocator;
pub use warren_broker::alarms::{DiskLimit, MemoryLimit};
use warren_broker::{Defaults, MetadataSettings, QueueSettings};

/// Everything that a node's configuration says.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Listeners for clients.
    pub listeners: Listeners,
    /// TLS for clients and between nodes.
    pub tls: Tls,
    /// The HTTP API and the web UI.
    pub management: Management,
    /// The metrics endpoint.
    pub prometheus: super::prometheus::Prometheus,
    /// `message_interceptors.*`.
    pub interceptors: warren_broker::Interceptors,
    /// `event_exchange.vhost`.
    pub event_vhost: Option<String>,
    /// What is counted and sampled.
    pub statistics: warren_broker::stats::StatsSettings,
    /// What connections negotiate. The keys are those of AMQP 0-9-1, and the other protocols take some of them over.
    pub handshake: Handshake,
    /// What each protocol has of its own.
    pub frontends: crate::frontends::Settings,
    /// Shovels and federation.
    pub shovel: warren_shovel::Settings,
    /// Scheduled backups.
    pub backup: warren_backup::schedule::Settings,
    /// Limits on what clients may do.
    pub limits: Limits,
    /// What a blank node creates at its first boot.
    pub defaults: Defaults,
    /// Rules for new passwords.
    pub passwords: warren_broker::PasswordPolicy,
    /// Whether a node that has lost its data refuses to start.
    pub prevent_startup_if_reset: bool,
    /// Definitions that are imported at boot.
    pub definitions: Definitions,
    /// How clients log in.
    pub auth: Auth,
    /// How a blank node finds its cluster.
    pub cluster: Cluster,
    /// The metadata group.
    pub metadata: MetadataSettings,
    /// Queues.
    pub queues: QueueSettings,
    /// Has no effect. Only `environment` shows it.
    pub commands_soft_limit: u64,
    /// The node's own peer and admin listener.
    pub peer: Peer,
    /// The plugins that are enabled at boot.
    pub plugins: warren_broker::plugins::Plugins,
    /// Logging.
    pub log: Log,
    /// Feature flags and deprecated features.
    pub flags: Flags,
    /// When the node is short of memory or disk.
    pub alarms: Alarms,
    /// Where the queue log lies, if not in the data directory.
    pub raft_data_dir: Option<PathBuf>,
    /// Where the messages of streams lie, if not beside the queue log.
    pub stream_data_dir: Option<PathBuf>,
    /// A write to disk that takes longer costs the node its leaderships; six times that ends it.
    pub disk_stall: Duration,
    /// Bytes a second that the scrubber reads; 0 turns it off.
    pub scrub_rate: u64,
    /// A peer that is silent for so long is gone.
    pub net_ticktime: Duration,
    /// Replaces the detected number of cores, by which the node sizes its pools of threads.
    pub cpu_cores: Option<usize>,
    /// How long an orderly stop may take.
    pub shutdown_timeout: Duration,
    /// Whether every drain declares that the node's next orderly stop is a restart.
    pub drain_announces_restart: bool,
}

/// Listeners for clients.
#[derive(Clone, Debug, Default)]
pub struct Listeners {
    /// AMQP over TCP; `None`: not configured (the default port), empty: `none`.
    pub tcp: Option<Vec<Listen>>,
    /// AMQP over TLS.
    pub ssl: Vec<Listen>,
    /// `ssl_options.fail_if_no_peer_cert = true`, with which a TLS listener replaces its protocol's default plain one.
    pub requires_certificates: bool,
    /// The protocols other than AMQP whose default plain listener was so replaced.
    pub replaced: Vec<&'static str>,
    /// Whether AMQP connections begin with a PROXY header.
    pub proxy_protocol: bool,
    /// Length of the accept queue.
    pub backlog: u32,
    /// Whether small packets are sent at once.
    pub nodelay: bool,
    /// Whether the kernel probes idle peers.
    pub keepalive: bool,
    /// Whether `SO_LINGER` is on.
    pub linger: bool,
    /// Its timeout in seconds.
    pub linger_timeout: u64,
    /// The kernel's send buffer in bytes, if it is not to choose.
    pub sndbuf: Option<u64>,
    /// The kernel's receive buffer in bytes, if it is not to choose.
    pub recbuf: Option<u64>,
}

/// The port of AMQP over TCP.
pub const AMQP_PORT: u16 = 5672;

impl Listeners {
    /// The AMQP listeners, with the default where none was configured.
    pub fn amqp(&self) -> Vec<Listen> {
        match &self.tcp {
            Some(listeners) => listeners.clone(),
            None if self.requires_certificates && !self.ssl.is_empty() => Vec::new(),
            None => on_each(&ips_of(&self.ssl), Listen::Tcp { ip: None, port: AMQP_PORT }),
        }
    }

    /// The addresses to which AMQP is confined. Empty if it listens on all addresses, or nowhere.
    pub fn amqp_ips(&self) -> Vec<IpAddr> {
        ips_of(&[self.amqp(), self.ssl.clone()].concat())
    }

    /// Puts each listener that has no address on those of AMQP, so that no port is open wider than was asked for.
    pub fn confine(&self, listeners: impl IntoIterator<Item = Listen>) -> Vec<Listen> {
        let ips = self.amqp_ips();
        listeners.into_iter().flat_map(|listen| on_each(&ips, listen)).collect()
    }
}

/// The distinct addresses of `listeners`; empty if one of them is on all addresses. Unix sockets alone mean loopback.
fn ips_of(listeners: &[Listen]) -> Vec<IpAddr> {
    let mut ips = Vec::new();
    for listen in listeners {
        match listen {
            // A socket on `::` also covers all IPv4 addresses.
            Listen::Tcp { ip, .. } if ip.is_none_or(|ip| ip == Ipv6Addr::UNSPECIFIED) => return Vec::new(),
            Listen::Tcp { ip: Some(ip), .. } if !ips.contains(ip) => ips.push(*ip),
            Listen::Tcp { .. } | Listen::Unix(_) => {}
        }
    }
    // A port on `0.0.0.0` would collide with the same port on any other IPv4 address.
    if ips.contains(&Ipv4Addr::UNSPECIFIED.into()) {
        ips.retain(|ip| ip.is_ipv6() || ip.is_unspecified());
    }
    if ips.is_empty() && !listeners.is_empty() {
        ips.push(Ipv4Addr::LOCALHOST.into());
    }
    ips
}

fn on_each(ips: &[IpAddr], listen: Listen) -> Vec<Listen> {
    match listen {
        Listen::Tcp { ip: None, port } if !ips.is_empty() => {
            ips.iter().map(|ip| Listen::Tcp { ip: Some(*ip), port }).collect()
        }
        listen => vec![listen],
    }
}

/// What connections negotiate. The keys are those of AMQP 0-9-1, and the other protocols take some of them over.
#[derive(Clone, Debug, Default)]
pub struct Handshake {
    /// From accepting a connection to its `connection.open`.
    pub handshake_timeout: Duration,
    /// Wait before a failed login gets a reply.
    pub auth_failure_delay: Duration,
    /// Heartbeat that is proposed to clients; zero: none.
    pub heartbeat: Duration,
    /// Largest frame that is proposed; zero: no limit.
    pub frame_max: u32,
    /// Largest frame before the negotiation ends.
    pub initial_frame_max: u32,
    /// Most channels of a connection; zero: no limit.
    pub channel_max: u16,
    /// Entries that are added to what clients are told of the server, or replace it.
    pub server_properties: Vec<(String, String)>,
    /// The release of RabbitMQ whose rules clients expect.
    pub compatibility: warren_amqp091::Compatibility,
    /// How AMQP 0-9-1 clients are told of a consumer timeout. Unless it is set, `compatibility` decides.
    pub timeout_response: Option<warren_amqp091::TimeoutResponse>,
}

/// Limits on what clients may do.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// Largest message body, in bytes.
    pub max_message_size: u64,
    /// Bytes of publishes that one transaction may buffer.
    pub max_transaction_size: u64,
    /// Publishes that one transaction may buffer.
    pub max_transaction_messages: Option<u64>,
    /// Most runtime parameters, by component.
    pub parameters: Vec<(String, u64)>,
    /// Largest value of a global parameter, in bytes of JSON.
    pub global_parameter_size: Option<u64>,
    /// Longest name of a global parameter, in bytes.
    pub global_parameter_name: Option<u64>,
    /// Longest name of a policy, in bytes.
    pub policy_name: Option<u64>,
    /// Largest definition of a policy, in bytes of JSON.
    pub policy_definition: Option<u64>,
    /// Queue types that cannot be declared.
    pub disabled_queue_types: Vec<String>,
    /// Most client connections of this node.
    pub max_connections: Option<u64>,
    /// Most channels of this node.
    pub channels_of_node: Option<u64>,
    /// Most consumers of a channel.
    pub consumers_of_channel: Option<u64>,
    /// Most virtual hosts of the cluster.
    pub vhosts: Option<u64>,
    /// Most queues of the cluster.
    pub queues: Option<u64>,
    /// Most exchanges of the cluster.
    pub exchanges: Option<u64>,
}

/// Definitions that are imported at boot.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    /// Files, and directories of them.
    pub paths: Vec<PathBuf>,
    /// How that is told.
    pub hash: DefinitionsHash,
}

/// How definitions are told apart from those of the last import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DefinitionsHash {
    /// SHA-224.
    Sha224,
    /// SHA-256.
    #[default]
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

/// How clients log in.
#[derive(Clone, Debug)]
pub struct Auth {
    /// `auth_backends`.
    pub backends: warren_auth::Chain,
    /// `http_dispatch.auth_backends`.
    pub http_backends: Option<warren_auth::Chain>,
    /// Who may log in from loopback addresses only.
    pub loopback: warren_broker::LoopbackPolicy,
    /// `track_auth_attempt_source`.
    pub track_sources: bool,
    /// The user of anonymous logins and its password; `None`: no anonymous logins.
    pub anonymous: Option<(String, String)>,
    /// SASL mechanisms, the preferred one first.
    pub mechanisms: Vec<Mechanism>,
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// User and password.
    Plain,
    /// The same, as AMQP 0.9.1's table.
    AmqPlain,
    /// The anonymous user.
    Anonymous,
    /// The user that the client's certificate names.
    External,
}

impl Mechanism {
    /// The name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::AmqPlain => "AMQPLAIN",
            Mechanism::Anonymous => "ANONYMOUS",
            Mechanism::External => "EXTERNAL",
        }
    }
}

/// A node that discovery names: `name@host`, with a peer port where it is not the default.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Seed {
    /// The node's name.
    pub node: NodeName,
    /// Its peer port.
    pub port: u16,
}

/// How a blank node finds its cluster.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The nodes of `classic_config`, in the order of their keys.
    pub seeds: Vec<Seed>,
    /// The nodes that `k8s` discovery asks, the seed first.
    pub pods: Vec<Seed>,
    /// How many of the first `pods` must run, all without data, before the seed forms a cluster.
    pub min_pods: usize,
    /// The host name behind whose addresses the nodes are, where they are found by DNS.
    pub dns: Option<String>,
    /// Consul or etcd, where nodes are found there.
    pub registry: Option<warren_discovery::Settings>,
    /// Whether the node writes its own record to that registry.
    pub registers: bool,
    /// Attempts to join a cluster that is there before giving up; `None`: for ever.
    pub retry_limit: Option<u64>,
    /// Wait between two attempts.
    pub retry_interval: Duration,
    /// The cluster's name, if configured.
    pub name: Option<String>,
    /// What the cluster is called besides.
    pub tags: BTreeMap<String, String>,
    /// What this node is called besides.
    pub node_tags: BTreeMap<String, String>,
    /// How many nodes the cluster is meant to have.
    pub target_size_hint: Option<u64>,
}

/// When the node is short of memory or disk.
#[derive(Clone, Debug)]
pub struct Alarms {
    /// The memory that it may use.
    pub memory: MemoryLimit,
    /// What counts as used.
    pub strategy: MemoryStrategy,
    /// Time between two looks at it.
    pub memory_interval: Duration,
    /// The machine's memory, if it is not to be asked.
    pub total_memory: Option<u64>,
    /// Bytes for caches and buffers, where they are not to follow from the watermark.
    pub budget: Option<u64>,
    /// The disk space that must be free.
    pub disk: DiskLimit,
}

/// What counts as memory in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoryStrategy {
    /// The process's resident memory, as the system sees it.
    #[default]
    Resident,
    /// What the process has allocated and not freed.
    Allocated,
}

impl MemoryStrategy {
    /// The word in configuration files.
    pub fn name(self) -> &'static str {
        match self {
            MemoryStrategy::Resident => "rss",
            MemoryStrategy::Allocated => "allocated",
        }
    }
}

/// Feature flags and deprecated features.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// What a new cluster begins with; `None`: all stable flags.
    pub forced: Option<String>,
    /// Which deprecated features are permitted, where that was said.
    pub permits: std::collections::BTreeMap<String, bool>,
    /// A file that defines more flags.
    pub test_definitions: Option<PathBuf>,
    /// The product version that other nodes are told, unless it is this binary's.
    pub test_product_version: Option<String>,
}

/// The node's own peer and admin listener.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The address to bind; `None`: all, unless the node is [alone](crate::server::exposure::peer_ip).
    pub ip: Option<IpAddr>,
    /// The port to bind.
    pub port: u16,
    /// Whether the previous cluster secret opens links too.
    pub accept_previous_secret: bool,
    /// Whether connections without certificates are encrypted between hosts.
    pub encryption: bool,
}

/// The default port of the peer and admin listener.
pub const PEER_PORT: u16 = 25672;

/// The form of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Plain,
    /// One JSON object a line.
    Json,
}

/// How much is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// What an operator wants to see in normal times.
    Info,
    /// What may need attention.
    Warning,
    /// What went wrong.
    Error,
    /// Nothing.
    None,
}

/// One place that log lines go to.
#[derive(Clone, Debug)]
pub struct LogOutput {
    /// Whether it is used.
    pub enabled: bool,
    /// The least level written there.
    pub level: LogLevel,
    /// The form of the lines.
    pub format: LogFormat,
    /// Their details.
    pub style: super::log_style::LogStyle,
}

/// The file that gets a copy of the history.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// Whether it is written.
    pub enabled: bool,
    /// Its name in the log's directory; `None`: `<node>.audit.jsonl`.
    pub file_name: Option<String>,
    /// When it is rotated.
    pub rotation: crate::logging::rotation::Rotation,
}

/// Logging.
#[derive(Clone, Debug)]
pub struct Log {
    /// Standard output.
    pub console: LogOutput,
    /// The log file.
    pub file: LogOutput,
    /// A syslog server.
    pub syslog: super::syslog::Syslog,
    /// The exchange `amq.rabbitmq.log`.
    pub exchange: LogOutput,
    /// The audit file.
    pub audit: Audit,
    /// Bytes that the history may take on disk.
    pub history_size: u64,
    /// The log file's directory.
    pub dir: Option<PathBuf>,
    /// The log file's name in that directory; `None`: `<node>.log`.
    pub file_name: Option<String>,
    /// When the log file is rotated.
    pub rotation: crate::logging::rotation::Rotation,
    /// Levels of single categories (`connection`, `queue`, ...), which override the outputs' levels.
    pub categories: Vec<(String, LogLevel)>,
}

impl Log {
    /// The output that the second part of a key names.
    pub fn output(&mut self, name: &str) -> &mut LogOutput {
        match name {
            "console" => &mut self.console,
            "file" => &mut self.file,
            "syslog" => &mut self.syslog.output,
            _ => &mut self.exchange,
        }
    }

    /// All outputs, enabled or not.
    pub fn outputs(&mut self) -> [&mut LogOutput; 4] {
        [&mut self.console, &mut self.file, &mut self.syslog.output, &mut self.exchange]
    }
}

impl Settings {
    /// Where a node, whose directory is `own`, keeps its databases of queues.
    pub fn queues_dir(&self, node: &NodeName, own: &Path) -> PathBuf {
        self.raft_data_dir.as_ref().map_or_else(|| own.to_owned(), |dir| dir.join(node.as_str()))
    }

    /// The parent of that node's `streams` directory.
    pub fn streams_dir(&self, node: &NodeName, own: &Path) -> PathBuf {
        self.stream_data_dir.as_ref().map_or_else(|| self.queues_dir(node, own), |dir| dir.join(node.as_str()))
    }
}

/// The defaults that no row of a key has. The settings are incomplete until `Draft::new` has added those of the rows.
impl Default for Settings {
    fn default() -> Self {
        let output =
            |enabled| LogOutput { enabled, level: LogLevel::Info, format: LogFormat::Plain, style: Default::default() };
        Settings {
            tls: Tls::default(),
            management: Management::default(),
            prometheus: Default::default(),
            interceptors: Default::default(),
            event_vhost: None,
            statistics: Default::default(),
            listeners: Default::default(),
            frontends: Default::default(),
            shovel: warren_shovel::Settings::default(),
            backup: warren_backup::schedule::Settings::default(),
            handshake: Default::default(),
            limits: Default::default(),
            defaults: Default::default(),
            definitions: Default::default(),
            auth: Auth {
                backends: warren_auth::Chain::default(),
                http_backends: None,
                track_sources: false,
                loopback: Default::default(),
                anonymous: None,
                mechanisms: vec![Mechanism::Plain, Mechanism::AmqPlain, Mechanism::Anonymous],
            },
            cluster: Default::default(),
            metadata: Default::default(),
            queues: Default::default(),
            commands_soft_limit: 0,
            peer: Peer { ip: None, port: PEER_PORT, accept_previous_secret: false, encryption: true },
            log: Log {
                console: output(true),
                file: output(false),
                syslog: Default::default(),
                exchange: output(false),
                audit: Audit::default(),
                history_size: Default::default(),
                dir: None,
                file_name: None,
                rotation: Default::default(),
                categories: Vec::new(),
            },
            plugins: Default::default(),
            flags: Flags::default(),
            alarms: Alarms {
                memory: MemoryLimit::Relative(0.6),
                strategy: Default::default(),
                memory_interval: Default::default(),
                total_memory: None,
                budget: None,
                disk: DiskLimit::OfVolume,
            },
            passwords: Default::default(),
            prevent_startup_if_reset: false,
            raft_data_dir: None,
            stream_data_dir: None,
            net_ticktime: Default::default(),
            cpu_cores: None,
            disk_stall: Default::default(),
            scrub_rate: Default::default(),
            shutdown_timeout: Default::default(),
            drain_announces_restart: Default::default(),
        }
    }
}

pub use super::node_name::NodeName;
