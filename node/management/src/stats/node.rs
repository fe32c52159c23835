//! The row of this node.

use serde_json::{Value, json};
use warren_broker::alarms::Resource;
use warren_broker::{Broker, identity};
use warren_net::{ConnectionLimit, reserved_descriptors};

use super::{CHURN, Query, RESOURCES, Row};
use crate::node::NOT_APPLICABLE;
use crate::{Listening, Process};

/// Tools divide by the limit of Erlang processes. Tasks have no limit, so this is Erlang's highest.
const PROCESS_LIMIT: u32 = (1 << 27) - 1;

pub fn row(process: &dyn Process, broker: &Broker, query: &Query) -> Row {
    let info = process.info();
    let listener = |open: &Listening| {
        json!({
            "node": broker.name(), "protocol": open.protocol, "ip_address": open.interface.trim_matches(['[', ']']),
            "port": open.port, "tls": open.tls.is_some(), "socket_opts": [],
        })
    };
    let identity = json!({
        "product_version": identity::VERSION,
        "rabbitmq_version": identity::CLIENT_VERSION,
        "erlang_version": NOT_APPLICABLE,
        "erlang_full_version": NOT_APPLICABLE,
        "crypto_lib_version": "rustls",
        "applications": [{"name": "rabbit", "description": identity::PRODUCT, "version": identity::CLIENT_VERSION}],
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
        "partitions": broker.partitions(),
        "auth_attempts": crate::logins::by_protocol(broker),
    });
    let mut row = query.row(broker.name().to_owned(), identity);
    row.merge(query.row(String::new(), usage(process, broker)));
    query.read(broker, broker.stats().node(), &[CHURN, RESOURCES].concat(), &mut row);
    row
}

/// The sockets that clients use, and their limit.
pub fn client_sockets() -> (usize, usize) {
    let sockets = ConnectionLimit::clients();
    (sockets.used(), sockets.max())
}

fn usage(process: &dyn Process, broker: &Broker) -> Value {
    let (limits, sockets) = (broker.alarms().figures(), ConnectionLimit::clients());
    let alarm = |wanted| broker.alarms().own().iter().any(|resource| resource == wanted);
    let runtime = tokio::runtime::Handle::current().metrics();
    json!({
        "mem_used": (broker.config().alarms.memory_used)().unwrap_or_default(),
        "mem_limit": limits.memory_limit,
        "mem_alarm": alarm(Resource::Memory),
        "disk_free_limit": limits.disk_limit,
        "disk_free_alarm": alarm(Resource::Disk),
        "fd_used": std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count),
        "fd_total": sockets.max() + reserved_descriptors(),
        "sockets_used": sockets.used() + process.listeners().len(),
        "sockets_total": sockets.max(),
        "proc_used": runtime.num_alive_tasks(),
        "proc_total": PROCESS_LIMIT,
        "run_queue": runtime.global_queue_depth(),
        "processors": runtime.num_workers(),
        "connections": broker.connections().len(),
        "channels": broker.connections().channel_count(),
    })
}
