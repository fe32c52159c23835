//! Keys for cluster formation, the metadata store, storage and feature flags.

use serde_json::json;
use warren_broker::feature_flags::first_start::Forced;
use warren_broker::legacy_store::PartitionHandling;

use super::{Draft, Key, insert, key, millis, more_than_zero, put, set};
use crate::config::discovery::Backend;
use crate::config::settings::{NodeName, PEER_PORT, Seed};
use crate::config::value::{self, ValueError};

/// The warning for keys that only the legacy metadata store uses.
const LEGACY_ONLY: &str = "has no effect once the feature flag khepri_db is enabled";

pub(super) const FORMATION: &[Key] = &[
    key("peer.ip", "", "address for peers and remote command line tools")
        .parsed(|d, _, v| set(&mut d.settings.peer.ip, value::ip(v).map(Some)))
        .also(&["distribution.listener.interface"])
        .unset("all addresses, or [that of AMQP](access-rules.md#addresses-of-listeners) on a lone node")
        .shown(|s| json!(s.peer.ip)),
    key("peer.port", "", "its port; if unset, the node's own entry in the node list counts")
        .parsed(|d, _, v| set(&mut d.settings.peer.port, value::port(v)))
        .also(&["distribution.listener.port_range.min"])
        .unset("`25672`")
        .shown(|s| s.peer.port.into()),
    key("distribution.listener.port_range.max", "", "validated only: a node uses one port")
        .parsed(|_, _, v| value::port(v).map(drop)),
    key(
        "peer.accept_previous_secret",
        "false",
        "whether the previous secret opens links too, while you [change the \
         secret](../guides/clustering.md#the-cluster-secret)",
    )
    .boolean(|s| &mut s.peer.accept_previous_secret)
    .shown_parsed(),
    key(
        "peer.encryption",
        "true",
        "whether nodes without certificates [encrypt their traffic](../guides/security.md#tls-between-nodes) to other hosts",
    )
    .boolean(|s| &mut s.peer.encryption)
    .shown_parsed(),
    key("cluster_name", "", "a new cluster's name; by default its first node's, with a random suffix")
        .parsed(|d, _, v| set(&mut d.settings.cluster.name, Ok(Some(v.to_owned()))))
        .shown(|s| json!(s.cluster.name)),
    key("cluster_tags.*", "", "labels in `cluster_status`; the node that started last sets them")
        .parsed(|d, key, v| insert(&mut d.settings.cluster.tags, key, v))
        .shown(|s| json!(s.cluster.tags)),
    key("node_tags.*", "", "this node's labels in `status`")
        .parsed(|d, key, v| insert(&mut d.settings.cluster.node_tags, key, v))
        .shown(|s| json!(s.cluster.node_tags)),
    key(
        "cluster_formation.peer_discovery_backend",
        "classic_config",
        "or `dns`, `k8s`, `consul`, `etcd`; see [Clustering](../guides/clustering.md#peer-discovery)",
    )
    .parsed(|d, _, v| set(&mut d.discovery, Backend::parse(v))),
    key("cluster_formation.classic_config.nodes.*", "", "`name@host` or `name@host:port`")
        .parsed(|d, key, v| {
            let seed = seed(v, &d.host)?;
            put(&mut d.seeds, key, seed);
            Ok(())
        })
        .shown(|s| s.cluster.seeds.iter().map(|seed| format!("{}:{}", seed.node, seed.port)).collect()),
    key("cluster_formation.dns.hostname", "", "the name that resolves to all nodes")
        .parsed(|d, _, v| {
            if v.is_empty() {
                return Err(ValueError::Expected { form: "a host name" });
            }
            d.dns_hostname = Some(v.to_owned());
            Ok(())
        })
        .shown(|s| json!(s.cluster.dns)),
    key("cluster_formation.k8s.seed_node", "", "the node that forms the cluster: `name@host` or `name@host:port`")
        .parsed(|d, _, v| set(&mut d.kubernetes.seed, seed(v, &d.host).map(Some)))
        .unset("the first pod"),
    key("cluster_formation.k8s.ordinal_start", "0", "the ordinal of the first pod")
        .parsed(|d, _, v| set(&mut d.kubernetes.ordinal_start, value::integer(v, 0..=u32::MAX.into()))),
    key(
        "cluster_formation.k8s.min_pods",
        "",
        "a new cluster [waits for this many pods](../guides/kubernetes.md#a-lost-volume)",
    )
    .parsed(|d, _, v| set(&mut d.kubernetes.min_pods, value::integer(v, 1..=1000).map(Some)))
    .unset("a majority of `target_cluster_size_hint`, or else 2"),
    key("cluster_formation.discovery_retry_limit", "30", "retries of a failed lookup in DNS, Consul or etcd")
        .limit(|s| &mut s.cluster.retry_limit)
        .shown(|s| s.cluster.retry_limit.map_or(json!("unlimited"), Into::into)),
    key("cluster_formation.discovery_retry_interval", "1s", "pause between discovery attempts")
        .duration(|s| &mut s.cluster.retry_interval)
        .shown_parsed(),
    key(
        "cluster_formation.target_cluster_size_hint",
        "",
        "the number of nodes, which imported queues and bindings wait for, and which lets a \
         [discovered](../guides/clustering.md#peer-discovery) cluster form",
    )
    .parsed(|d, _, v| set(&mut d.settings.cluster.target_size_hint, value::integer(v, 1..=1000).map(Some)))
    .unset("1, and 2 for discovery")
    .shown(|s| s.cluster.target_size_hint.unwrap_or(1).into()),
];

