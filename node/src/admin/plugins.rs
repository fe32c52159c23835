//! The node's side of `warren plugins`. The command line writes the file, which the node may only be allowed to read.

use warren_broker::plugins::Plugins;
use warren_management::Process;

use super::response::{CommandResult, done, value};
use super::state::NodeState;
use super::{invalid, unavailable};

/// The configured and the running plugins.
pub fn status(state: &NodeState) -> CommandResult {
    let running = state.broker().ok().filter(|_| state.is_ready()).map(|broker| broker.plugins());
    value(state.configuration.plugin_source.status(running))
}

/// Puts the file's list into effect, or changes nothing.
pub async fn reload(state: &NodeState) -> CommandResult {
    let names = state.configuration.plugin_source.read().map_err(|problem| invalid(problem.to_string()))?;
    let plugins = Plugins::resolve(names);
    state.clients()?.set_plugins(state.broker()?, plugins).await.map_err(|error| unavailable(error.to_string()))?;
    tracing::info!(plugins = ?plugins.names(), "enabled plugins set");
    done()
}
