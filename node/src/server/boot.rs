//! The boot order: the data directory and the log, then peer discovery, the broker and the definitions.

use std::path::Path;
use std::sync::Arc;

use tokio::signal::unix::SignalKind;
use warren_broker::Broker;
use warren_broker::alarms::reserve;
use warren_broker::feature_flags::FeatureFlags;
use warren_broker::membership::contacts::contacts;
use warren_broker::membership::discovery::Discovery;
use warren_broker::membership::formation::Peer;
use warren_broker::membership::identity_file::NodeIdentity;
use warren_broker::membership::reset_or_join::{self, Founder};
use warren_broker::start::StartError;
use warren_management::history::Recorder;
use warren_management::{App, Listening, Process, Transition};

use super::stop::{Signals, listen};
use super::{Server, app, exposure, notify};
use crate::admin::Admin;
use crate::admin::state::NodeState;
use crate::boot::definitions::Definitions;
use crate::boot::error::BootError;
use crate::boot::{first_boot, peer_lookup};
use crate::config::Configuration;
use crate::config::components::{node_config, peer};
use crate::data_dir::{self, DataDir};
use crate::logging;

impl Server {
    /// Locks the data directory, opens the log and reads the cluster secret.
    pub(super) fn prepare(mut configuration: Configuration) -> Result<Self, BootError> {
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
            complain!(
                "Warning: peers without a certificate are still accepted; set peer.tls.required = true once all have one"
            );
        }
        let secret = data_dir::secret(dir, configuration.secret.as_deref())?;
        configuration.previous_secret = data_dir::previous_secret(dir, configuration.previous_secret.as_deref())?;
        if configuration.settings.peer.accept_previous_secret && configuration.previous_secret.is_none() {
            tracing::warn!("peer.accept_previous_secret has no effect: there is no previous secret");
        }
        Ok(Server { configuration, data, secret, log_file })
    }

    /// Boots the node, serves until it is told to exit or restart, and shuts it down.
    pub(super) async fn serve(&self) -> Result<Transition, BootError> {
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

        // Decide only now: a pending join or reset has just changed the node's peers.
        if let Some(ip) = exposure::peer_ip(&self.configuration) {
            node_config.peer_listen.set_ip(ip);
        }
        for port in exposure::narrowed_ports(&self.configuration) {
            tracing::info!("{port}");
        }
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
        self.shut_down(result, &state, &broker, history, registration, &mut signals).await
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
            imported = definitions.import(broker) => imported,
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
