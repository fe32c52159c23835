//! `list_history`, and the recording of commands as their rows say.

use serde_json::Value;
use warren_broker::Broker;
use warren_management::Process;
use warren_management::history::{self, Filter, Operation};
use warren_management::wire::Request;

use super::OPERATOR;
use super::response::{CommandResult, Response, rows_with_warnings};
use super::state::NodeState;
use crate::cli::commands::{Audit, Command};
use crate::logging;

/// The latest entries, oldest first as in a log.
pub async fn list(broker: &Broker, request: &Request) -> CommandResult {
    // The filters have other option names, because the global `--node` and `--vhost` always have a value.
    let filter = Filter::parse(|name| match name {
        "node" => request.optional("on-node"),
        "vhost" => request.optional("in-vhost"),
        name => request.optional(name),
    })?;

    let found = history::list(broker, &filter).await;
    let warning = |node: &String| format!("the entries of {node} are missing: it is down or slow");
    rows_with_warnings(found.items.iter().rev(), found.unresponsive.iter().map(warning).collect())
}

/// Records a command that has ended, unless its row says otherwise.
pub fn record(state: &NodeState, row: &Command, request: &Request, outcome: &CommandResult) {
    // A request without a node's name was forwarded by a peer, which knows the user and records it.
    if request.node.is_empty() {
        return;
    }
    let Some(operation) = operation(row, request) else { return };

    // Only the kind of an error is kept, since its message may quote the request.
    let error = match outcome {
        Err(error) | Ok(Response::Partial(_, error) | Response::Failed(_, error)) => Some(error.code.word()),
        Ok(_) => None,
    };
    let operation = operation.with("error", error);

    match state.broker() {
        Ok(broker) => operation.record(broker),
        Err(_) => warren_env::blocking::in_place(|| {
            let node = state.configuration.node.as_str();
            let max_size = state.configuration.settings.log.history_size;
            history::store_without_broker(operation, node, &state.data(), max_size, logging::audit_sink().as_ref());
        }),
    }
}

/// Keeps only the arguments that the row names, since a caller may send anything.
fn operation(row: &Command, request: &Request) -> Option<Operation> {
    let mut operation = Operation::new(row.remote_name, OPERATOR.name());
    match row.audit {
        Audit::ReadOnly | Audit::OwnEntries => return None,
        Audit::InVhost if !request.flag("global") => operation = operation.with("vhost", &*request.vhost),
        Audit::InVhost | Audit::Operation => {}
    }

    // `vhosts` collects each `--vhost`, which is an option of all commands.
    for name in row.argument_names().chain(["vhosts"]) {
        operation = operation.with(name, request.args.get(name).cloned());
    }
    if let Ok(Value::Object(spec)) = request.document("spec") {
        operation = spec.into_iter().fold(operation, |operation, (name, value)| operation.with(&name, value));
    }
    Some(operation)
}
