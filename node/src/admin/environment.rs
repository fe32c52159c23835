//! The effective configuration, as `environment` shows it.

use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::QuorumConfig;
use warren_broker::alarms::{DiskLimit, MemoryLimit};
use warren_management::wire::Row;

use super::response::{CommandResult, Response, row};
use super::state::NodeState;
use crate::config::Configuration;
use crate::config::settings::{LeaderLocator, LogFormat, LogOutput, QueueType, Settings};

/// `environment`: what the configuration came to, without secrets.
pub fn environment(state: &NodeState) -> CommandResult {
    Ok(Response::Value(effective(&state.configuration)))
}

pub fn effective(configuration: &Configuration) -> Value {
    let settings = &configuration.settings;
    let listeners: Vec<String> = settings.listeners.amqp().iter().map(ToString::to_string).collect();
    let seeds: Vec<String> = settings.cluster.seeds.iter().map(|seed| format!("{}:{}", seed.node, seed.port)).collect();
    let mechanisms: Vec<&str> = settings.auth.mechanisms.iter().map(|mechanism| mechanism.name()).collect();
    let log = |output: &LogOutput| {
        json!({
            "enabled": output.enabled,
            "level": format!("{:?}", output.level).to_lowercase(),
            "formatter": if output.format == LogFormat::Json { "json" } else { "plaintext" },
        })
    };
    let reconciliation = &settings.queues.reconciliation;
    let mut all = json!({
        "node": configuration.node.as_str(),
        "data_dir": configuration.data_dir.display().to_string(),
        "config_files": configuration.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>(),
        "listeners.tcp": listeners,
        "handshake_timeout": millis(settings.handshake.handshake_timeout),
        "auth_failure_delay": millis(settings.handshake.auth_failure_delay),
        "heartbeat": settings.handshake.heartbeat.as_secs(),
        "frame_max": settings.handshake.frame_max,
        "initial_frame_max": settings.handshake.initial_frame_max,
        "channel_max": settings.handshake.channel_max,
        "default_user": settings.defaults.user,
        "default_pass": "[redacted]",
        "default_vhost": settings.defaults.vhost,
        "default_permissions": settings.defaults.permissions,
        "default_user_tags": settings.defaults.tags,
        "loopback_users": settings.auth.loopback_users,
        "anonymous_login_user": settings.auth.anonymous.as_ref().map_or("none", |(user, _)| user.as_str()),
        "auth_mechanisms": mechanisms,
        "cluster_name": settings.cluster.name,
        "cluster_formation.classic_config.nodes": seeds,
        "cluster_formation.discovery_retry_limit": settings.cluster.retry_limit.map_or(json!("unlimited"), Value::from),
        "cluster_formation.discovery_retry_interval": millis(settings.cluster.retry_interval),
        "cluster_formation.target_cluster_size_hint": settings.cluster.target_size_hint,
        "metadata_store.default_timeout": millis(settings.metadata.timeout),
        "metadata_store.khepri.snapshot_interval": settings.metadata.snapshot_interval,
        "metadata_store.leader_wait_timeout": millis(settings.metadata.leader_wait_timeout),
        "default_queue_type": match settings.queues.default_type {
            QueueType::Classic => "classic",
            QueueType::Quorum => "quorum",
            QueueType::Stream => "stream",
        },
        "queue_leader_locator": match settings.queues.leader_locator {
            LeaderLocator::ClientLocal => "client-local",
            LeaderLocator::Balanced => "balanced",
        },
        "quorum_queue.initial_cluster_size": settings.queues.initial_cluster_size,
        "quorum_queue.commands_soft_limit": settings.queues.commands_soft_limit,
        "quorum_queue.machine_version_limit": settings.queues.machine_version,
        "quorum_queue.continuous_membership_reconciliation.enabled": reconciliation.enabled,
        "quorum_queue.continuous_membership_reconciliation.auto_remove": reconciliation.auto_remove,
        "quorum_queue.continuous_membership_reconciliation.target_group_size": reconciliation.target_size,
        "quorum_queue.continuous_membership_reconciliation.interval": millis(reconciliation.interval),
        "quorum_queue.continuous_membership_reconciliation.trigger_interval": millis(reconciliation.trigger_interval),
        "peer.ip": settings.peer.ip.map(|ip| ip.to_string()),
        "peer.port": settings.peer.port,
        "shutdown.timeout": settings.shutdown_timeout.as_secs(),
        "log.console": log(&settings.log.console),
        "log.file": log(&settings.log.file),
    });
    if let Value::Object(all) = &mut all {
        all.extend(limits(settings));
        all.extend(network(settings));
        all.extend(consumers(settings));
        all.extend(flags(settings));
        all.extend(alarms(settings));
        all.extend(new_vhosts(settings));
        all.extend(crate::frontends::ALL.iter().flat_map(|frontend| (frontend.effective)(settings)));
        // The rows above know about variables and other names of a key, so they take precedence.
        for (key, value) in &configuration.in_force {
            all.entry(key.as_str()).or_insert_with(|| value.clone());
        }
    }
    all
}

fn consumers(settings: &Settings) -> Row {
    let default = Duration::from_millis(QuorumConfig::default().consumer_disconnected_timeout_ms);
    row([
        ("consumer_timeout", json!(millis(settings.queues.consumer_timeout))),
        (
            "consumer_disconnected_timeout",
            json!(millis(settings.queues.consumer_disconnected_timeout.unwrap_or(default))),
        ),
    ])
}

