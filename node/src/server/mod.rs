//! `warren server`: the boot order, and the orderly stop.

pub mod app;
pub mod check;
pub mod detach;
mod http;
mod leaving;
pub mod listeners;
mod notify;
mod running_node;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::signal::unix::{Signal, SignalKind, signal};
use warren_broker::alarms::reserve;
use warren_broker::feature_flags::FeatureFlags;
use warren_broker::membership::contacts::contacts;
use warren_broker::membership::discovery::Discovery;
use warren_broker::membership::fence::Fence;
use warren_broker::membership::formation::Peer;
use warren_broker::membership::identity_file::NodeIdentity;
use warren_broker::membership::reset_or_join::{self, Founder};
use warren_broker::start::StartError;
use warren_broker::{Broker, NodeConfig};
use warren_management::history::Recorder;
use warren_management::{App, Listening, Process, Transition};
use warren_proto::ids::NodeId;
use warren_raft::transport::{Introduction, Suspicion, Transport, TransportConfig};

use self::listeners::ClientListeners;
use crate::admin::Admin;
use crate::admin::state::NodeState;
use crate::boot::definitions::Definitions;
use crate::boot::error::BootError;
use crate::boot::first_boot;
use crate::boot::peer_lookup;
use crate::config::components::{amqp091_settings, node_config, peer};
use crate::config::environment::{self, Environment};
use crate::config::{self, Configuration, Overrides};
use crate::data_dir::{self, DataDir};
use crate::logging::{self, LogFile};
use crate::process::exit::Exit;

/// Runs a node in the foreground.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Configuration file, in rabbitmq.conf syntax
    #[arg(long)]
    config: Option<PathBuf>,
    /// Data directory; each node has a subdirectory in it
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Name of the node: name@host
    #[arg(long, short = 'n')]
    node: Option<String>,
    /// Allows long host names
    #[arg(long, short = 'l')]
    longnames: bool,
    /// Recreates a lost feature_flags.json from these comma-separated flags
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    recreate_feature_flags: Option<Vec<String>>,
    /// Runs in the background and logs to a file; also written -detached
    #[arg(long)]
    detached: bool,
    /// Only checks the configuration, secrets and definitions, and prints JSON
    #[arg(long)]
    check: bool,
    /// Marks the process that `--detached` started.
    #[arg(long, hide = true)]
    background: bool,
    /// Start scripts say `rabbitmq-server start`.
    #[arg(hide = true, value_parser = ["start"], value_name = "start")]
    _verb: Option<String>,
    #[cfg(feature = "unsafe-test")]
    #[command(flatten)]
    defects: Switches,
}

/// Switches that break a guarantee on purpose, to show that the checkers notice.
#[cfg(feature = "unsafe-test")]
#[derive(Args, Clone, Copy, Debug)]
struct Switches {
    /// Tests only: logs are written and not synced
    #[arg(long)]
    unsafe_no_fsync: bool,
    /// Tests only: leaders confirm messages that they have appended
    #[arg(long)]
    unsafe_confirm_on_append: bool,
    /// Tests only: terms and votes are not written
    #[arg(long)]
    unsafe_skip_hardstate: bool,
    /// Tests only: linearizable reads of registers are answered from local state
    #[arg(long)]
    unsafe_local_reads: bool,
}

#[cfg(feature = "unsafe-test")]
impl Switches {
    /// Injects the defect of each switch that is on, and logs a warning for it.
    fn inject(self) {
        use warren_broker::defect::Defect;

        let switches = [
            (self.unsafe_no_fsync, Defect::NoFsync, "logs are not synced: a power cut loses confirmed messages"),
            (
                self.unsafe_confirm_on_append,
                Defect::ConfirmOnAppend,
                "messages are confirmed before a majority has them",
            ),
            (
                self.unsafe_skip_hardstate,
                Defect::SkipHardState,
                "terms and votes are not written: two leaders may be elected",
            ),
            (self.unsafe_local_reads, Defect::LocalReads, "linearizable reads may be stale"),
        ];
        for (is_on, defect, warning) in switches {
            if is_on {
                defect.inject_in_process();
                tracing::warn!("UNSAFE, for tests only: {warning}");
            }
        }
    }
}

