//! The node as a whole: identity, resources, churn and logins.

use std::sync::atomic::Ordering::Relaxed;

use rustix::process::{Resource, getrlimit};
use warren_broker::stats::{LoginCounts, Metric, ProtocolStats};
use warren_broker::{Broker, identity};
use warren_management::Process;
use warren_management::metrics::page::{Column, Counter, Page, labels};
use warren_management::node::{MemoryBreakdown, NOT_APPLICABLE};
use warren_management::stats::{PROCESS_LIMIT, client_sockets};
use warren_metastore::records::Cluster;

use crate::selection::{Registry, Selection};
use crate::traffic::protocols;

const CHURN: &[Counter] = &[
    ("connections_opened_total", "Connections opened.", Metric::ConnectionCreated),
    ("connections_closed_total", "Connections closed.", Metric::ConnectionClosed),
    ("channels_opened_total", "Channels opened.", Metric::ChannelCreated),
    ("channels_closed_total", "Channels closed.", Metric::ChannelClosed),
    ("queues_declared_total", "Queue declarations.", Metric::QueueDeclared),
    ("queues_created_total", "Queues created.", Metric::QueueCreated),
    ("queues_deleted_total", "Queues deleted.", Metric::QueueDeleted),
];
const RUNTIME: &[Counter] = &[
    ("process_open_fds", "Open file descriptors.", Metric::Descriptors),
    ("erlang_processes_used", "Asynchronous tasks.", Metric::Tasks),
    ("erlang_scheduler_context_switches_total", "Times that a worker thread went to sleep.", Metric::ContextSwitches),
];

/// The categories of memory whose metric has another name.
const MEMORY_NAMES: &[(&str, &str)] = &[
    ("allocated_unused", "runtime_allocated_unused"),
    ("atom", "atom_table"),
    ("binary", "binary_heap"),
    ("code", "code_module"),
    ("connection_channels", "client_connection_channel"),
    ("connection_other", "client_connection_other"),
    ("connection_readers", "client_connection_reader"),
    ("connection_writers", "client_connection_writer"),
    ("metadata_store", "modern_metadata_store"),
    ("metadata_store_ets", "modern_metadata_store_ets_table"),
    ("mgmt_db", "management_stats_db"),
    ("mnesia", "classic_metadata_store"),
    ("msg_index", "message_index"),
    ("other_ets", "other_ets_table"),
    ("other_proc", "other_erlang_process"),
    ("plugins", "plugin"),
    ("queue_procs", "classic_queue_erlang_process"),
    ("quorum_ets", "quorum_queue_ets_table"),
    ("quorum_queue_dlx_procs", "quorum_queue_dlx_erlang_process"),
    ("quorum_queue_procs", "quorum_queue_erlang_process"),
    ("reserved_unallocated", "runtime_reserved_unallocated"),
    ("stream_queue_coordinator_procs", "stream_coordinator_erlang_process"),
    ("stream_queue_procs", "stream_erlang_process"),
    ("stream_queue_replica_reader_procs", "stream_replica_reader_erlang_process"),
];

/// The series that dashboards join all others with.
pub fn write_identity(page: &mut Page, broker: &Broker, registry: Registry) {
    let version = broker.feature_flags().client_version();
    let build = labels(&[
        ("rabbitmq_version", version),
        ("prometheus_plugin_version", version),
        ("prometheus_client_version", NOT_APPLICABLE),
        ("erlang_version", NOT_APPLICABLE),
        ("product_name", identity::PRODUCT),
        ("product_version", identity::VERSION),
    ]);
    page.info("build_info", "Product and versions.", &build);
    let tree = broker.metadata().tree();
    let [name, id] =
        [Cluster::name(&tree), Cluster::internal_id(&tree)].map(|text| text.ok().flatten().unwrap_or_default());
    let node = labels(&[
        ("rabbitmq_node", broker.name()),
        ("rabbitmq_cluster", &name),
        ("rabbitmq_cluster_permanent_id", &id),
        ("rabbitmq_endpoint", registry.name()),
    ]);
    page.info("identity_info", "Node and cluster.", &node);
}