/// TLS and proxies.
fn network(settings: &Settings) -> Row {
    let listeners: Vec<String> = settings.listeners.ssl.iter().map(ToString::to_string).collect();
    let required = settings.tls.peers.as_ref().is_some_and(|tls| tls.is_required());
    row([
        ("listeners.ssl", json!(listeners)),
        ("proxy_protocol", json!(settings.listeners.proxy_protocol)),
        ("ssl_handshake_timeout", json!(millis(settings.tls.handshake_timeout))),
        ("management.tcp.max_connections", limit(settings.management.tcp.max_connections)),
        ("management.ssl.max_connections", limit(settings.management.ssl.max_connections)),
        ("peer.tls.required", json!(required)),
    ])
}

/// Feature flags and deprecated features.
fn flags(settings: &Settings) -> Row {
    let flags = &settings.flags;
    row([
        ("feature_flags.forced_on_init", json!(flags.forced)),
        ("feature_flags.test_definitions", json!(flags.test_definitions)),
        ("feature_flags.test_product_version", json!(flags.test_product_version)),
        ("deprecated_features.permit", json!(flags.permits)),
    ])
}

/// What new virtual hosts get.
fn new_vhosts(settings: &Settings) -> Row {
    let given = &settings.defaults.new_vhosts;
    let limits = given.limits.iter().map(|limits| {
        json!({
            "pattern": limits.vhosts,
            "max_connections": limits.max_connections,
            "max_queues": limits.max_queues,
        })
    });
    let policies = given.operator_policies.iter().map(|default| {
        let policy = default.policy();
        json!({
            "name": policy.name.as_ref(),
            "vhost_pattern": default.vhosts(),
            "queue_pattern": policy.pattern,
            "apply_to": policy.apply_to.name(),
            "definition": policy.definition,
        })
    });
    let users = given.users.iter().map(|user| {
        json!({
            "name": user.name,
            "vhost_pattern": user.vhosts,
            "password": user.password.as_ref().map(|_| "[redacted]"),
            "tags": user.tags,
            "permissions": user.permissions,
        })
    });
    row([
        ("default_limits.vhosts", limits.collect()),
        ("default_policies.operator", policies.collect()),
        ("default_users", users.collect()),
    ])
}

/// Limits, definitions, tags and timeouts.
fn limits(settings: &Settings) -> Row {
    let limits = &settings.limits;
    let properties: Row =
        settings.handshake.server_properties.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    row([
        ("max_message_size", json!(limits.max_message_size)),
        ("max_transaction_size", json!(limits.max_transaction_size)),
        ("max_connections", limit(limits.max_connections)),
        ("channel_max_per_node", limit(limits.channels_of_node)),
        ("consumer_max_per_channel", limit(limits.consumers_of_channel)),
        ("vhost_max", limit(limits.vhosts)),
        ("cluster_queue_limit", limit(limits.queues)),
        ("cluster_exchange_limit", limit(limits.exchanges)),
        ("load_definitions", json!(paths(&settings.definitions.paths))),
        ("definitions.skip_if_unchanged", json!(settings.definitions.skip_if_unchanged)),
        ("server_properties", json!(properties)),
        ("cluster_formation.dns.hostname", json!(settings.cluster.dns)),
        ("cluster_tags", json!(settings.cluster.tags)),
        ("statistics.enabled", json!(settings.statistics.enabled)),
        ("collect_statistics_interval", json!(settings.statistics.interval_s * 1000)),
        ("management.rates_mode", json!(settings.statistics.rates_mode.name())),
        ("track_auth_attempt_source", json!(settings.auth.track_sources)),
        ("node_tags", json!(settings.cluster.node_tags)),
        ("quorum_queue.member_placement_tag", json!(settings.queues.member_placement_tag)),
        (
            "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration",
            json!(settings.queues.relaxed_redeclaration),
        ),
        (
            "metadata_store.fail_fast_after",
            settings.metadata.fail_fast_after.map_or(json!("off"), |t| json!(millis(t))),
        ),
        ("metadata_store.visibility_wait", json!(millis(settings.metadata.visibility_wait))),
        ("metadata_store.voter_replacement_after", json!(millis(settings.metadata.voter_replacement))),
        ("classic_queue.fsync", json!(settings.queues.classic_fsync)),
        ("cpu_cores", json!(settings.cpu_cores)),
        ("net_ticktime", json!(settings.net_ticktime.as_secs())),
        ("raft.disk_stall_timeout", json!(millis(settings.disk_stall))),
    ])
}

fn paths(paths: &[std::path::PathBuf]) -> Vec<String> {
    paths.iter().map(|path| path.display().to_string()).collect()
}

fn limit(most: Option<u64>) -> Value {
    most.map_or(json!("infinity"), Value::from)
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn alarms(settings: &Settings) -> Row {
    let alarms = &settings.alarms;
    let memory = match alarms.memory {
        MemoryLimit::Relative(share) => ("vm_memory_high_watermark.relative", json!(share)),
        MemoryLimit::Absolute(bytes) => ("vm_memory_high_watermark.absolute", json!(bytes)),
    };
    let disk = match alarms.disk {
        DiskLimit::OfMemory(times) => ("disk_free_limit.relative", json!(times)),
        DiskLimit::Absolute(bytes) => ("disk_free_limit.absolute", json!(bytes)),
    };
    row([
        memory,
        disk,
        ("total_memory_available_override_value", json!(alarms.total_memory)),
        ("vm_memory_calculation_strategy", json!(alarms.strategy.name())),
        ("memory_budget", json!(alarms.budget)),
        ("memory_monitor_interval", json!(millis(alarms.memory_interval))),
    ])
}
