//! Health checks in the words of rabbitmq-diagnostics.

use serde_json::json;
use warren_broker::Broker;
use warren_broker::start::DISCOVERY_PHASE;
use warren_management::health::{self, Affected, Health, QuorumCheck, Severity};
use warren_management::node::listeners;
use warren_management::queues::Selector;
use warren_management::wire::{DOCUMENT, Request};
use warren_management::{Process, listener_health};

use super::response::{CommandResult, Response, done, text, value};
use super::state::NodeState;
use super::{invalid, unavailable};

/// Unreplicated queues that a check names.
const MAX_NAMED: usize = 20;

/// `check_health`.
pub async fn findings(state: &NodeState, request: &Request) -> CommandResult {
    let threshold = if request.flag("critical") { Severity::Critical } else { Severity::Warning };
    let node = request.flag("local").then(|| state.configuration.node.as_str());
    let mut findings = Health::survey(state).await?.findings();
    findings.retain(|finding| finding.fails(threshold, node));

    if findings.is_empty() {
        return value(json!({DOCUMENT: {"result": "ok", "findings": []}}));
    }
    let paragraphs: Vec<String> = findings.iter().map(|finding| health::describe(&json!(finding))).collect();
    Ok(Response::Failed(json!({"findings": findings}), unavailable(paragraphs.join("\n\n"))))
}

pub fn running(state: &NodeState) -> CommandResult {
    if state.is_ready() {
        return done();
    }
    let node = &state.configuration.node;
    let why = format!("Warren on node {node} is not fully booted and running: {}", state.phase());
    Err(unavailable(why))
}

pub fn certificate_expiration(state: &NodeState, request: &Request) -> CommandResult {
    let count = request.text("within")?;
    let unit = request.text("unit")?;
    let expiring = listener_health::expiring_certificates(state, listener_health::period(count, unit)?);
    if expiring.is_empty() {
        return Ok(Response::Value(json!({DOCUMENT: {"result": "ok"}})));
    }
    let mut why = format!("Certificates have expired or expire within {count} {unit}:");
    for listener_health::ExpiringCertificate { protocol, port, file, subject, expires_on, .. } in &expiring {
        why += &format!("\n{expires_on}: {subject} in {file}, port: {port}, protocol: {protocol}");
    }
    Ok(Response::Failed(json!({"expired": expiring}), unavailable(why)))
}

pub fn port_listener(state: &NodeState, request: &Request) -> CommandResult {
    let wanted = request.text("port")?;
    let Ok(port) = wanted.parse::<u16>() else {
        return Err(invalid(format!("`{wanted}` is not a port")));
    };
    let node = state.configuration.node.as_str();
    let listeners = listeners(state);
    let mut found: Vec<u16> = listeners.iter().map(|listener| listener.port).collect();
    found.sort_unstable();
    if health::has_port_listener(state, port) {
        return Ok(Response::Value(json!({DOCUMENT: {"result": "ok", "node": node, "port": port}})));
    }
    let ports: Vec<String> = found.iter().map(ToString::to_string).collect();
    let why = format!(
        "No listener for port {port} is active on node {node}. Found listeners that use the following ports: {}",
        ports.join(", ")
    );
    let details = json!({"missing": port, "ports": found, "listeners": listeners});
    Ok(Response::Failed(details, unavailable(why)))
}

pub fn protocol_listener(state: &NodeState, request: &Request) -> CommandResult {
    let wanted = health::canonical_protocol(state, request.text("protocol")?);
    let node = state.configuration.node.as_str();
    let listeners = listeners(state);
    let found: Vec<&str> = listeners.iter().map(|listener| listener.protocol.as_str()).collect();
    if health::has_protocol_listener(state, &wanted) {
        return Ok(Response::Value(json!({DOCUMENT: {"result": "ok", "node": node, "protocol": wanted}})));
    }
    let why = format!(
        "No listener for protocol {} is active on node {node}. Found listeners for the following protocols: {}",
        request.text("protocol")?,
        found.join(", ")
    );
    let details = json!({"missing": wanted, "protocols": found, "listeners": listeners});
    Ok(Response::Failed(details, unavailable(why)))
}

/// `has_reached_target_cluster_size`: whether the cluster has the nodes that the configuration hints at.
pub fn has_reached_target_cluster_size(broker: &Broker) -> CommandResult {
    let size = health::ClusterSize::of(broker);
    let nodes = size.members;
    let target = size.target;
    let reached = size.is_reached();
    let text = match reached {
        true => format!("The cluster has reached its target size: it has {nodes} of {target} nodes"),
        false => format!("The cluster has not reached its target size yet: it has {nodes} of {target} nodes"),
    };
    Ok(Response::Value(json!({"text": text, "reached": reached, "nodes": nodes, "target": target})))
}

/// `check_if_metadata_store_is_initialized`: a node has no broker before its metadata store is initialised.
pub fn metadata_is_initialized(broker: &Broker) -> CommandResult {
    text(format!("Metadata store on node {} has completed its initialisation", broker.name()))
}