pub fn write(page: &mut Page, selection: &Selection, process: &dyn Process, broker: &Broker) {
    let limits = broker.alarms().stats();
    let runtime = tokio::runtime::Handle::current().metrics();
    let (sockets_used, sockets_max) = client_sockets();
    if selection.has_family("connection_churn_metrics") {
        page.meters("", CHURN, &[(String::new(), broker.stats().node())]);
    }
    if selection.has_family("node_coarse_metrics") {
        broker.measure_node();
        page.meters("", RUNTIME, &[(String::new(), broker.stats().node())]);
        for name in ["erlang_gc_runs_total", "erlang_gc_reclaimed_bytes_total"] {
            page.single(name, "Always 0: there is no garbage collector.", 0);
        }
        page.single("process_open_tcp_sockets", "Sockets of clients.", sockets_used as u64);
        page.single("process_resident_memory_bytes", "Memory of the process.", process.resident_memory());
        page.single("disk_space_available_bytes", "Free disk space.", limits.disk_free);
    }
    if selection.has_family("node_metrics") {
        page.single("process_max_fds", "Limit of file descriptors.", getrlimit(Resource::Nofile).current);
        page.single("process_max_tcp_sockets", "Limit of client sockets.", sockets_max as u64);
        page.single("resident_memory_limit_bytes", "Memory above which the alarm is set.", limits.memory_limit);
        page.single("disk_space_available_limit_bytes", "Free space below which the alarm is set.", limits.disk_limit);
        page.single("erlang_scheduler_run_queue", "Tasks that wait for a thread.", runtime.global_queue_depth() as u64);
        page.single("erlang_processes_limit", "Erlang's highest limit; tasks have none.", u64::from(PROCESS_LIMIT));
        page.single(
            "erlang_net_ticktime_seconds",
            "Silence after which a peer is gone.",
            broker.config().net_ticktime.as_secs(),
        );
        page.single("erlang_uptime_seconds", "Time since the node started.", broker.started().elapsed().as_secs());
    }
    if selection.has_family("node_persister_metrics") {
        crate::disk::write(page, broker);
    }
    if selection.has_family("auth_attempt_metrics") {
        let logins: &[Column<&ProtocolStats>] = &[
            ("auth_attempts_total", "Logins.", |p| p.logins_succeeded.load(Relaxed) + p.logins_failed.load(Relaxed)),
            ("auth_attempts_succeeded_total", "Logins that succeeded.", |p| p.logins_succeeded.load(Relaxed)),
            ("auth_attempts_failed_total", "Logins that failed.", |p| p.logins_failed.load(Relaxed)),
        ];
        page.table(logins, &protocols(broker.stats()));
    }
    if !selection.is_aggregated() && selection.has_family("auth_attempt_detailed_metrics") {
        write_login_sources(page, broker);
    }
}

fn write_login_sources(page: &mut Page, broker: &Broker) {
    let columns: &[Column<LoginCounts>] = &[
        ("auth_attempts_detailed_total", "Logins by source.", |counts| counts.succeeded + counts.failed),
        ("auth_attempts_detailed_succeeded_total", "Logins by source that succeeded.", |counts| counts.succeeded),
        ("auth_attempts_detailed_failed_total", "Logins by source that failed.", |counts| counts.failed),
    ];
    let rows = broker.stats().login_sources().into_iter().map(|(source, counts)| {
        let address = source.address.to_string();
        (labels(&[("remote_address", &address), ("username", &source.user), ("protocol", source.protocol)]), counts)
    });
    page.table(columns, &rows.collect::<Vec<_>>());
}

pub fn write_totals(page: &mut Page, broker: &Broker, queues_led: usize) {
    let consumers: u64 = protocols(broker.stats()).iter().map(|(_, stats)| stats.consumers.load(Relaxed)).sum();
    let nodes = broker.metadata().nodes();
    let unreachable = nodes.iter().filter(|node| node.id != broker.me() && !broker.transport().is_up(node.id));
    page.single("queues", "Queues that this node leads.", queues_led as u64);
    page.single("channels", "Open channels.", broker.connections().channel_count() as u64);
    page.single("consumers", "Consumers connected to this node.", consumers);
    page.single("unreachable_cluster_peers_count", "Nodes that this one cannot reach.", unreachable.count() as u64);
}

/// The links to the other nodes, under Erlang's name and with its values. The page must have no prefix.
pub fn write_links(page: &mut Page, broker: &Broker) {
    const PENDING: u64 = 1;
    const UP: u64 = 3;
    let nodes = broker.metadata().nodes();
    let links = nodes
        .iter()
        .filter(|node| node.id != broker.me())
        .map(|node| (labels(&[("peer", &node.name)]), if broker.transport().is_up(node.id) { UP } else { PENDING }));
    page.metric("erlang_vm_dist_node_state", "The link to a peer: 3 if it is up, 1 while it is being dialled.", links);
}

pub fn write_memory(page: &mut Page, memory: &MemoryBreakdown) {
    for (category, bytes) in &memory.categories {
        let name = MEMORY_NAMES.iter().find(|(known, _)| known == category).map_or(category, |(_, name)| name);
        page.single(&format!("memory_{name}_bytes"), "A share of the resident memory.", *bytes);
    }
}
