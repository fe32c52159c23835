//! What a booted node does until it is told to stop: it serves clients, or only operators if its app is stopped.

use std::sync::Arc;

use tokio::signal::unix::Signal;
use warren_broker::feature_flags::{Release, has_stored};
use warren_broker::membership::fence::Fence;
use warren_broker::start::StartError;
use warren_broker::{Broker, NodeConfig};
use warren_management::Transition;
use warren_proto::ids::NodeId;
use warren_raft::transport::{Encryption, Introduction, Suspicion, Transport, TransportConfig};

use super::listeners::ClientListeners;
use super::stop::{Signals, drain};
use super::{Server, http, leaving, notify};
use crate::admin::Admin;
use crate::admin::state::NodeState;
use crate::boot::error::BootError;
use crate::boot::first_boot;
use crate::config::components::amqp091_settings;
use crate::logging;

impl Server {
    /// Opens the client listeners, and closes them when the node is told to stop.
    pub(super) async fn serve_clients(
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
    pub(super) async fn serve_operators(
        &self,
        state: &Arc<NodeState>,
        config: NodeConfig,
        signals: &mut Signals,
        hangup: &mut Signal,
    ) -> Result<Transition, BootError> {
        state.set_phase("its app is stopped");
        let flags = Arc::clone(&state.blank_flags) as Arc<dyn Introduction>;
        // The blank flags would allow plain text again. A file that cannot be read must not allow it either.
        let encryption = match config.peer_encryption {
            Encryption::Preferred if has_stored(&config.data, Release::V0_11).unwrap_or(true) => Encryption::Required,
            configured => configured,
        };
        let transport = Transport::start(TransportConfig {
            me: NodeId::of_name(&config.name),
            name: config.name.clone(),
            incarnation: state.identity.incarnation,
            listen: config.peer_listen,
            unix_socket: config.admin_socket.clone(),
            secret: config.secret.clone(),
            previous_secret: config.accepted_previous_secret().cloned(),
            tls: config.peer_tls.clone(),
            encryption,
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
