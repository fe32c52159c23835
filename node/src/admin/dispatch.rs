//! Runs the handler in a command's row.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use warren_broker::Broker;
use warren_management::wire::Request;
use warren_management::{Process, Progress, Result};
use warren_metastore::projections::QueueTarget;

use super::response::CommandResult;
use super::state::NodeState;
use super::{history, item_timeout, unavailable};
use crate::cli::commands;

/// A command with all that its handler may need.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The node that serves it.
    pub state: &'a NodeState,
    /// The name under which it is served.
    pub command: &'a str,
    /// Its arguments and options.
    pub request: &'a Request,
    /// Where a long operation reports how far it is.
    pub progress: &'a Progress,
}

impl<'a> Call<'a> {
    /// Fails while the node boots or its app is stopped.
    pub fn broker(self) -> Result<&'a Arc<Broker>> {
        self.state.broker()
    }

    /// An argument that must be there.
    pub fn arg(self, name: &str) -> Result<&'a str> {
        self.request.text(name)
    }

    /// That of `--vhost`, or the default one.
    pub fn vhost(self) -> &'a str {
        &self.request.vhost
    }

    /// The queue that the argument `queue` names.
    pub fn queue(self) -> Result<Arc<QueueTarget>> {
        Ok(self.broker()?.topology().existing_queue(self.vhost(), self.arg("queue")?)?)
    }

    /// The longest wait for one queue or node.
    pub fn timeout(self) -> Duration {
        item_timeout(self.request)
    }
}

/// What a node does for a command.
#[derive(Clone, Copy)]
pub struct Handler {
    /// An async closure that takes a [`Call`].
    pub work: &'static dyn for<'a> Serve<'a>,
    /// Whether the command is refused while the node boots or its app is stopped.
    pub needs_broker: bool,
}

/// Boxes the future of an async closure, so that closures of different types fit into one table.
pub trait Serve<'a>: Sync {
    /// Calls the closure.
    fn serve(&self, call: Call<'a>) -> Pin<Box<dyn Future<Output = CommandResult> + Send + 'a>>;
}

impl<'a, F, Work> Serve<'a> for F
where
    F: Fn(Call<'a>) -> Work + Sync,
    Work: Future<Output = CommandResult> + Send + 'a,
{
    fn serve(&self, call: Call<'a>) -> Pin<Box<dyn Future<Output = CommandResult> + Send + 'a>> {
        Box::pin(self(call))
    }
}

/// Runs a command, and records it as its row says.
pub(super) async fn run(call: Call<'_>) -> CommandResult {
    let Call { state, command, request, .. } = call;
    let Some(row @ commands::Command { handler: Some(handler), .. }) = commands::served_as(command) else {
        return Err(unavailable(format!("node {} does not support the command `{command}`", call.broker()?.name())));
    };
    if handler.needs_broker {
        call.broker()?;
    }

    let outcome = handler.work.serve(call).await;
    history::record(state, row, request, &outcome);
    outcome
}
