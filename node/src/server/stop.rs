//! The orderly stop: the signals that ask for it, the drain before an upgrade, the shutdown and the restart.

use std::path::Path;
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};
use warren_broker::Broker;
use warren_discovery::Registration;
use warren_management::history::Recorder;
use warren_management::maintenance::{self, BlockedClients};
use warren_management::{App, Process, Transition};

use super::{Server, app, notify};
use crate::admin::state::NodeState;
use crate::boot::error::BootError;
use crate::logging;
use crate::process::exit::Exit;

impl Server {
    /// Shuts the broker down, and passes on `result`, which is why serving ended. A second signal cuts the shutdown
    /// short, and turns a restart into an exit.
    pub(super) async fn shut_down(
        &self,
        result: Result<Transition, BootError>,
        state: &NodeState,
        broker: &Arc<Broker>,
        history: Recorder,
        registration: Option<Registration>,
        signals: &mut Signals,
    ) -> Result<Transition, BootError> {
        let timeout = self.configuration.settings.shutdown_timeout;
        if !matches!(result, Ok(Transition::Restart(_) | Transition::Upgrade)) {
            notify::stopping(timeout);
        }
        state.clear_ready();
        state.set_phase("stopping");
        history.begin_shutdown().await;
        if let Some(registration) = registration {
            registration.stop().await;
        }

        tokio::select! {
            stopped = tokio::time::timeout(timeout, broker.shutdown(timeout)) => match stopped {
                Ok(()) => tracing::info!("stopped"),
                Err(_) => tracing::warn!("graceful shutdown timed out"),
            },
            () = signals.stop() => {
                tracing::warn!("second signal received, exiting immediately");
                return result.map(|_| Transition::Exit);
            }
        }
        history.finish(broker).await;
        result
    }
}

/// Drains for a rolling restart. A signal or a command that stops the node meanwhile wins over the restart.
pub(super) async fn drain(state: &NodeState, signals: &mut Signals) -> Transition {
    tracing::info!(binary = %app::INSTALLED.display(), "restarting with the installed binary");
    let draining = async {
        // The step that asked for this restart has already checked for blocked clients.
        let Err(error) = maintenance::drain(state, crate::admin::OPERATOR, BlockedClients::Close).await else { return };
        // Restart anyway, since the shutdown also closes clients and transfers leaders. But it would give up backlogs.
        tracing::warn!(%error, "failed to drain before the restart");
        if let Ok(broker) = state.broker() {
            broker.router().await_backlogs(std::time::Duration::MAX).await;
        }
    };
    tokio::select! {
        () = draining => {}
        () = signals.stop() => return Transition::Exit,
    }

    // A node that was told to stop during the drain will not come back, so its peers must not wait for it.
    let transition = state.requested().await;
    if let (Transition::Upgrade, Ok(broker)) = (transition, state.broker()) {
        broker.maintenance().expect_back();
    }
    transition
}

/// Returns only if the program could not be executed.
pub(super) fn restart(program: &Path, app: App) -> Exit {
    logging::flush();
    let error = app::start_again(program, app);
    tracing::error!(program = %program.display(), %error, "failed to restart the process");
    Exit::Software
}

/// The signals that end a node.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub fn new() -> Result<Self, BootError> {
        Ok(Signals { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    /// Waits for the next one.
    pub async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

pub(super) fn listen(kind: SignalKind) -> Result<Signal, BootError> {
    signal(kind).map_err(BootError::Signals)
}
