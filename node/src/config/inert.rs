//! Keys that RabbitMQ has and that do nothing here: accepted, checked where a type is known, and named in one warning.

use super::value::{self, ValueError};

/// Why a key has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// The feature is not in this version.
    NotYet,
    /// It tunes something that Warren does not have.
    NoMeaning,
    /// It configures Tanzu RabbitMQ's warm standby. Warren's is set up with a command.
    Standby,
}

type Check = fn(&str) -> Result<(), ValueError>;

/// Takes every value.
pub fn any(_: &str) -> Result<(), ValueError> {
    Ok(())
}
/// Takes a boolean.
pub fn boolean(text: &str) -> Result<(), ValueError> {
    value::boolean(text).map(drop)
}
/// Takes a non-negative integer.
pub fn integer(text: &str) -> Result<(), ValueError> {
    value::integer(text, 0..=u64::MAX).map(drop)
}
fn limit(text: &str) -> Result<(), ValueError> {
    value::limit(text).map(drop)
}
fn size(text: &str) -> Result<(), ValueError> {
    value::bytes(text).map(drop)
}
fn time(text: &str) -> Result<(), ValueError> {
    value::milliseconds(text).map(drop)
}
fn fraction(text: &str) -> Result<(), ValueError> {
    value::number(text, f64::MAX).map(drop)
}

/// A pattern of keys, the check of their values, and why they have no effect. `*` matches one part, a last `**` all
/// that follow.
pub type InertKey = (&'static str, Check, Why);

/// The keys of the core and of the frontends. The first match counts.
pub fn all() -> impl Iterator<Item = &'static InertKey> {
    INERT.iter().chain(crate::frontends::rows(|frontend| frontend.inert_keys))
}

