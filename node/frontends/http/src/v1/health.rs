//! Health checks: 200 with status `ok`, or 503 with status `failed` and a reason.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_management::health::{self, Health, QuorumCheck, Severity};
use warren_management::queues::Selector;
use warren_management::{cluster, listener_health};

use crate::Role::{Anyone, Management};
use crate::{ApiError, Call, Result, Route, reply};

const DEFAULT_TIMEOUT_MS: u64 = 70_000;

pub fn routes() -> Vec<Route> {
    let local = |pattern, role, summary, check: fn(&Call) -> Result| {
        Route::new(pattern, role, summary, move |call| ready(check(&call)))
    };
    let leaders = |pattern| Route::new(pattern, Management, "Every replicated queue has a leader", leaders);
    vec![
        Route::new("GET /health/findings", Management, "What is wrong with the cluster, and how to fix it", findings),
        Route::new("GET /health/checks/cluster", Management, "The cluster has no finding", no_findings)
            .query(&["local:boolean?", "critical:boolean?"]),
        local("GET /health/checks/alarms", Management, "No node has an alarm", |call| alarms(call, None)),
        local("GET /health/checks/local-alarms", Management, "This node has no alarm", local_alarms),
        local(
            "GET /health/checks/certificate-expiration/{within}/{unit}",
            Management,
            "No certificate expires soon",
            certificates,
        ),
        local("GET /health/checks/port-listener/{port}", Management, "The node listens on a port", port),
        local(
            "GET /health/checks/protocol-listener/{protocols}",
            Management,
            "The node serves these protocols",
            protocols,
        ),
        Route::new("GET /health/checks/virtual-hosts", Management, "All virtual hosts are served", vhosts),
        local("GET /health/checks/metadata-store/initialized", Management, "The metadata store has started", metadata),
        local(
            "GET /health/checks/metadata-store/initialized/with-data",
            Management,
            "The metadata store has a virtual host",
            metadata_with_data,
        ),
        local(
            "GET /health/checks/metadata-store/leader",
            Anyone,
            "A metadata leader reaches the node",
            metadata_leader,
        ),
        local("GET /health/checks/is-in-service", Anyone, "The node has booted and is not drained", in_service),
        local("GET /health/checks/below-node-connection-limit", Anyone, "The node takes more connections", below_limit),
        local("GET /health/checks/ready-to-serve-clients", Anyone, "A new client would be served", ready_for_clients),
        local("GET /health/checks/is-primary", Anyone, "The cluster is not a warm standby", is_primary),
        local("GET /health/checks/reached-target-cluster-size", Anyone, "Enough nodes have joined", cluster_size),
        Route::new("GET /aliveness-test/{vhost}", Management, "The virtual host is served", vhosts),
        local("GET /healthchecks/node", Management, "Older name of local-alarms", local_alarms),
        local("GET /healthchecks/node/{node}", Management, "A node is running and has no alarm", named_node),
        Route::new(
            "GET /health/checks/node-is-quorum-critical",
            Management,
            "Stopping this node costs no quorum",
            quorum_critical,
        ),
        leaders("GET /health/checks/quorum-queues-without-elected-leaders/all-vhosts"),
        leaders("GET /health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}"),
        leaders("GET /health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}"),
        leaders("GET /health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}"),
    ]
}

fn pass(mut details: Value) -> Result {
    details["status"] = "ok".into();
    reply::ok(details)
}

fn fail(reason: &str, mut details: Value) -> Result {
    details["status"] = "failed".into();
    details["reason"] = reason.into();
    Ok(reply::json(StatusCode::SERVICE_UNAVAILABLE, &details))
}

fn expect(healthy: bool, reason: &str, details: Value) -> Result {
    if healthy { pass(json!({})) } else { fail(reason, details) }
}

fn alarms(call: &Call, node: Option<&str>) -> Result {
    let mut alarms = cluster::alarms(&call.broker);
    alarms.retain(|alarm| node.is_none_or(|node| node == alarm.node));
    expect(alarms.is_empty(), "resource alarms are in effect", json!({"alarms": alarms}))
}

fn local_alarms(call: &Call) -> Result {
    alarms(call, Some(call.broker.name()))
}

fn named_node(call: &Call) -> Result {
    let nodes = call.broker.metadata().nodes();
    let node = nodes.iter().find(|node| *node.name == *call.param("node")).ok_or_else(ApiError::not_found)?;
    if node.id != call.broker.me() && !call.broker.queue_transport().is_up(node.id) {
        return fail("nodedown", json!({}));
    }
    alarms(call, Some(&node.name))
}

fn certificates(call: &Call) -> Result {
    let within = listener_health::period(call.param("within"), call.param("unit"))?;
    let expiring = listener_health::expiring_certificates(&*call.process, within);
    expect(expiring.is_empty(), "certificates are expiring", json!({"expired": expiring}))
}

fn port(call: &Call) -> Result {
    let port: u16 = call.param("port").parse().map_err(|_| ApiError::bad_request("port must be from 0 to 65535"))?;
    let ports: Vec<u16> = call.process.listeners().iter().map(|listener| listener.port).collect();
    if ports.contains(&port) {
        pass(json!({"port": port}))
    } else {
        fail("No active listener", json!({"missing": port, "ports": ports}))
    }
}

