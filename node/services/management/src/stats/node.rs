//! The row of this node.

use serde_json::{Value, json};
use warren_broker::alarms::Resource;
use warren_broker::stats::{Metric, Subject};
use warren_broker::{Broker, identity};
use warren_net::{ConnectionLimit, reserved_descriptors};

use super::{CHURN, IO_TIMES, Query, RESOURCES, Reading, Row, TRAFFIC};
use crate::node::NOT_APPLICABLE;
use crate::{Listening, Process};

/// The reported limit of Erlang processes, which monitoring tools divide by. Warren's tasks have no limit, so this is
/// Erlang's maximum.
pub const PROCESS_LIMIT: u32 = (1 << 27) - 1;

pub fn row(process: &dyn Process, broker: &Broker, query: &Query) -> Row {
    broker.measure_node();
    let info = process.info();
    let listener = |open: &Listening| {
        json!({
            "node": broker.name(), "protocol": open.protocol, "ip_address": open.interface.trim_matches(['[', ']']),
            "port": open.port, "tls": open.tls.is_some(), "socket_opts": [],
        })
    };
    let version = broker.feature_flags().client_version();
    let identity = json!({
        "product_version": identity::VERSION,
        "rabbitmq_version": version,
        "erlang_version": NOT_APPLICABLE,
        "erlang_full_version": NOT_APPLICABLE,
        "crypto_lib_version": "rustls",
        "applications": [{"name": "rabbit", "description": identity::PRODUCT, "version": version}],
        "enabled_plugins": broker.plugins().names(),
        "listeners": process.listeners().iter().map(listener).collect::<Value>(),
        "os_pid": info.pid.to_string(),
        "uptime": broker.started().elapsed().as_millis() as u64,
        "node_tags": info.tags,
        "db_dir": info.data_directory,
        "config_files": info.config_files,
        "log_files": info.log_files,
        "mem_calculation_strategy": info.vm_memory_calculation_strategy,
        "disk_free": info.disk_free.unwrap_or_default(),
        "rates_mode": broker.stats().rates_mode().name(),
        "auth_mechanisms": mechanisms(process),
        "net_ticktime": broker.config().net_ticktime.as_secs(),
        "partitions": broker.legacy().partitions(),
        "auth_attempts": crate::logins::by_protocol(broker),
    });
    let mut row = query.row(broker.name().to_owned(), identity);
    row.coverage.since = broker.stats().first_sampled_at();
    row.merge(query.row(String::new(), usage(process, broker)));
    query.read(broker, broker.stats().node(), &[CHURN, RESOURCES].concat(), &mut row);
    query.read(broker, broker.stats().node(), &IO_TIMES.map(|(_, time, _)| time), &mut row);
    row.merge(links(broker, query));
    row
}

/// The name of a peer link's reading in a node's row.
pub fn link_key(peer: &str, metric: Metric) -> String {
    format!("{} {peer}", metric.name())
}

fn links(broker: &Broker, query: &Query) -> Row {
    let mut peers = broker.transport().traffic();
    let mut links = Vec::new();
    let mut row = Row::default();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    for peer in peers.iter().filter(|peer| broker.transport().is_up(peer.node)) {
        let meter = broker.stats().find(&Subject::Peer(peer.node));
        let (Some((local, remote)), Some(meter)) = (peer.addresses, meter) else { continue };
        links.push(json!({
            "name": peer.name, "peer_addr": remote.ip().to_canonical(), "peer_port": remote.port(),
            "sock_addr": local.ip().to_canonical(), "sock_port": local.port(),
        }));
        for &metric in TRAFFIC {
            let reading = Reading::of(&meter, metric, broker.stats(), query.ranges.node_stats);
            row.readings.insert(link_key(&peer.name, metric), reading);
        }
    }
    row.merge(query.row(String::new(), json!({"cluster_links": links})));
    row
}

fn mechanisms(process: &dyn Process) -> Value {
    let config = process.effective_config();
    let enabled = config["auth_mechanisms"].as_array().into_iter().flatten().filter_map(Value::as_str);
    enabled.map(|name| json!({"name": name, "description": format!("SASL {name}"), "enabled": true})).collect()
}

/// The sockets that clients use, and their limit.
pub fn client_sockets() -> (usize, usize) {
    let sockets = ConnectionLimit::clients();
    (sockets.used(), sockets.max())
}

fn usage(process: &dyn Process, broker: &Broker) -> Value {
    let limits = broker.alarms().stats();
    let sockets = ConnectionLimit::clients();
    let alarm = |wanted| broker.alarms().own().iter().any(|resource| resource == wanted);
    let runtime = tokio::runtime::Handle::current().metrics();
    json!({
        "mem_limit": limits.memory_limit,
        "mem_alarm": alarm(Resource::Memory),
        "disk_free_limit": limits.disk_limit,
        "disk_free_alarm": alarm(Resource::Disk),
        "fd_total": sockets.max() + reserved_descriptors(),
        "sockets_used": sockets.used() + process.listeners().len(),
        "sockets_total": sockets.max(),
        "proc_total": PROCESS_LIMIT,
        "run_queue": runtime.global_queue_depth(),
        "processors": runtime.num_workers(),
        "connections": broker.connections().len(),
        "channels": broker.connections().channel_count(),
        "outboxes": outboxes(broker),
    })
}

/// The queues with messages in their outbox, and how many. These include the results of atomic commits, which a queue's
/// own count of messages leaves out.
fn outboxes(broker: &Broker) -> Value {
    let backlogs = broker.dead_letters().backlogs().into_iter();
    backlogs
        .filter_map(|(group, messages)| {
            let queue = broker.metadata().queue_of_group(group)?;
            Some(json!({"vhost": &*queue.vhost, "name": &*queue.name, "messages": messages}))
        })
        .collect()
}
