//! The state of the process from its start: the boot phase, the listeners, and the broker once there is one.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_broker::Broker;
use warren_broker::feature_flags::FeatureFlags;
use warren_broker::membership::formation::Peer;
use warren_broker::membership::identity_file::NodeIdentity;
use warren_broker::stats::MetricFamily;
use warren_env::time::Instant;
use warren_management::health::ConfigStatus;
use warren_management::{App, Code, Error, Listening, Process, ProcessFuture, ProcessInfo, Transition};
use warren_raft::transport::Transport;

use crate::config::Configuration;
use crate::config::drift::Drift;
use crate::logging::LogFile;
use crate::process::{allocator, memory};
use crate::server::listeners::{ClientListeners, ListenError};
use crate::{data_dir, frontends};

/// Delay before a requested exit or restart, so that its reply is sent first.
const REPLY_DELAY: Duration = Duration::from_millis(100);

/// One node's state as operators see it.
#[derive(warren_env::SendSync)]
pub struct NodeState {
    /// What it was started with.
    pub configuration: Configuration,
    /// When.
    pub started: Instant,
    /// The log file, if it has one.
    pub log_file: Option<LogFile>,
    /// Whether the app was started.
    pub app: App,
    /// Who it was when its process began.
    pub identity: NodeIdentity,
    /// The feature flags that it would have without its data.
    pub blank_flags: Arc<FeatureFlags>,
    /// Told each time that a peer asks the stopped app to vote for its removal.
    pub vote_requested: Notify,
    drift: Arc<Drift>,
    phase: Mutex<String>,
    broker: OnceLock<Arc<Broker>>,
    /// The way to other nodes while there is no broker.
    transport: OnceLock<Transport>,
    /// Locked while the client listeners first open: whoever has reached one of them must find the node ready.
    ready: Mutex<bool>,
    listeners: Mutex<Vec<Listening>>,
    clients: OnceLock<Arc<ClientListeners>>,
    transition: Mutex<Option<Transition>>,
    requested: Notify,
}

impl NodeState {
    /// A node that starts now.
    pub fn new(
        configuration: Configuration,
        log_file: Option<LogFile>,
        app: App,
        identity: NodeIdentity,
        blank_flags: Arc<FeatureFlags>,
    ) -> Self {
        NodeState {
            drift: Arc::new(Drift::new(&configuration)),
            configuration,
            started: Instant::now(),
            log_file,
            app,
            identity,
            blank_flags,
            vote_requested: Notify::new(),
            phase: Mutex::new("starting".to_owned()),
            broker: OnceLock::new(),
            transport: OnceLock::new(),
            ready: Mutex::new(false),
            listeners: Mutex::new(Vec::new()),
            clients: OnceLock::new(),
            transition: Mutex::new(None),
            requested: Notify::new(),
        }
    }

    /// Where it logs to, apart from standard output.
    pub fn log_files(&self) -> Vec<String> {
        self.log_file.iter().map(|file| file.path().display().to_string()).collect()
    }

    /// Says what the node is busy with.
    pub fn set_phase(&self, phase: &str) {
        *self.phase.lock() = phase.to_owned();
    }

    /// The broker is there.
    pub fn set_broker(&self, broker: Arc<Broker>) {
        let _ = self.broker.set(broker);
    }

    /// The app is stopped, and this is the way to other nodes.
    pub fn set_transport(&self, transport: Transport) {
        let _ = self.transport.set(transport);
    }

    /// A listener was opened.
    pub fn add_listener(&self, listener: Listening) {
        self.listeners.lock().push(listener);
    }

    /// Opens the listeners for clients, and with that becomes ready.
    pub fn open_clients(&self, mut clients: ClientListeners) -> Result<&Arc<ClientListeners>, ListenError> {
        let mut ready = self.ready.lock();
        clients.start()?;
        *ready = true;
        Ok(self.clients.get_or_init(|| Arc::new(clients)))
    }

    fn opened_clients(&self) -> Option<&Arc<ClientListeners>> {
        let _not_opening = self.ready.lock();
        self.clients.get()
    }

    /// The listeners for clients, once the node is up.
    pub fn clients(&self) -> Result<&Arc<ClientListeners>, Error> {
        self.broker()?;
        let starting = || Error::new(Code::Unavailable, "the node has no client listeners yet");
        self.opened_clients().ok_or_else(starting)
    }

    /// Clients cannot connect any more.
    pub fn clear_ready(&self) {
        *self.ready.lock() = false;
    }

    /// Whether an exit or a restart has been requested.
    pub fn is_ending(&self) -> bool {
        self.transition.lock().is_some()
    }

