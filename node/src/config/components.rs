//! Translates [`Settings`] into the types that the broker and the AMQP 0-9-1 frontend take, so that neither of them
//! knows a configuration key.

use std::net::SocketAddr;
use std::path::Path;

use bytes::Bytes;
use warren_amqp091::AnonymousLogin;
use warren_broker::alarms::AlarmSettings;
use warren_broker::feature_flags::FlagSettings;
use warren_broker::feature_flags::first_start::Forced;
use warren_broker::membership::formation::Peer;
use warren_broker::{Broker, Limits, NodeConfig};
use warren_metastore::records::Cluster;
use warren_proto::amqp091::{FieldTable, FieldValue, Tuning};
use warren_raft::transport::Encryption;

use super::Configuration;
use super::settings::{Mechanism, NodeName, Seed, Settings};
use crate::admin::state::address;
use crate::process::memory;
use crate::server::listeners::any_address;

/// The broker's settings. `node_dir` is this node's subdirectory of the data directory, and `secret` the cluster's.
pub fn node_config(configuration: &Configuration, node_dir: &Path, secret: &str) -> NodeConfig {
    let mut config = node_config_of(&configuration.node, &configuration.settings, node_dir, secret);
    config.previous_secret = configuration.previous_secret.clone().map(Bytes::from);
    config.flags.recreate.clone_from(&configuration.recreate_flags);
    config
}

/// [`node_config`] for settings that were not loaded from a node's files.
pub fn node_config_of(node: &NodeName, settings: &Settings, node_dir: &Path, secret: &str) -> NodeConfig {
    let peers = settings.cluster.seeds.iter().map(peer);
    let queues_data = settings.queues_dir(node, node_dir);

    NodeConfig {
        name: node.to_string(),
        plugins: settings.plugins,
        data: node_dir.to_path_buf(),
        queues_data,
        streams_data: settings.streams_dir(node, node_dir),
        admin_socket: Some(crate::data_dir::admin_socket::find(node_dir)),
        peer_listen: SocketAddr::new(settings.peer.ip.unwrap_or_else(any_address), settings.peer.port),
        peer_address: address(node.host(), settings.peer.port),
        secret: Bytes::copy_from_slice(secret.as_bytes()),
        previous_secret: None,
        accept_previous_secret: settings.peer.accept_previous_secret,
        peer_tls: settings.tls.peers.clone(),
        peer_encryption: if settings.peer.encryption { Encryption::Preferred } else { Encryption::OnRequest },
        peers: peers.collect(),
        discovery: settings.discovery(),
        cluster_name: settings.cluster.name.clone(),
        cluster_tags: settings.cluster.tags.clone(),
        node_tags: settings.cluster.node_tags.clone(),
        metadata: settings.metadata.clone(),
        queues: settings.queues.clone(),
        defaults: settings.defaults.clone(),
        disk_stall: settings.disk_stall,
        scrub_rate: settings.scrub_rate,
        drain_announces_restart: settings.drain_announces_restart,
        net_ticktime: settings.net_ticktime,
        discovery_pause: settings.cluster.retry_interval,
        limits: Limits {
            vhosts: count(settings.limits.vhosts),
            queues: count(settings.limits.queues),
            exchanges: count(settings.limits.exchanges),
            policy_name: count(settings.limits.policy_name),
            policy_definition: count(settings.limits.policy_definition),
            global_parameter_name: count(settings.limits.global_parameter_name),
        },
        parameter_limits: settings.limits.parameters.clone(),
        max_global_parameter_size: settings.limits.global_parameter_size,
        disabled_queue_types: settings.limits.disabled_queue_types.clone(),
        flags: FlagSettings {
            // The list was validated when the configuration was loaded.
            forced: settings.flags.forced.as_deref().and_then(|text| Forced::parse(text).ok()).unwrap_or_default(),
            permits: settings.flags.permits.clone(),
            definitions: settings.flags.test_definitions.clone(),
            version: settings.flags.test_product_version.clone(),
            recreate: None,
            keeps_client_version: settings.handshake.compatibility != warren_amqp091::Compatibility::None,
        },
        loads_definitions: !settings.definitions.paths.is_empty(),
        target_cluster_size: usize::try_from(settings.cluster.target_size_hint.unwrap_or(1)).unwrap_or(usize::MAX),
        passwords: settings.passwords.clone(),
        statistics: settings.statistics,
        interceptors: settings.interceptors,
        event_vhost: settings.event_vhost.clone().unwrap_or_else(|| settings.defaults.vhost.clone()),
        auth_backends: settings.auth.backends.clone(),
        http_auth_backends: settings.auth.http_backends.clone(),
        track_login_sources: settings.auth.track_sources,
        loopback: settings.auth.loopback.clone(),
        shards: 0,
        max_connections: count(settings.limits.max_connections),
        alarms: AlarmSettings {
            memory: settings.alarms.memory,
            memory_interval: settings.alarms.memory_interval,
            total_memory: settings.alarms.total_memory,
            budget: settings.alarms.budget,
            memory_used: memory::used(settings.alarms.strategy),
            memory_resident: memory::resident,
            trim_memory: memory::trim,
            disk: settings.alarms.disk,
        },
    }
}

