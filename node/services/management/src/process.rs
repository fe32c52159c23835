//! What management needs from the process that hosts the broker.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::feature_flags::FeatureFlags;
use warren_broker::membership::formation::Peer;
use warren_broker::membership::identity_file::NodeIdentity;
use warren_broker::stats::MetricFamily;
use warren_net::TlsAcceptor;
use warren_raft::transport::Transport;

use crate::Result;
use crate::health::ConfigStatus;

/// The future of an asynchronous method of [`Process`].
pub type ProcessFuture<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// The node's operating system process. It exists before the broker does, and while the app is stopped.
pub trait Process: Send + Sync {
    /// This node's name and peer address.
    fn own(&self) -> Peer;
    /// The nodes that the configuration lists.
    fn configured_peers(&self) -> Vec<Peer>;
    /// The node's identity when the process started.
    fn identity(&self) -> &NodeIdentity;
    /// The node's data directory.
    fn data(&self) -> PathBuf;
    /// Whether the process was started with its app.
    fn app(&self) -> App;
    /// Whether the node has finished booting and is not shutting down.
    fn is_ready(&self) -> bool;
    /// The current step of the boot or shutdown.
    fn phase(&self) -> String;
    /// The broker; an error while the node boots or its app is stopped.
    fn broker(&self) -> Result<&Arc<Broker>>;
    /// The peer transport, which a stopped app has too.
    fn transport(&self) -> Result<Transport>;
    /// The feature flags that the node would have with an empty data directory.
    fn blank_flags(&self) -> &FeatureFlags;
    /// Facts about the process and its host.
    fn info(&self) -> ProcessInfo;
    /// The effective configuration by key, without secrets.
    fn effective_config(&self) -> serde_json::Value;
    /// Compares the configuration files with those of the boot. It waits only briefly for the result.
    fn reread_config(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
    /// The result of the latest [`reread_config`](Self::reread_config).
    fn config_status(&self) -> ConfigStatus;

    /// Resident memory in bytes, if the system reports it.
    fn resident_memory(&self) -> Option<u64>;
    /// The allocator's statistics in bytes, including `allocated` and `resident`.
    fn allocator_stats(&self) -> Vec<(&'static str, u64)>;

    /// The number of allocations up to the latest [`allocator_stats`](Self::allocator_stats).
    fn allocations(&self) -> u64;
    /// The open listeners.
    fn listeners(&self) -> Vec<Listening>;
    /// Resolves a lower-case alias to the protocol name of a client listener.
    fn protocol_of_alias(&self, alias: &str) -> Option<&'static str>;
    /// The lines that each output of the log has dropped.
    fn dropped_log_lines(&self) -> Vec<(&'static str, u64)>;
    /// The metrics that only one protocol has.
    fn frontend_metrics(&self, broker: &Broker) -> Vec<MetricFamily>;
    /// Fails until the boot has opened the client listeners.
    fn require_client_listeners(&self) -> Result<()>;
    /// Closes the client listeners. Connections stay open.
    fn suspend_listeners(&self) -> ProcessFuture<'_>;
    /// Reopens the client listeners.
    fn resume_listeners(&self) -> ProcessFuture<'_>;
    /// Schedules an exit or a restart, leaving the caller time to send its reply.
    fn request(&self, transition: Transition);
}

/// The state of a node's app: RabbitMQ's word for the part that serves clients and takes part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum App {
    /// The node boots and serves as usual.
    Started,
    /// The node serves admin commands only.
    Stopped,
}

/// What a process does after an orderly shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    /// It exits.
    Exit,
    /// It restarts in place, with its app in this state.
    Restart(App),
    /// It restarts in place, with the binary that is now installed. It drains before the shutdown.
    Upgrade,
}

/// The part of a node's status that the process supplies.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ProcessInfo {
    pub os: String,
    pub pid: u32,
    /// Seconds.
    pub uptime: u64,
    pub vm_memory_calculation_strategy: &'static str,
    /// Bytes free on the data directory's file system.
    pub disk_free: Option<u64>,
    pub tags: BTreeMap<String, String>,
    pub data_directory: String,
    pub raft_data_directory: String,
    pub config_files: Vec<String>,
    pub log_files: Vec<String>,
}

/// A socket that the node listens on.
#[derive(Clone, Debug)]
pub struct Listening {
    /// The IP address without the port. An IPv6 address is in brackets. A Unix socket has its path here.
    pub interface: String,
    /// The port, or 0 for a Unix socket.
    pub port: u16,
    /// The protocol's name, such as `amqp` or `clustering`.
    pub protocol: &'static str,
    /// A human-readable description of the listener.
    pub purpose: &'static str,
    /// The certificates of a TLS listener.
    pub tls: Option<TlsAcceptor>,
}

impl Listening {
    /// A socket that is bound.
    pub fn new(address: SocketAddr, protocol: &'static str, purpose: &'static str) -> Self {
        let interface = match address.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        Listening { interface, port: address.port(), protocol, purpose, tls: None }
    }
}
