//! `list_history`, and the commands that go into the history. Changes of the metadata get there by themselves.

use serde_json::json;
use warren_broker::Broker;
use warren_management::Process;
use warren_management::history::{self, Filter};
use warren_management::wire::Request;

use super::OPERATOR;
use super::response::{CommandResult, Response, rows_with_warnings};
use super::state::NodeState;

/// Recorded commands that work in a virtual host.
const IN_VHOST: &str =
    "add_member add_replica cancel_job convert delete_member delete_replica discard_lost_segments pause
    reset_offset restart_shovel restart_stream resume start_job transfer_leadership";
/// The other recorded commands.
const GLOBAL: &str = "add_signing_key close_all_connections close_all_user_connections close_connection drain
    enable_feature_flag force_shrink forget_cluster_node grow grow_to_count import_definitions join_cluster post_upgrade
    purge_legacy_store rebalance reload_plugins restart_federation_link resume_listeners revive set_cluster_name
    set_disk_free_limit set_log_level set_vm_memory_high_watermark shrink standby_follow standby_promote stop stop_app
    suspend_listeners";
/// The arguments that are recorded. Others may hold secrets.
const ARGUMENTS: &str = "id level limit member name pid queue queue-pattern reason reference strategy stream to
    type user value vhost-pattern vhosts discard planned";

/// The latest entries, oldest first as in a log.
pub async fn list(broker: &Broker, request: &Request) -> CommandResult {
    // `--node` and `--vhost` are options of all commands, and always have a value.
    let filter = Filter::parse(|name| match name {
        "node" => request.optional("on-node"),
        "vhost" => request.optional("in-vhost"),
        name => request.optional(name),
    })?;

    let found = history::list(broker, &filter).await;
    let warning = |node: &String| format!("the entries of {node} are missing: it is down, slow, or older than 0.4");
    rows_with_warnings(found.items.iter().rev(), found.unresponsive.iter().map(warning).collect())
}

/// Records a command that has ended, if it is one of those above.
pub fn record(state: &NodeState, command: &str, request: &Request, outcome: &CommandResult) {
    let is_among = |commands: &str| commands.split_whitespace().any(|known| known == command);
    // A request without a node's name was forwarded by a peer, which knows the user and records it.
    if request.node.is_empty() || !(is_among(IN_VHOST) || is_among(GLOBAL)) {
        return;
    }
    let Ok(broker) = state.broker() else { return };

    let mut arguments = if is_among(IN_VHOST) { json!({"vhost": request.vhost}) } else { json!({}) };
    for name in ARGUMENTS.split_whitespace() {
        if let Some(value) = request.args.get(name) {
            arguments[name] = value.clone();
        }
    }
    if let Ok(spec) = request.document("spec") {
        arguments["action"] = spec["action"].clone();
    }

    // Only the kind of an error is kept, since its message may quote the request.
    let error = match outcome {
        Err(error) | Ok(Response::Partial(_, error) | Response::Failed(_, error)) => Some(error.code.word()),
        Ok(_) => None,
    };
    history::record_operation(broker, command, OPERATOR.name(), arguments, error);
}