/// Runs a node until it is stopped.
pub fn run(options: Options) -> Exit {
    std::sync::LazyLock::force(&app::INSTALLED);
    let overrides = Overrides {
        config: options.config,
        data_dir: options.data_dir,
        node: options.node,
        long_names: options.longnames,
        recreate_flags: options.recreate_feature_flags,
    };
    let mut configuration = match config::load(&overrides, &Environment::new(&environment::process)) {
        Ok(configuration) => configuration,
        Err(problems) => {
            for problem in &problems {
                complain!("Configuration error: {problem}");
            }
            return Exit::Config;
        }
    };

    if options.check {
        return crate::cli::block_on(check::run(&configuration));
    }
    if options.detached || options.background {
        detach::log_to_file(&mut configuration.settings.log);
    }
    if options.background {
        detach::leave_session();
    }

    let exit = match Server::prepare(configuration) {
        Ok(server) if options.detached => server.detach(),
        Ok(server) => {
            #[cfg(feature = "unsafe-test")]
            options.defects.inject();
            server.run()
        }
        Err(error) => {
            complain!("Error: {error}");
            error.exit()
        }
    };
    logging::flush();
    exit
}

/// Fails if `stream.data_dir` would leave stored streams behind.
pub fn check_streams(configuration: &Configuration, own: &Path) -> Result<(), BootError> {
    let Configuration { node, settings, .. } = configuration;
    if settings.stream_data_dir.is_none() {
        return Ok(());
    }
    let parent = settings.streams_dir(node, own);
    let old = settings.queues_dir(node, own).join("streams");
    let new = parent.join("streams");
    let has_streams = old.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    if has_streams && old.canonicalize().ok() != new.canonicalize().ok() {
        return Err(BootError::StreamsLeftBehind { old, new });
    }
    Ok(())
}

/// Makes room on a full disk, where not even the pid file could be written.
fn release_reserves(configuration: &Configuration) {
    let Configuration { node, settings, .. } = configuration;
    let own = data_dir::node_dir(&configuration.data_dir, node);
    for directory in [&own, &settings.queues_dir(node, &own), &settings.streams_dir(node, &own)] {
        if reserve::release_if_needed(directory) {
            complain!("Warning: the disk of {} is nearly full; released the node's reserve", directory.display());
        }
    }
}

/// A node whose data directory is locked and whose log is open.
struct Server {
    configuration: Configuration,
    data: DataDir,
    secret: String,
    log_file: Option<LogFile>,
}

impl Server {
    fn prepare(mut configuration: Configuration) -> Result<Self, BootError> {
        first_boot::check_directory(&configuration)?;
        release_reserves(&configuration);
        let dir = &configuration.data_dir;
        let node = &configuration.node;
        let data = DataDir::open(dir, node, configuration.pid_file.as_deref())?;
        data_dir::create_private(&configuration.settings.queues_dir(node, &data.node))?;
        data_dir::create_private(&configuration.settings.streams_dir(node, &data.node))?;
        check_streams(&configuration, &data.node)?;
        first_boot::note_bitnami(&configuration).map_err(BootError::Initialized)?;
        let log_file =
            logging::start(&configuration.settings.log, &dir.join("log"), node.as_str()).map_err(BootError::LogFile)?;
        report_ignored(&configuration);
        first_boot::report_other_names(&configuration);
        data.place_admin_socket()?;
        if configuration.settings.tls.peers.as_ref().is_some_and(|tls| !tls.is_required()) {
            // Print to standard error, so that no log level hides the warning.
            complain!("Warning: peers without TLS are still accepted; set peer.tls.required = true once all have it");
        }
        let secret = data_dir::secret(dir, configuration.secret.as_deref())?;
        configuration.previous_secret = data_dir::previous_secret(dir, configuration.previous_secret.as_deref())?;
        if configuration.settings.peer.accept_previous_secret && configuration.previous_secret.is_none() {
            tracing::warn!("peer.accept_previous_secret has no effect: there is no previous secret");
        }
        Ok(Server { configuration, data, secret, log_file })
    }

    /// Leaves the node to a process in the background. What stops a start early has been reported to the caller by now.
    fn detach(self) -> Exit {
        let peer = &self.configuration.settings.peer;
        let address = SocketAddr::new(peer.ip.unwrap_or(std::net::Ipv4Addr::LOCALHOST.into()), peer.port);
        self.data.close();
        match detach::spawn() {
            Ok(mut node) => {
                if !detach::await_port(&mut node, address) {
                    complain!("Warning: the node does not listen on {address}; see its log");
                }
                Exit::Ok
            }
            Err(error) => {
                complain!("Error: failed to start the node in the background: {error}");
                Exit::Software
            }
        }
    }

    fn run(self) -> Exit {
        raise_file_limit();
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        if let Some(cores) = self.configuration.settings.cpu_cores {
            warren_env::blocking::set_cores(cores);
            builder.worker_threads(cores);
        }
        let runtime = match builder.enable_all().thread_name("warren").build() {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::error!(%error, "failed to start the async runtime");
                return Exit::Software;
            }
        };