pub(super) const METADATA: &[Key] = &[
    key(
        "metadata_store.default_timeout",
        "",
        "how long a change waits for a quorum; if the key is set, this includes its wait behind other changes",
    )
    .parsed(|d, _, v| {
        d.settings.metadata.limits.is_timeout_set = true;
        set(&mut d.settings.metadata.limits.timeout, value::milliseconds(v))
    })
    .unset("30 s without progress")
    .also(&["metadata_store.khepri.default_timeout"])
    .shown(|s| millis(s.metadata.limits.timeout)),
    key(
        "metadata_store.fail_fast_after",
        "off",
        "after this long without a leader, changes fail at once with `no_quorum`",
    )
    .parsed(|d, _, v| {
        let limit = if v == "off" { Ok(None) } else { more_than_zero(v).map(Some) };
        set(&mut d.settings.metadata.limits.fail_fast_after, limit)
    })
    .shown(|s| s.metadata.limits.fail_fast_after.map_or(json!("off"), millis)),
    key(
        "net_ticktime",
        "60",
        "seconds of silence after which a node is [gone](../guides/clustering.md#paused-and-lost-nodes)",
    )
    .parsed(|d, _, v| {
        set(&mut d.settings.net_ticktime, value::integer(v, 1..=u32::MAX.into()).map(std::time::Duration::from_secs))
    })
    .shown(|s| s.net_ticktime.as_secs().into()),
    key(
        "cluster_partition_handling",
        "ignore",
        "or `pause_minority`; [legacy store](../guides/online-migration.md) only",
    )
    .parsed(|d, _, v| set(&mut d.settings.metadata.legacy.partition_handling, Ok(PartitionHandling::from_name(v))))
    .warns(
        "has no effect once the feature flag khepri_db is enabled; until then, a node without a majority refuses changes \
         with every value, and keeps its clients with every value but pause_minority",
    ),
    key("mnesia_table_loading_retry_timeout", "30s", "wait for the legacy tables at boot")
        .duration(|s| &mut s.metadata.legacy.load_timeout)
        .warns(LEGACY_ONLY),
    key("mnesia_table_loading_retry_limit", "10", "number of such waits, before exit status 75")
        .parsed(|d, _, v| {
            let attempts = value::limit(v)?.and_then(|limit| limit.try_into().ok());
            set(&mut d.settings.metadata.legacy.load_attempts, Ok(attempts.unwrap_or(u32::MAX)))
        })
        .warns(LEGACY_ONLY),
    key("metadata_store.leader_wait_timeout", "5m", "wait for a leader at boot, before exit status 75")
        .duration(|s| &mut s.metadata.leader_wait_timeout)
        .shown_parsed(),
    key(
        "metadata_store.visibility_wait",
        "",
        "how long a reply waits for other nodes to apply the change; if it is set, a slower node may \
         [route without the change](guarantees.md#declarations)",
    )
    .parsed(|d, _, v| set(&mut d.settings.metadata.visibility_wait, value::milliseconds(v).map(Some)))
    .unset("50 ms, or until all reachable nodes know of the change")
    .shown(|s| millis(s.metadata.visibility_wait.unwrap_or(warren_broker::metadata::visibility::DEFAULT_WAIT))),
    key("metadata_store.voter_replacement_after", "10m", "downtime after which a non-voter replaces a voter")
        .duration(|s| &mut s.metadata.voter_replacement)
        .shown_parsed(),
    key(
        "metadata_store.khepri.snapshot_interval",
        "50000",
        "commands between snapshots; large metadata [waits for more](../internals/architecture.md#snapshots)",
    )
    .parsed(|d, _, v| set(&mut d.settings.metadata.snapshot_interval, value::integer(v, 1..=u64::MAX)))
    .shown(|s| s.metadata.snapshot_interval.into()),
];

