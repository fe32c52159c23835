//! Commands for the state and the resource limits of this node.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use rustix::process::{Resource, getrlimit};
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::alarms::{DiskLimit, MemoryLimit};
use warren_management::maintenance::BlockedClients;
use warren_management::node::{self, ListenerInfo, NOT_APPLICABLE};
use warren_management::wire::{DOCUMENT, Request};
use warren_management::{App, Process, Result, events, lifecycle, maintenance};
use warren_net::ConnectionLimit;

use super::response::{CommandResult, Response, done, reply, row, text, to_row};
use super::state::NodeState;
use super::{OPERATOR, invalid};
use crate::config::value;
use crate::process::status;

/// Probes call `status`, so it does not wait long for the figures of a busy store.
const MEMORY_TIMEOUT: Duration = Duration::from_millis(500);

/// Replies with the process id and its start time, so that the caller can wait for the exit.
pub fn stop(state: &NodeState) -> CommandResult {
    lifecycle::stop(state, OPERATOR)?;
    let start_time = status::start_time(rustix::process::getpid());
    Ok(Response::Value(json!({"pid": std::process::id(), "start_time": start_time})))
}

/// `drain`. With `--restarting`, the peers expect the node back after its next orderly stop.
pub async fn drain(state: &NodeState, request: &Request) -> CommandResult {
    let broker = state.broker()?;
    // This comes first, because a stop hook goes on to stop the node even if the drain times out.
    if request.flag("restarting") {
        broker.maintenance().expect_back();
    }

    reply(maintenance::drain(state, OPERATOR, BlockedClients::of(request)).await)
}

/// `is_running`.
pub fn is_running(state: &NodeState) -> CommandResult {
    let node = &state.configuration.node;
    let running = state.is_ready();
    let words = if running { "is fully booted and running" } else { "is not running or is still booting" };
    let incarnation = state.broker().map_or(state.identity.incarnation, |broker| broker.incarnation());
    Ok(Response::Value(json!({
        "running": running,
        "app": state.app,
        "incarnation": incarnation,
        "text": format!("Warren on node {node} {words}"),
    })))
}

/// `is_booting`.
pub fn is_booting(state: &NodeState) -> CommandResult {
    let node = &state.configuration.node;
    if state.is_ready() || state.app == App::Stopped {
        text(format!("Node {node} is not booting"))
    } else {
        text(format!("Node {node} is booting: {}", state.phase()))
    }
}

/// `listeners`.
pub fn listeners(state: &NodeState) -> CommandResult {
    let node = state.configuration.node.as_str();
    let listeners = node::listeners(state);
    let line = |listener: &ListenerInfo| {
        let ListenerInfo { interface, port, protocol, purpose, .. } = listener;
        format!("Interface: {interface}, port: {port}, protocol: {protocol}, purpose: {purpose}")
    };
    let lines: Vec<String> = listeners.iter().map(line).collect();
    let document = json!({"result": "ok", "node": node, "listeners": listeners});
    Ok(Response::Value(json!({"text": lines.join("\n"), DOCUMENT: document})))
}

/// The node's status, with the remaining keys that scripts expect of rabbitmqctl.
pub async fn status(state: &NodeState) -> CommandResult {
    let mut status = to_row(node::status(state).await)?;
    status.extend(row([
        ("memory", memory(state).await),
        ("file_descriptors", file_descriptors()),
        ("connection_obstacles", json!(warren_management::listener_health::connection_obstacles(state))),
        ("erlang_version", NOT_APPLICABLE.into()),
        ("crypto_lib_version", NOT_APPLICABLE.into()),
        ("processes", json!({"used": tokio::runtime::Handle::current().metrics().num_alive_tasks(), "limit": null})),
        ("run_queue", 0.into()),
        ("net_ticktime", state.configuration.settings.net_ticktime.as_secs().into()),
        ("active_plugins", json!(state.broker().map(|broker| broker.plugins().names()).unwrap_or_default())),
        ("enabled_plugin_file", state.configuration.plugin_source.file.display().to_string().into()),
    ]));

    // Fail until the node serves clients, because scripts poll `status` to learn when they can connect.
    Ok(match state.broker().and_then(|_| super::checks::running(state)) {
        Ok(_) => Response::Value(status.into()),
        Err(error) => Response::Failed(status.into(), error),
    })
}

/// Memory by RabbitMQ's categories. There is only the total while the broker does not run, or its stores are stalled.
async fn memory(state: &NodeState) -> Value {
    let Ok(Ok(breakdown)) = tokio::time::timeout(MEMORY_TIMEOUT, node::memory_categories(state)).await else {
        return json!({"strategy": "rss", "total": {"rss": state.resident_memory()}});
    };
    let mut memory = json!(breakdown.categories);
    memory["strategy"] = breakdown.strategy.into();
    memory["total"] = json!(breakdown.total);
    memory
}

fn file_descriptors() -> Value {
    let sockets = ConnectionLimit::clients();
    json!({
        "total_used": warren_broker::open_descriptors(),
        "total_limit": getrlimit(Resource::Nofile).current,
        "sockets_used": sockets.used(),
        "sockets_limit": sockets.max(),
    })
}

/// `erlang_cookie_hash`: the digest that RabbitMQ shows for a cookie equal to the cluster secret.
pub fn secret_hash(broker: &Broker) -> CommandResult {
    let hash = STANDARD.encode(Md5::digest(&broker.config().secret));
    Ok(Response::Value(json!({"text": hash, DOCUMENT: {"result": "ok", "value": hash}})))
}

/// `set_vm_memory_high_watermark`: a fraction of the memory, or `absolute` and a size.
pub fn set_memory_limit(broker: &Broker, request: &Request) -> CommandResult {
    reply(node::set_memory_limit(broker, OPERATOR, memory_limit(request)?))
}

/// `set_disk_free_limit`: a size, or `mem_relative` and how many times the memory.
pub async fn set_disk_limit(broker: &Broker, request: &Request) -> CommandResult {
    reply(node::set_disk_limit(broker, OPERATOR, disk_limit(request)?).await)
}

/// Parses the arguments of [`set_memory_limit`].
pub fn memory_limit(request: &Request) -> Result<MemoryLimit> {
    let limit = match request.text("limit")? {
        "absolute" => value::bytes(request.text("value")?).map(MemoryLimit::Absolute),
        fraction => value::number(fraction, 1.0).map(MemoryLimit::Relative),
    };
    limit.map_err(|error| invalid(error.to_string()))
}

/// Parses the arguments of [`set_disk_limit`].
pub fn disk_limit(request: &Request) -> Result<DiskLimit> {
    let limit = match request.text("limit")? {
        "mem_relative" => value::number(request.text("value")?, f64::MAX).map(DiskLimit::OfMemory),
        size => value::bytes(size).map(DiskLimit::Absolute),
    };
    limit.map_err(|error| invalid(error.to_string()))
}

/// `consume_event_stream`.
pub fn follow_events(broker: &Broker, request: &Request) -> CommandResult {
    events::follow(broker, OPERATOR, request.non_empty("pattern").unwrap_or(".*")).map(Response::Text)
}

/// Forgets the samples behind rates and charts.
pub fn reset_statistics(broker: &Broker) -> CommandResult {
    broker.stats().reset_history();
    done()
}