        let outcome = runtime.block_on(self.serve());
        // The timeout keeps a stuck task from delaying the exit.
        runtime.shutdown_timeout(Duration::from_millis(500));

        let exit = match outcome {
            Ok(Transition::Exit) => Exit::Ok,
            Ok(Transition::Restart(app)) => restart(Path::new(app::RUNNING), app),
            Ok(Transition::Upgrade) => restart(&app::INSTALLED, App::Started),
            Err(error) => {
                tracing::error!("{error}");
                if !logging::prints_errors(&self.configuration.settings.log) {
                    complain!("Error: {error}");
                }
                error.exit()
            }
        };
        self.data.close();
        exit
    }

    /// Boots the node, serves until it is told to exit or restart, and shuts it down.
    async fn serve(&self) -> Result<Transition, BootError> {
        let mut signals = Signals::new()?;
        let mut hangup = listen(SignalKind::hangup())?;
        let settings = &self.configuration.settings;

        // Definitions are read first, so that an invalid file stops the boot before the node has any state.
        let definitions = Definitions::read(&settings.definitions)?;
        let mut node_config = node_config(&self.configuration, &self.data.node, &self.secret);
        reset_or_join::begin(&node_config.data, &node_config.queues_data, &node_config.streams_data)?;
        let identity = NodeIdentity::load_or_create(&node_config.data, &node_config.name)?;

        // The flags of a node without data. A node whose app is stopped reports only these.
        let blank_flags = FeatureFlags::open(
            &node_config.name,
            &node_config.data,
            node_config.queues.machine_version.0,
            &node_config.flags,
            false,
            true,
        );
        let blank_flags = Arc::new(blank_flags.map_err(StartError::from)?);
        let app = app::of_process();
        let configuration = self.configuration.clone();
        let log_file = self.log_file.clone();
        let state = Arc::new(NodeState::new(configuration, log_file, app, identity, blank_flags));
        tracing::info!(
            node = %self.configuration.node,
            version = env!("CARGO_PKG_VERSION"),
            data = %self.data.node.display(),
            "starting"
        );

        let purpose = "inter-node and CLI tool communication";
        let tls = settings.tls.peers.as_ref().map(|tls| tls.acceptor().clone());
        state.add_listener(Listening { tls, ..Listening::new(node_config.peer_listen, "clustering", purpose) });
        // A cluster member drops a list of seeds that lacks its own name. Such a list only serves to find the cluster,
        // and its entries may not be real node names.
        if state.identity.cluster.is_some() && node_config.peers.iter().all(|peer| peer.name != node_config.name) {
            node_config.peers.clear();
        }
        for contact in contacts(&node_config.data) {
            if !node_config.peers.iter().any(|peer| peer.name == contact.name) {
                node_config.peers.push(contact);
            }
        }

        if state.app == App::Stopped {
            return self.serve_operators(&state, node_config, &mut signals, &mut hangup).await;
        }
        if state.identity.cluster.is_none() {
            first_boot::check(&self.configuration)?;
        }

        let progress = {
            let state = Arc::clone(&state);
            Arc::new(move |phase: &str| {
                state.set_phase(phase);
                notify::tell(&format!("STATUS={phase}"));
            })
        };
        let registration = peer_lookup::register(&state).map_err(BootError::RegistrySettings)?;
        if let Some(registration) = &registration {
            node_config.discovery = Discovery::Registry(registration.listing());
        }
        let found = tokio::select! {
            found = self.discover(&state) => found?,
            () = signals.stop() => return Ok(Transition::Exit),
            transition = state.requested() => return Ok(transition),
        };
        node_config.peers.extend(found);

        let broker = tokio::select! {
            started = Broker::start(node_config, Arc::new(Admin(Arc::clone(&state))), progress) => started?,
            () = signals.stop() => {
                tracing::info!("shutdown requested during boot");
                return Ok(Transition::Exit);
            }
            transition = state.requested() => return Ok(transition),
        };
        let history = Recorder::start(&broker, settings.log.history_size, logging::audit_sink());
        crate::boot::offline_operations::record(&broker.config().data, &broker);
        state.set_broker(Arc::clone(&broker));
        logging::start_exchange(&settings.log, &broker).await;
        if let Some(registration) = &registration {
            registration.set_member(peer_lookup::key_value(&Founder::of(broker.cluster())));
        }

        let result = match self.import(definitions, &state, &broker, &mut signals).await {
            Ok(None) => self.serve_clients(&state, &broker, &mut signals, &mut hangup).await,
            Ok(Some(transition)) => Ok(transition),
            Err(refused) => Err(refused),
        };

        if !matches!(result, Ok(Transition::Restart(_) | Transition::Upgrade)) {
            notify::stopping(settings.shutdown_timeout);
        }
        state.clear_ready();
        state.set_phase("stopping");
        history.begin_shutdown().await;
        if let Some(registration) = registration {
            registration.stop().await;
        }
        tokio::select! {
            stopped = tokio::time::timeout(settings.shutdown_timeout, broker.shutdown(settings.shutdown_timeout)) => match stopped {
                Ok(()) => tracing::info!("stopped"),
                Err(_) => tracing::warn!("graceful shutdown timed out"),
            },
            () = signals.stop() => {
                tracing::warn!("second signal received, exiting immediately");
                return result.map(|_| Transition::Exit);
            }
        }
        history.finish(&broker).await;
        result
    }

    /// The nodes that a blank node finds by DNS, in a registry or as pods. A failed lookup is tried again, so that a
    /// node never forms a cluster of its own since its resolver did not respond.
    async fn discover(&self, state: &NodeState) -> Result<Vec<Peer>, BootError> {
        let cluster = &self.configuration.settings.cluster;
        if state.identity.cluster.is_some() {
            return Ok(Vec::new());
        }
        let own = state.own();
        let mut failed = 0_u64;
        loop {
            match peer_lookup::look_up(state).await {
                Ok(None) => return Ok(cluster.pods.iter().map(peer).collect()),
                Ok(Some(mut found)) => {
                    tracing::info!(nodes = ?found.iter().map(|peer| &peer.name).collect::<Vec<_>>(), "discovered peers");
                    found.retain(|peer| peer.name != own.name);
                    found.push(own);
                    return Ok(found);
                }
                Err(error) if cluster.retry_limit.is_some_and(|limit| failed >= limit) => {
                    return Err(BootError::Discovery(error));
                }
                Err(error) => tracing::warn!(%error, "peer discovery failed, retrying"),
            }
            failed += 1;
            tokio::time::sleep(cluster.retry_interval).await;
        }
    }

    /// Imports definitions, unless the node is told to stop meanwhile: then it returns why.
    async fn import(
        &self,
        definitions: Option<Definitions>,
        state: &NodeState,
        broker: &Arc<Broker>,
        signals: &mut Signals,
    ) -> Result<Option<Transition>, BootError> {
        let Some(definitions) = definitions else { return Ok(None) };
        state.set_phase("importing definitions");
        notify::tell("STATUS=importing definitions");
        let imported = tokio::select! {
            imported = definitions.import(broker, self.configuration.settings.definitions.skip_if_unchanged) => imported,
            () = signals.stop() => return Ok(Some(Transition::Exit)),
            transition = state.requested() => return Ok(Some(transition)),
        };
        imported?;
        if broker.metadata().projections().peek().users().next().is_none() {
            tracing::warn!(
                "no user exists: the definitions have none, and the default user is not created beside them"
            );
        }
        Ok(None)
    }

    /// Opens the client listeners, and closes them when the node is told to stop.
    async fn serve_clients(
        &self,
        state: &Arc<NodeState>,
        broker: &Arc<Broker>,
        signals: &mut Signals,
        hangup: &mut Signal,
    ) -> Result<Transition, BootError> {
        let settings = &self.configuration.settings;
        if state.identity.cluster.is_none() {
            crate::boot::bitnami::provision(&self.configuration, broker).await.map_err(BootError::Provision)?;
        }
        crate::boot::bitnami::report_stray_user(&self.configuration, broker);
        first_boot::complete(&self.configuration).map_err(BootError::Initialized)?;
        let shovels = warren_shovel::Service::start(broker, settings.shovel.clone());
        let standby = warren_standby::Service::start(broker, Arc::new(warren_standby::HttpDialer));
        let amqp091 = amqp091_settings(settings, broker);
        let mut listeners = ClientListeners::new(settings, &amqp091, broker);
        http::add_listeners(&mut listeners, state, broker, &Vec::new);
        let listeners = state.open_clients(listeners)?;

        notify::tell("READY=1\nSTATUS=running");
        tracing::info!(node = %self.configuration.node, "started");
        // Testcontainers and many scripts wait for these words.
        tracing::info!("Server startup complete; {} plugins started.", broker.plugins().names().len());

        let mut backups = warren_backup::schedule::Service::start(broker, &settings.backup);
        let tasks = warren_broker::Tasks::default();
        tasks.spawn("roster", Arc::clone(state), |state: Arc<NodeState>| warren_management::health::keep_roster(state));
        if settings.queues.leader_return {
            let delay = settings.queues.leader_return_delay;
            tasks.spawn("leader return", Arc::clone(state), move |state: Arc<NodeState>| {
                warren_management::leader_return::run(state, delay)
            });
        }
        let mut maintenance = Box::pin(warren_management::maintenance::follow(&**state));
        let transition = loop {
            tokio::select! {
                never = &mut maintenance => match never {},
                () = signals.stop() => break Transition::Exit,
                transition = state.requested() => break transition,
                _ = hangup.recv() => self.reopen_log(),
            }
        };

        drop(maintenance);
        backups.stop().await;
        let transition = if transition == Transition::Upgrade { drain(state, signals).await } else { transition };
        tasks.shutdown().await;
        tracing::info!("stopping");
        standby.stop().await;
        shovels.stop().await;
        listeners.close().await;
        Ok(transition)
    }

    /// The app is stopped: replies to operators, and takes no part in the cluster. It dials no peer, so that others
    /// hear no heartbeat, unless its removal needs its vote.
    async fn serve_operators(
        &self,
        state: &Arc<NodeState>,
        config: NodeConfig,
        signals: &mut Signals,
        hangup: &mut Signal,
    ) -> Result<Transition, BootError> {
        state.set_phase("its app is stopped");
        let flags = Arc::clone(&state.blank_flags) as Arc<dyn Introduction>;
        let transport = Transport::start(TransportConfig {
            me: NodeId::of_name(&config.name),
            name: config.name.clone(),
            incarnation: state.identity.incarnation,
            listen: config.peer_listen,
            unix_socket: config.admin_socket.clone(),
            secret: config.secret.clone(),
            previous_secret: config.accepted_previous_secret().cloned(),
            tls: config.peer_tls.clone(),
            suspicion: Suspicion::default(),
            receive_window: config.budget().receive_window(),
            introduction: Some(Arc::new(Fence::new(flags, &state.identity, &config.data))),
        })
        .map_err(StartError::from)?;
        state.set_transport(transport.clone());
        transport.on_call(Arc::new(Admin(Arc::clone(state))));

        notify::tell("READY=1\nSTATUS=its app is stopped");
        tracing::info!(node = %self.configuration.node, "app stopped, serving admin commands only");

        let mut voting = Box::pin(leaving::vote_when_asked(state, config, &transport));
        let transition = loop {
            tokio::select! {
                transition = &mut voting => break transition,
                () = signals.stop() => break Transition::Exit,
                transition = state.requested() => break transition,
                _ = hangup.recv() => self.reopen_log(),
            }
        };
        transport.shutdown().await;
        Ok(transition)
    }

    fn reopen_log(&self) {
        let file = self.log_file.clone();
        warren_env::blocking::spawn(move || {
            if let Err(error) = logging::reopen(file.as_ref()) {
                tracing::error!(%error, "failed to reopen the log file");
            }
        });
    }
}