/// The settings of the AMQP 0-9-1 frontend. The cluster's name comes from the broker, since it is metadata.
pub fn amqp091_settings(settings: &Settings, broker: &Broker) -> warren_amqp091::Settings {
    let mechanisms = settings.auth.mechanisms.iter().map(|mechanism| match mechanism {
        Mechanism::Plain => warren_amqp091::Mechanism::Plain,
        Mechanism::AmqPlain => warren_amqp091::Mechanism::AmqPlain,
        Mechanism::Anonymous => warren_amqp091::Mechanism::Anonymous,
        Mechanism::External => warren_amqp091::Mechanism::External,
    });
    let mut server_properties = FieldTable::new();
    for (name, value) in &settings.handshake.server_properties {
        server_properties.set(name, FieldValue::text(value));
    }
    let cluster_name = Cluster::name(&broker.metadata().tree()).ok().flatten().unwrap_or_default();

    warren_amqp091::Settings {
        tuning: Tuning {
            channel_max: settings.handshake.channel_max,
            frame_max: settings.handshake.frame_max,
            heartbeat: u16::try_from(settings.handshake.heartbeat.as_secs()).unwrap_or(u16::MAX),
        },
        initial_frame_max: settings.handshake.initial_frame_max,
        handshake_timeout: settings.handshake.handshake_timeout,
        max_message_size: settings.limits.max_message_size,
        max_transaction_size: usize::try_from(settings.limits.max_transaction_size).unwrap_or(usize::MAX),
        max_transaction_messages: count(settings.limits.max_transaction_messages).unwrap_or(usize::MAX),
        consumer_max_per_channel: settings
            .limits
            .consumers_of_channel
            .map(|most| u32::try_from(most).unwrap_or(u32::MAX)),
        max_connections: count(settings.limits.max_connections),
        auth_failure_delay: settings.handshake.auth_failure_delay,
        channel_max_per_node: count(settings.limits.channels_of_node),
        mechanisms: mechanisms.collect(),
        login_from: settings.tls.login_from,
        anonymous: settings.auth.anonymous.clone().map(|(user, password)| AnonymousLogin { user, password }),
        server_properties,
        cluster_name,
        compatibility: settings.handshake.compatibility,
        timeout_response: settings
            .handshake
            .timeout_response
            .unwrap_or(settings.handshake.compatibility.timeout_response()),
    }
}

/// The name and address under which a seed node is dialled.
pub fn peer(seed: &Seed) -> Peer {
    Peer { name: seed.node.to_string(), address: address(seed.node.host(), seed.port) }
}

/// Converts a limit to `usize`, saturating. `None` is unlimited.
fn count(limit: Option<u64>) -> Option<usize> {
    limit.map(|most| usize::try_from(most).unwrap_or(usize::MAX))
}