pub(super) const STORAGE: &[Key] = &[
    key("raft.data_dir", "", "where quorum queue data is stored")
        .parsed(|d, _, v| set(&mut d.settings.raft_data_dir, Ok(Some(v.into()))))
        .unset("the node's directory"),
    key(
        "stream.data_dir",
        "",
        "streams' messages are stored in `NODE/streams` under it. Stop the node and move that directory before \
         you set, change or remove the key",
    )
    .parsed(|d, _, v| set(&mut d.settings.stream_data_dir, Ok(Some(v.into()))))
    .unset("as `raft.data_dir`"),
    key(
        "raft.disk_stall_timeout",
        "10s",
        "a [stall](../guides/recovery.md#stalled-disk) this long transfers leaders; six times as long exits \
         with status 74",
    )
    .interval(|s| &mut s.disk_stall)
    .shown_parsed(),
    key(
        "scrub.rate",
        "4MiB",
        "bytes a second that the [scrubber](../guides/recovery.md#scrubbing) reads in the background; 0 turns it off",
    )
    .parsed(|d, _, v| set(&mut d.settings.scrub_rate, value::bytes(v)))
    .shown(|s| s.scrub_rate.into()),
    key(
        "prevent_startup_if_node_was_reset",
        "false",
        "a node without data exits with status 78 if `NODE.initialized` in the data directory shows that it had \
         some",
    )
    .boolean(|s| &mut s.prevent_startup_if_reset),
    key("shutdown.timeout", "60", "seconds for a graceful shutdown")
        .parsed(|d, _, v| set(&mut d.settings.shutdown_timeout, value::duration(v, std::time::Duration::from_secs(1))))
        .shown(|s| s.shutdown_timeout.as_secs().into()),
    key(
        "shutdown.drain_announces_restart",
        "false",
        "every `drain` acts as `drain --restarting`, so the next stop is a \
         [planned restart](cluster-behaviour.md#planned-restarts)",
    )
    .boolean(|s| &mut s.drain_announces_restart),
];

pub(super) const FLAGS: &[Key] = &[
    key("feature_flags.forced_on_init", "", "the [flags](../guides/feature-flags.md) of a new cluster")
        .parsed(|d, _, v| {
            Forced::parse(v).map_err(ValueError::rejected)?;
            d.settings.flags.forced = Some(v.to_owned());
            Ok(())
        })
        .unset("all stable flags")
        .shown(|s| json!(s.flags.forced)),
    key("deprecated_features.permit.*", "", "permits or denies the named feature")
        .parsed(permit)
        .also(&["permit_deprecated_features.*"])
        .shown(|s| json!(s.flags.permits)),
    key(
        "feature_flags.test_definitions",
        "",
        "a file with more flags, for [rehearsals](../guides/feature-flags.md#rehearsals) only",
    )
    .parsed(|d, _, v| set(&mut d.settings.flags.test_definitions, value::readable_file(v).map(Some)))
    .shown(|s| json!(s.flags.test_definitions)),
    key("feature_flags.test_product_version", "", "the version that other nodes are told, likewise")
        .parsed(|d, _, v| {
            let parts: Vec<&str> = v.split('.').collect();
            match parts.len() == 3 && parts.iter().all(|part| part.parse::<u32>().is_ok()) {
                true => set(&mut d.settings.flags.test_product_version, Ok(Some(v.to_owned()))),
                false => Err(ValueError::malformed(v, "a version such as 1.2.3")),
            }
        })
        .shown(|s| json!(s.flags.test_product_version)),
];

fn permit(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let permitted = value::boolean(text)?;
    draft.settings.flags.permits.insert(key.first().copied().unwrap_or_default().to_owned(), permitted);
    Ok(())
}

/// `name@host` or `name@host:port`.
fn seed(text: &str, host: &str) -> Result<Seed, ValueError> {
    let (node, port) = match text.rsplit_once(':') {
        Some((node, port)) => (node, value::port(port)?),
        None => (text, PEER_PORT),
    };
    Ok(Seed { node: NodeName::parse(node, host).map_err(ValueError::rejected)?, port })
}