    /// Waits for a request to exit or restart.
    pub async fn requested(&self) -> Transition {
        loop {
            let transition = *self.transition.lock();
            if let Some(transition) = transition {
                tokio::time::sleep(REPLY_DELAY).await;
                return transition;
            }
            self.requested.notified().await;
        }
    }
}

impl Process for NodeState {
    fn own(&self) -> Peer {
        let node = &self.configuration.node;
        let port = self.configuration.settings.peer.port;
        Peer { name: node.to_string(), address: address(node.host(), port) }
    }

    fn configured_peers(&self) -> Vec<Peer> {
        let seeds = self.configuration.settings.cluster.seeds.iter();
        seeds.map(|seed| Peer { name: seed.node.to_string(), address: address(seed.node.host(), seed.port) }).collect()
    }

    fn data(&self) -> PathBuf {
        data_dir::node_dir(&self.configuration.data_dir, &self.configuration.node)
    }

    fn protocol_of_alias(&self, alias: &str) -> Option<&'static str> {
        frontends::listeners().find(|kind| kind.aliases.contains(&alias)).map(|kind| kind.protocol)
    }

    fn frontend_metrics(&self, broker: &Broker) -> Vec<MetricFamily> {
        // The order is reversed so that the metrics page lists the plugins before AMQP.
        frontends::ALL.iter().rev().flat_map(|frontend| (frontend.metrics)(broker)).collect()
    }

    fn dropped_log_lines(&self) -> Vec<(&'static str, u64)> {
        crate::logging::dropped()
    }

    fn effective_config(&self) -> serde_json::Value {
        super::environment::effective(&self.configuration)
    }

    fn reread_config(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(Arc::clone(&self.drift).refresh())
    }

    fn config_status(&self) -> ConfigStatus {
        self.drift.status()
    }

    fn is_ready(&self) -> bool {
        *self.ready.lock()
    }

    fn phase(&self) -> String {
        self.phase.lock().clone()
    }

    fn broker(&self) -> Result<&Arc<Broker>, Error> {
        self.broker.get().ok_or_else(|| {
            let node = &self.configuration.node;
            match self.app {
                App::Started => Error::new(Code::Unavailable, format!("node {node} is not up yet: {}", self.phase())),
                App::Stopped => {
                    let text = format!("this command needs the app of node {node} to run: start it with start_app");
                    Error::new(Code::WrongState, text)
                }
            }
        })
    }

    fn transport(&self) -> Result<Transport, Error> {
        match self.transport.get() {
            Some(transport) => Ok(transport.clone()),
            None => Ok(self.broker()?.transport().clone()),
        }
    }

    fn listeners(&self) -> Vec<Listening> {
        let mut open = self.listeners.lock().clone();
        open.extend(self.opened_clients().map(|clients| clients.listening()).unwrap_or_default());
        open
    }

    fn request(&self, transition: Transition) {
        *self.transition.lock() = Some(transition);
        self.requested.notify_one();
    }

    fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    fn app(&self) -> App {
        self.app
    }

    fn blank_flags(&self) -> &FeatureFlags {
        &self.blank_flags
    }

    fn info(&self) -> ProcessInfo {
        let settings = &self.configuration.settings;
        let data = self.data();
        ProcessInfo {
            os: format!("Linux {}", rustix::system::uname().release().to_string_lossy()),
            pid: std::process::id(),
            uptime: self.started.elapsed().as_secs(),
            vm_memory_calculation_strategy: settings.alarms.strategy.name(),
            disk_free: rustix::fs::statvfs(&data).ok().map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize)),
            tags: settings.cluster.node_tags.clone(),
            data_directory: data.display().to_string(),
            raft_data_directory: settings.raft_data_dir.as_ref().unwrap_or(&data).display().to_string(),
            config_files: self.configuration.files.iter().map(|file| file.display().to_string()).collect(),
            log_files: self.log_files(),
        }
    }

    fn resident_memory(&self) -> Option<u64> {
        memory::resident()
    }

    fn allocator_stats(&self) -> Vec<(&'static str, u64)> {
        allocator::stats().to_vec()
    }

    fn allocations(&self) -> u64 {
        allocator::allocations()
    }

    fn require_client_listeners(&self) -> Result<(), Error> {
        self.clients().map(drop)
    }

    fn suspend_listeners(&self) -> ProcessFuture<'_> {
        Box::pin(async {
            self.clients()?.close().await;
            Ok(())
        })
    }

    fn resume_listeners(&self) -> ProcessFuture<'_> {
        Box::pin(async {
            self.clients()?.open().await.map_err(|error| Error::new(Code::Unavailable, error.to_string()))
        })
    }
}

/// `host:port`.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