fn protocols(call: &Call) -> Result {
    let wanted = call.param("protocols").split(',');
    let (found, missing): (Vec<_>, Vec<_>) =
        wanted.partition(|name| health::has_protocol_listener(&*call.process, name));
    let open: Vec<&str> = call.process.listeners().iter().map(|listener| listener.protocol).collect();
    if missing.is_empty() {
        pass(json!({"protocols": found}))
    } else {
        fail("No active listener", json!({"missing": missing, "protocols": open}))
    }
}

async fn vhosts(call: Call) -> Result {
    let down = call.visible(health::vhosts_down(&*call.process)?).await;
    expect(down.is_empty(), "some virtual hosts are down", json!({"virtual-hosts": down}))
}

fn metadata(call: &Call) -> Result {
    expect(!call.broker.metadata().nodes().is_empty(), "the metadata store is not initialized", json!({}))
}

fn metadata_with_data(call: &Call) -> Result {
    expect(health::metadata_has_data(&call.broker), "the metadata store has no virtual host", json!({}))
}

fn metadata_leader(call: &Call) -> Result {
    expect(call.broker.metadata().reaches_leader(), health::NO_METADATA_LEADER, json!({}))
}

fn in_service(call: &Call) -> Result {
    expect(
        call.process.is_ready() && !call.broker.maintenance().is_in_maintenance(),
        "the node is not in service",
        json!({}),
    )
}

fn is_primary(call: &Call) -> Result {
    expect(warren_management::standby::is_primary(&call.broker), "the cluster is a warm standby", json!({}))
}

fn below_limit(call: &Call) -> Result {
    let connections = call.broker.connections().len();
    let limit = call.broker.config().max_connections;
    expect(limit.is_none_or(|limit| connections < limit), "the connection limit is reached", json!({"limit": limit}))
}

fn ready_for_clients(call: &Call) -> Result {
    let obstacles = listener_health::connection_obstacles(&*call.process);
    if obstacles.is_empty() { in_service(call) } else { fail(&obstacles.join("; "), json!({})) }
}

fn cluster_size(call: &Call) -> Result {
    let size = health::ClusterSize::of(&call.broker);
    let details = json!({"members": size.members, "online": size.online, "target": size.target});
    if size.is_reached() { pass(details) } else { fail("the cluster is below its target size", details) }
}

fn timeout(call: &Call) -> Result<Duration> {
    let ms = call.header("timeout").map_or(Ok(DEFAULT_TIMEOUT_MS), str::parse);
    ms.map(Duration::from_millis).map_err(|_| ApiError::bad_request("the timeout header must be milliseconds"))
}

async fn visible_findings(call: &Call, health: &Health) -> Vec<health::Finding> {
    // Monitors see all virtual hosts, also one that was deleted during the survey.
    let sees_all = call.has(crate::Role::Monitoring);
    let visible = call.vhosts().await;
    health.findings_in(&|vhost| sees_all || visible.binary_search_by(|name| (**name).cmp(vhost)).is_ok())
}

async fn findings(call: Call) -> Result {
    let health = Health::survey(&*call.process).await?;
    let findings = visible_findings(&call, &health).await;
    call.item(json!({"status": health::status_of(&findings), "findings": findings}))
}

async fn no_findings(call: Call) -> Result {
    let threshold = if call.flag("critical")? { Severity::Critical } else { Severity::Warning };
    let node = call.flag("local")?.then(|| call.broker.name());
    let Ok(health) = tokio::time::timeout(timeout(&call)?, Health::survey(&*call.process)).await else {
        return fail("the check timed out", json!({}));
    };

    let mut findings = visible_findings(&call, &health?).await;
    findings.retain(|finding| finding.fails(threshold, node));
    match findings.first() {
        Some(worst) => fail(&worst.reason, json!({"findings": findings})),
        None => pass(json!({})),
    }
}

async fn quorum_critical(call: Call) -> Result {
    match tokio::time::timeout(timeout(&call)?, health::quorum_critical(&*call.process)).await {
        Ok(Ok(QuorumCheck::SingleNode)) => pass(json!({"reason": "single node cluster"})),
        Ok(Ok(QuorumCheck::UnderMaintenance)) => pass(json!({"reason": "node is under maintenance"})),
        Ok(Ok(QuorumCheck::Safe)) => pass(json!({})),
        Ok(Ok(QuorumCheck::Critical(groups))) => {
            fail("stopping this node would cost a quorum", affected(&call, groups).await)
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => fail("the check timed out", json!({})),
    }
}

async fn leaders(call: Call) -> Result {
    let selector = Selector::new(None, call.optional_param("pattern"))?;
    let check = health::leaderless_queues(&*call.process, &selector, call.optional_param("vhost"));
    match tokio::time::timeout(timeout(&call)?, check).await {
        Ok(Ok(queues)) => {
            expect(queues.is_empty(), "some queues have no elected leader", affected(&call, queues).await)
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => fail("the check timed out", json!({})),
    }
}

async fn affected(call: &Call, mut groups: Vec<health::Affected>) -> Value {
    let named: BTreeSet<String> = groups.iter().filter_map(|group| group.virtual_host.clone()).collect();
    let visible = call.visible(Vec::from_iter(named)).await;
    groups.retain(|group| group.virtual_host.as_ref().is_none_or(|vhost| visible.binary_search(vhost).is_ok()));
    for group in &mut groups {
        // The metadata group has no virtual host, but statically typed clients need a string in this field.
        group.virtual_host.get_or_insert_with(|| "(not applicable)".to_owned());
    }
    json!({"queues": groups})
}
