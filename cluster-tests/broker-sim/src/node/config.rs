//! The settings of a simulated node: the defaults of a release, except for what the plan draws.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use warren_broker::alarms::{AlarmSettings, DiskLimit, MemoryLimit};
use warren_broker::feature_flags::FlagSettings;
use warren_broker::feature_flags::first_start::Forced;
use warren_broker::membership::discovery::Discovery;
use warren_broker::membership::formation::Peer;
use warren_broker::plugins::Plugins;
use warren_broker::start::simulation::{CheckpointConfig, Tuning};
use warren_broker::{Exempt, LoopbackPolicy, MetadataSettings, NodeConfig, QueueSettings};
use warren_classic_store::StoreConfig;
use warren_env::simulation::Host;
use warren_raft::runtime::HostConfig;

use super::{DATA, HOSTS, PEER_PORT, name};
use crate::plan::{DEFAULT_TIMEOUT_MS, Plan};
use crate::workloads::Workload;

const ZONE_TAG: &str = "zone";
const TOTAL_MEMORY: u64 = 1 << 30;

/// Whether a host says that all of its memory is in use.
#[derive(Default)]
pub struct MemoryPressure(pub AtomicBool);

fn memory_used() -> Option<u64> {
    let is_full = Host::current()?.device::<MemoryPressure>().0.load(Ordering::Relaxed);
    Some(if is_full { TOTAL_MEMORY } else { 0 })
}

/// Gives a host segments, caches and log tails of about `bytes`, so that backlogs, snapshots and compactions occur in
/// seconds.
pub fn shrink_stores(host: &Host, bytes: usize) {
    host.attach(Arc::new(Tuning::<StoreConfig>(Box::new(move |store| {
        store.segment_bytes = bytes as u32;
        store.cache_bytes = 2 * bytes;
        store.compaction_delay = Duration::from_secs(1);
    }))));

    host.attach(Arc::new(Tuning::<CheckpointConfig>(Box::new(|checkpoints| {
        *checkpoints = CheckpointConfig { min_backlog: 4, block_len: Some(3) };
    }))));

    host.attach(Arc::new(Tuning::<HostConfig>(Box::new(move |raft| {
        raft.cache_bytes = bytes;
        raft.driver.tail_bytes = bytes;
        raft.driver.snapshot_chunk_bytes = bytes;

        let bytes = bytes as u64;
        raft.driver.snapshot_min_bytes = bytes;
        raft.driver.snapshot_max_bytes = 2 * bytes;
        raft.driver.snapshot_eager_bytes = bytes;
        raft.driver.snapshot_stop_bytes = bytes;
        raft.driver.snapshot_replay_bytes = 16 * bytes;
    }))));
}

fn queue_settings(plan: &Plan) -> QueueSettings {
    let timeout_ms = Some(plan.consumer_disconnected_timeout_ms).filter(|ms| *ms != DEFAULT_TIMEOUT_MS);
    let mut queues = QueueSettings {
        member_placement_tag: (!plan.zones.is_empty()).then(|| ZONE_TAG.to_owned()),
        consumer_disconnected_timeout: timeout_ms.map(Duration::from_millis),
        dead_letter_retry: Duration::from_millis(plan.dead_letter_retry_ms),
        ..Default::default()
    };

    if let Some(replicas) = plan.classic_replicas {
        queues.classic_replicas = replicas;
    }
    if plan.turns_fsync_off {
        queues.classic_fsync = false;
    }

    // A small window makes an outbox take longer to drain than its queue takes to be deleted.
    if plan.workloads.contains(&Workload::Teardown) {
        queues.dead_letter_prefetch = 8;
    }
    queues
}

fn metadata_settings(plan: &Plan) -> MetadataSettings {
    let mut metadata = MetadataSettings { snapshot_interval: plan.metadata_snapshot_interval, ..Default::default() };
    metadata.legacy.partition_handling = plan.partition_handling.unwrap_or_default();
    if !plan.zones.is_empty() {
        metadata.voter_replacement = crate::zones::VOTER_REPLACEMENT;
    }
    metadata
}

pub fn config(node: usize, plan: &Plan) -> NodeConfig {
    let peer = |node: usize| Peer { name: name(node), address: format!("{}:{PEER_PORT}", HOSTS[node]) };
    let without = |flag| Forced::parse(&format!("-{flag}")).expect("one name");
    NodeConfig {
        name: name(node),
        plugins: Plugins::resolve([
            "rabbitmq_federation",
            "rabbitmq_mqtt",
            "rabbitmq_shovel",
            "rabbitmq_stomp",
            "rabbitmq_stream",
        ]),
        data: DATA.into(),
        queues_data: DATA.into(),
        streams_data: DATA.into(),
        admin_socket: None,
        peer_listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), PEER_PORT),
        peer_address: peer(node).address,
        secret: "simulated".into(),
        previous_secret: None,
        accept_previous_secret: false,
        peer_tls: None,
        // TLS draws random numbers that no seed controls.
        peer_encryption: warren_raft::transport::Encryption::OnRequest,
        peers: (0..plan.nodes).map(peer).collect(),
        discovery: Discovery::Static,
        cluster_name: None,
        cluster_tags: Default::default(),
        node_tags: plan
            .zones
            .chars()
            .nth(node)
            .map(|zone| (ZONE_TAG.to_owned(), zone.to_string()))
            .into_iter()
            .collect(),
        net_ticktime: Duration::from_millis(plan.net_ticktime_ms),
        disk_stall: super::DISK_STALL,
        scrub_rate: 4 << 20,
        drain_announces_restart: false,
        discovery_pause: Duration::from_secs(1),
        limits: Default::default(),
        parameter_limits: Vec::new(),
        max_global_parameter_size: None,
        disabled_queue_types: Vec::new(),
        flags: FlagSettings {
            forced: plan.upgrade.map(|upgrade| without(upgrade.flag())).unwrap_or_default(),
            ..FlagSettings::default()
        },
        metadata: metadata_settings(plan),
        queues: queue_settings(plan),
        defaults: Default::default(),
        loads_definitions: false,
        target_cluster_size: 1,
        passwords: Default::default(),
        interceptors: Default::default(),
        event_vhost: "/".into(),
        statistics: Default::default(),
        auth_backends: Default::default(),
        http_auth_backends: None,
        // The clients have an address of their own, and log in as `guest`.
        loopback: LoopbackPolicy { users: Vec::new(), exempt: Exempt::All },
        track_login_sources: false,
        shards: plan.shards.unwrap_or(0),
        max_connections: None,
        alarms: AlarmSettings {
            memory: MemoryLimit::Relative(0.6),
            // Short alarms would go unnoticed at the default.
            memory_interval: Duration::from_millis(500),
            total_memory: Some(TOTAL_MEMORY),
            // A node runs no more shards than its budget allows.
            budget: plan.shards.map(|shards| shards as u64 * (192 << 20)),
            memory_used,
            memory_resident: || None,
            trim_memory: |_| (),
            disk: DiskLimit::OfVolume,
        },
    }
}