const INERT: &[InertKey] = &[
    ("listeners.startup_delay", integer, Why::NotYet),
    ("ssl_options.crl_sources.*.*", any, Why::NotYet),
    ("ssl_allow_poodle_attack", boolean, Why::NoMeaning),
    ("trust_store.**", any, Why::NotYet),
    ("schema_definition_sync.**", any, Why::Standby),
    ("standby.replication.**", any, Why::Standby),
    ("tcp_listen_options", any, Why::NoMeaning),
    ("tcp_listen_options.**", any, Why::NotYet),
    ("reverse_dns_lookups", boolean, Why::NotYet),
    ("amqp_client.**", any, Why::NotYet),
    ("amqp10_client.**", any, Why::NotYet),
    ("default_policies.operator.*.classic_queues.*", any, Why::NoMeaning),
    ("cluster_formation.lock_retry_limit", limit, Why::NotYet),
    ("cluster_formation.lock_retry_timeout", time, Why::NotYet),
    ("cluster_formation.node_cleanup.**", any, Why::NotYet),
    ("cluster_formation.randomized_startup_delay_range.**", any, Why::NoMeaning),
    ("cluster_formation.k8s.**", any, Why::NoMeaning),
    ("cluster_formation.etcd.**", any, Why::NoMeaning),
    ("cluster_formation.consul.**", any, Why::NoMeaning),
    ("cluster_formation.aws.**", any, Why::NotYet),
    ("cluster_formation.proxy.**", any, Why::NotYet),
    ("aws.**", any, Why::NotYet),
    ("quorum_queue.compress_mem_tables", boolean, Why::NoMeaning),
    ("quorum_queue.compute_checksums|wal_compute_checksums|segment_compute_checksums", boolean, Why::NoMeaning),
    (
        "quorum_queue.max_append_entries_rpc_batch_size|segment_max_entries|wal_max_entries|wal_max_batch_size",
        integer,
        Why::NoMeaning,
    ),
    ("quorum_queue.segment_max_size_bytes|wal_max_size_bytes|snapshot_chunk_size", size, Why::NoMeaning),
    ("raft.wal_max_size_bytes", size, Why::NotYet),
    ("raft.wal_max_entries", integer, Why::NotYet),
    ("raft.wal_max_batch_size", integer, Why::NotYet),
    ("raft.segment_max_entries", segment_entries, Why::NotYet),
    ("raft.snapshot_chunk_size", size, Why::NotYet),
    ("raft.adaptive_failure_detector.**", any, Why::NoMeaning),
    ("raft.**", any, Why::NoMeaning),
    ("classic_queue.**", any, Why::NoMeaning),
    ("collect_statistics", any, Why::NoMeaning),
    ("prometheus.filter_aggregated_queue_metrics_pattern", any, Why::NoMeaning),
    ("management.**", any, Why::NotYet),
    ("management_agent.**", any, Why::NotYet),
    ("prometheus.**", any, Why::NotYet),
    ("http_dispatch.**", any, Why::NotYet),
    ("definitions.skip_if_unchanged", boolean, Why::NoMeaning),
    ("definitions.https.**", any, Why::NotYet),
    ("definitions.tls.**", any, Why::NotYet),
    ("deprecated_features.permit.*", boolean, Why::NotYet),
    ("feature_flags.**", any, Why::NotYet),
    ("log.console.**", any, Why::NotYet),
    ("log.file.**", any, Why::NotYet),
    ("log.syslog.**", any, Why::NotYet),
    ("log.journald", boolean, Why::NotYet),
    ("log.journald.**", any, Why::NotYet),
    ("log.exchange.**", any, Why::NotYet),
    ("log.error_logger.**", any, Why::NoMeaning),
    ("log.error_logger_format_depth|summarize_process_state", any, Why::NoMeaning),
    ("credentials_obfuscation.*", any, Why::NoMeaning),
    ("exchange_types.*.enabled", boolean, Why::NotYet),
    ("log.prelaunch.**", any, Why::NoMeaning),
    ("log.connection|channel|queue|federation|upgrade|ra|mirroring|user|default.file", any, Why::NotYet),
    ("log.connection|channel|queue|federation|upgrade|ra|mirroring|user|default.rotation.*", any, Why::NotYet),
    ("channel_interceptor.**", any, Why::NoMeaning),
    ("runtime_parameters.**", any, Why::NotYet),
    ("sole_connection.**", any, Why::NotYet),
    ("event_exchange.**", any, Why::NotYet),
    ("tracing.**", any, Why::NotYet),
    ("shovel.**", any, Why::NotYet),
    ("federation.**", any, Why::NotYet),
    ("motd_file", any, Why::NotYet),
    ("product.*", any, Why::NotYet),
    ("vhost_reconciliation.**", any, Why::NotYet),
    ("vhost_restart_strategy", any, Why::NoMeaning),
    ("strict_auth_mechanisms", any, Why::NoMeaning),
    ("cluster_partition_handling.**", any, Why::NoMeaning),
    ("cluster_keepalive_interval", time, Why::NoMeaning),
    ("hipe_compile", any, Why::NoMeaning),
    ("erlang.*", any, Why::NoMeaning),
    ("delegate_count", integer, Why::NoMeaning),
    ("sysmon_handler.**", any, Why::NoMeaning),
    ("vm_memory_high_watermark_paging_ratio", fraction, Why::NoMeaning),
    ("mirroring_sync_batch_size", size, Why::NoMeaning),
    ("mirroring_sync_max_throughput", any, Why::NoMeaning),
    ("mirroring_flow_control", boolean, Why::NoMeaning),
    ("queue_index_embed_msgs_below", size, Why::NoMeaning),
    ("queue_index_max_journal_entries", integer, Why::NoMeaning),
    ("msg_store_file_size_limit", size, Why::NoMeaning),
    ("message_store_shutdown_timeout", time, Why::NoMeaning),
    ("default_worker_pool_size", integer, Why::NoMeaning),
    ("lazy_queue_explicit_gc_run_operation_threshold", integer, Why::NoMeaning),
    ("queue_explicit_gc_run_operation_threshold", integer, Why::NoMeaning),
    ("socket_writer.gc_threshold", any, Why::NoMeaning),
    ("background_gc_enabled", boolean, Why::NoMeaning),
    ("background_gc_target_interval", integer, Why::NoMeaning),
    ("num_acceptors.*", integer, Why::NoMeaning),
    ("cluster_formation.node_type", any, Why::NoMeaning),
    ("cluster_formation.internal_lock_retries", integer, Why::NoMeaning),
    ("trace_vhosts.**", any, Why::NoMeaning),
    ("permit_deprecated_features.**", any, Why::NoMeaning),
];

fn segment_entries(text: &str) -> Result<(), ValueError> {
    value::integer(text, 1..=65_535).map(drop)
}
