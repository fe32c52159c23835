//! Runs the handler in a command's row.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use warren_broker::Broker;
use warren_broker::definitions::Rehearsal;
use warren_broker::operations::admin::Accounts;
use warren_broker::operations::policy::Parameters;
use warren_management::wire::{Request, STALE_LISTING};
use warren_management::{Code, Error, Process, Progress, Result};
use warren_metastore::projections::QueueTarget;

use super::response::{CommandResult, Response};
use super::state::NodeState;
use super::{history, invalid, item_timeout, unavailable};
use crate::cli::commands::{self, DryRun};
use crate::logging;

/// How long a listing waits for the metadata's next leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// In a dry run, the copy of the metadata that takes the command's changes.
    pub rehearsal: Option<&'a Rehearsal>,
}

impl<'a> Call<'a> {
    /// Fails while the node boots or its app is stopped.
    pub fn broker(self) -> Result<&'a Arc<Broker>> {
        self.state.broker()
    }

    /// The users, permissions and virtual hosts that the command changes.
    pub fn accounts(self) -> Result<&'a Accounts> {
        Ok(self.rehearsal.map_or(self.broker()?.accounts(), Rehearsal::accounts))
    }

    /// The parameters and limits that the command changes.
    pub fn parameters(self) -> Result<&'a Parameters> {
        Ok(self.rehearsal.map_or(self.broker()?.parameters(), Rehearsal::parameters))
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

    // A request without a node's name comes from a peer, which asks only whether this node serves.
    let may_be_stale = row.lists_metadata && !request.node.is_empty() && !is_current(call.broker()?).await;
    let outcome = handler.work.serve(call).await;
    history::record(state, row, request, &outcome);

    match outcome {
        Ok(Response::Rows(rows) | Response::Documented(rows, _)) if may_be_stale => {
            Ok(Response::Partial(rows, Error::new(Code::Timeout, STALE_LISTING)))
        }
        outcome => outcome,
    }
}

/// Whether changes of the metadata reach this node. It waits out an election.
async fn is_current(broker: &Broker) -> bool {
    let metadata = broker.metadata();
    metadata.reaches_leader() || metadata.reaches_majority() && metadata.fence(ELECTION_TIMEOUT).await.is_ok()
}

/// Runs the command that the argument `command` names on a copy of the metadata.
pub async fn rehearse(call: Call<'_>) -> CommandResult {
    let name = call.arg("command")?;
    let row = commands::served_as(name).filter(|row| matches!(row.dry_run, DryRun::Rehearsal));
    let handler = row.and_then(|row| row.handler).ok_or_else(|| invalid(format!("`{name}` has no dry run")))?;

    let rehearsal = call.broker()?.rehearse_command().await?;
    let work = handler.work.serve(Call { rehearsal: Some(&rehearsal), ..call });
    logging::muted(work).await
}