/// `check_if_metadata_store_is_initialized_with_data`: there is a virtual host.
pub fn metadata_has_data(broker: &Broker) -> CommandResult {
    if health::metadata_has_data(broker) {
        return text(format!("Metadata store on node {} is initialised and has data", broker.name()));
    }
    let why = format!("Metadata store on node {} has no virtual host: it was not initialised with data", broker.name());
    Err(unavailable(why))
}

/// `check_metadata_leader`: changes of the metadata reach this node.
pub fn metadata_leader(broker: &Broker) -> CommandResult {
    if broker.metadata().reaches_leader() {
        return text(format!("Changes of the metadata reach node {}", broker.name()));
    }
    Err(unavailable(format!("On node {}, {}", broker.name(), health::NO_METADATA_LEADER)))
}

pub fn virtual_hosts(state: &NodeState) -> CommandResult {
    let node = &state.configuration.node;
    let down = health::vhosts_down(state)?;
    if state.is_ready() && down.is_empty() {
        return text(format!("All virtual hosts on node {node} are running"));
    }
    Err(unavailable(format!("Some virtual hosts on node {node} are down:\n{}", down.join("\n"))))
}

pub async fn quorum_critical(state: &NodeState) -> CommandResult {
    let broker = state.broker()?;
    let node = broker.name();
    text(match health::quorum_critical(state).await? {
        QuorumCheck::SingleNode => format!("Node {node} is the only one of its cluster: the check does not apply"),
        QuorumCheck::UnderMaintenance => format!("Node {node} is in maintenance mode: the check does not apply"),
        QuorumCheck::Safe => {
            let text =
                format!("There are no quorum queues or metadata that would lose their majority without node {node}");
            return value(json!({"text": text, "warnings": unreplicated(broker)}));
        }
        QuorumCheck::Critical(groups) => {
            let why = format!(
                "The following would lose their majority if node {node} stopped:\n{}",
                names(&groups).join("\n")
            );
            return Ok(Response::Failed(json!({"queues": groups}), unavailable(why)));
        }
    })
}

/// One poll of `await_online_quorum_plus_one`.
pub async fn quorum_plus_one(state: &NodeState, request: &Request) -> CommandResult {
    // No majority counts on a node that has not found its cluster, so its stop hook has nothing to wait for.
    if request.flag("stopping") && state.phase() == DISCOVERY_PHASE {
        return value(json!({"waits_for": [], "warnings": []}));
    }

    let groups = match request.flag("stopping") {
        true => health::announce_stop(state).await?,
        false => health::at_minimum_quorum(state).await?,
    };
    value(json!({"waits_for": names(&groups), "warnings": unreplicated(state.broker()?)}))
}

/// Warns of the queues that stop with this node, although it is safe to stop.
fn unreplicated(broker: &Broker) -> Vec<String> {
    let queues = health::unreplicated_queues(broker);
    let warning = |queue: &Affected| format!("{} is not replicated, and stops with this node", queue.readable_name);
    let mut warnings: Vec<String> = queues.iter().take(MAX_NAMED).map(warning).collect();
    if queues.len() > MAX_NAMED {
        warnings.push(format!("so do {} more queues: see list_queues --local", queues.len() - MAX_NAMED));
    }
    warnings
}

/// One poll of `await_online_synchronized_mirror`.
pub async fn synchronized_mirror(state: &NodeState) -> CommandResult {
    value(json!({"waits_for": names(&health::mirror_sync_critical(state).await?)}))
}

pub async fn mirror_sync_critical(state: &NodeState) -> CommandResult {
    let node = state.broker()?.name();
    let queues = health::mirror_sync_critical(state).await?;
    if queues.is_empty() {
        return text(format!("No mirrored queue would lose its majority without node {node}"));
    }
    let why = format!("The following would lose their majority if node {node} stopped:\n{}", names(&queues).join("\n"));
    Ok(Response::Failed(json!({"queues": queues}), unavailable(why)))
}

pub async fn leaders(state: &NodeState, request: &Request) -> CommandResult {
    let broker = state.broker()?;
    let selector = Selector::new(None, request.optional("pattern"))?;
    let vhost = (!request.flag("across-all-vhosts")).then_some(request.vhost.as_str());
    let queues = health::leaderless_queues(state, &selector, vhost).await?;
    if queues.is_empty() {
        return text(format!("Node {} reported all quorum queues as having responsive leader replicas", broker.name()));
    }
    Err(unavailable(format!("Quorum queues without an elected leader:\n{}", names(&queues).join("\n"))))
}

pub fn initial_sync(broker: &Broker) -> CommandResult {
    let node = broker.name();
    let queues = health::syncing_replicas(broker);
    if queues.is_empty() {
        return text(format!("All quorum queue members on node {node} have caught up"));
    }
    Err(unavailable(format!("Replicas still in their initial sync on node {node}:\n{}", names(&queues).join("\n"))))
}

fn names(groups: &[Affected]) -> Vec<&str> {
    groups.iter().map(|group| group.readable_name.as_str()).collect()
}

/// The alarms of the cluster. The command line judges them.
pub fn alarms(broker: &Broker) -> CommandResult {
    value(json!({"alarms": warren_management::cluster::alarms(broker)}))
}

/// The deprecated features in use. The command line judges them.
pub fn deprecated_features(broker: &Broker) -> CommandResult {
    value(json!({"deprecated_features": warren_management::feature_flags::used_features(broker)}))
}