/// Drains for a rolling restart. A signal or a command that stops the node meanwhile wins over the restart.
async fn drain(state: &NodeState, signals: &mut Signals) -> Transition {
    tracing::info!(binary = %app::INSTALLED.display(), "restarting with the installed binary");
    let drained = tokio::select! {
        drained = warren_management::maintenance::drain(state, crate::admin::OPERATOR) => drained,
        () = signals.stop() => return Transition::Exit,
    };
    if let Err(error) = drained {
        // Restart anyway, since the shutdown also closes clients and transfers leaders.
        tracing::warn!(%error, "failed to drain before the restart");
    }

    // A node that was told to stop during the drain will not come back, so its peers must not wait for it.
    let transition = state.requested().await;
    if let (Transition::Upgrade, Ok(broker)) = (transition, state.broker()) {
        broker.maintenance().expect_back();
    }
    transition
}

/// Returns only if the program could not be executed.
fn restart(program: &Path, app: App) -> Exit {
    logging::flush();
    let error = app::start_again(program, app);
    tracing::error!(program = %program.display(), %error, "failed to restart the process");
    Exit::Software
}

/// Reports the settings without effect, on standard error if the log would hide them.
fn report_ignored(configuration: &Configuration) {
    for problem in &configuration.misspelt {
        complain!("Configuration error: {problem}");
    }
    for warning in &configuration.warnings {
        if logging::shows_warnings(&configuration.settings.log) {
            tracing::warn!(origin = %warning.origin, "{}", warning.text);
        } else {
            complain!("Warning: {warning}");
        }
    }
}

/// Each connection and each database file needs a descriptor.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}

/// The signals that end a node.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Self, BootError> {
        Ok(Signals { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    /// Waits for the next one.
    async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signal, BootError> {
    signal(kind).map_err(BootError::Signals)
}
