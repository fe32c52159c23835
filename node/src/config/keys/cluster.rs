//! Keys for cluster formation, the metadata store, feature flags and the life cycle of a node.

use warren_broker::feature_flags::first_start::Forced;
use warren_broker::legacy_store::PartitionHandling;

use super::{Draft, Key, more_than_zero, put, set};
use crate::config::discovery::Backend;
use crate::config::settings::{NodeName, PEER_PORT, Seed};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    ("cluster_name", "", |d, _, v| {
        d.settings.cluster.name = Some(v.to_owned());
        Ok(())
    }),
    ("cluster_tags.*", "", |d, key, v| {
        tag(&mut d.settings.cluster.tags, key, v);
        Ok(())
    }),
    ("node_tags.*", "", |d, key, v| {
        tag(&mut d.settings.cluster.node_tags, key, v);
        Ok(())
    }),
    ("cluster_formation.peer_discovery_backend", "classic_config", |d, _, v| set(&mut d.discovery, Backend::parse(v))),
    ("cluster_formation.k8s.seed_node", "", |d, _, v| set(&mut d.kubernetes.seed, seed(v, &d.host).map(Some))),
    ("cluster_formation.k8s.ordinal_start", "0", |d, _, v| {
        set(&mut d.kubernetes.ordinal_start, value::integer(v, 0..=u32::MAX.into()))
    }),
    ("cluster_formation.dns.hostname", "", |d, _, v| {
        if v.is_empty() {
            return Err(ValueError::Expected { form: "a host name" });
        }
        d.dns_hostname = Some(v.to_owned());
        Ok(())
    }),
    ("cluster_formation.classic_config.nodes.*", "", |d, key, v| {
        let seed = seed(v, &d.host)?;
        put(&mut d.seeds, key, seed);
        Ok(())
    }),
    ("cluster_formation.discovery_retry_limit", "30", |d, _, v| {
        set(&mut d.settings.cluster.retry_limit, value::limit(v))
    }),
    ("cluster_formation.discovery_retry_interval", "1s", |d, _, v| {
        set(&mut d.settings.cluster.retry_interval, value::milliseconds(v))
    }),
    ("cluster_formation.target_cluster_size_hint", "1", |d, _, v| {
        set(&mut d.settings.cluster.target_size_hint, value::integer(v, 1..=1000))
    }),
    ("metadata_store.khepri.default_timeout", "", metadata_timeout),
    ("metadata_store.default_timeout", "30s", metadata_timeout),
    ("metadata_store.fail_fast_after", "off", |d, _, v| {
        let limit = if v == "off" { Ok(None) } else { more_than_zero(v).map(Some) };
        set(&mut d.settings.metadata.fail_fast_after, limit)
    }),
    ("metadata_store.khepri.snapshot_interval", "50000", |d, _, v| {
        set(&mut d.settings.metadata.snapshot_interval, value::integer(v, 1..=u64::MAX))
    }),
    ("cluster_partition_handling", "ignore", |d, _, v| {
        set(&mut d.settings.metadata.legacy.partition_handling, Ok(PartitionHandling::from_name(v)))
    }),
    ("mnesia_table_loading_retry_timeout", "30s", |d, _, v| {
        set(&mut d.settings.metadata.legacy.load_timeout, value::milliseconds(v))
    }),
    ("mnesia_table_loading_retry_limit", "10", |d, _, v| {
        let attempts = value::limit(v)?.and_then(|limit| limit.try_into().ok());
        set(&mut d.settings.metadata.legacy.load_attempts, Ok(attempts.unwrap_or(u32::MAX)))
    }),
    ("metadata_store.leader_wait_timeout", "5m", |d, _, v| {
        set(&mut d.settings.metadata.leader_wait_timeout, value::milliseconds(v))
    }),
    ("metadata_store.visibility_wait", "50ms", |d, _, v| {
        set(&mut d.settings.metadata.visibility_wait, value::milliseconds(v))
    }),
    ("metadata_store.voter_replacement_after", "10m", |d, _, v| {
        set(&mut d.settings.metadata.voter_replacement, value::milliseconds(v))
    }),
    ("net_ticktime", "60", |d, _, v| {
        set(&mut d.settings.net_ticktime, value::integer(v, 1..=u32::MAX.into()).map(std::time::Duration::from_secs))
    }),
    ("feature_flags.forced_on_init", "", |d, _, v| {
        Forced::parse(v).map_err(ValueError::rejected)?;
        d.settings.flags.forced = Some(v.to_owned());
        Ok(())
    }),
    ("feature_flags.test_definitions", "", |d, _, v| {
        set(&mut d.settings.flags.test_definitions, value::readable_file(v).map(Some))
    }),
    ("feature_flags.test_product_version", "", |d, _, v| {
        let parts: Vec<&str> = v.split('.').collect();
        match parts.len() == 3 && parts.iter().all(|part| part.parse::<u32>().is_ok()) {
            true => set(&mut d.settings.flags.test_product_version, Ok(Some(v.to_owned()))),
            false => Err(ValueError::malformed(v, "a version such as 1.2.3")),
        }
    }),
    ("deprecated_features.permit.*", "", permit),
    ("permit_deprecated_features.*", "", permit),
    ("prevent_startup_if_node_was_reset", "false", |d, _, v| {
        set(&mut d.settings.prevent_startup_if_reset, value::boolean(v))
    }),
    ("raft.data_dir", "", |d, _, v| {
        d.settings.raft_data_dir = Some(v.into());
        Ok(())
    }),
    ("raft.disk_stall_timeout", "10s", |d, _, v| set(&mut d.settings.disk_stall, more_than_zero(v))),
    ("shutdown.timeout", "60", |d, _, v| {
        set(&mut d.settings.shutdown_timeout, value::duration(v, std::time::Duration::from_secs(1)))
    }),
];

fn permit(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let permitted = value::boolean(text)?;
    draft.settings.flags.permits.insert(key.first().copied().unwrap_or_default().to_owned(), permitted);
    Ok(())
}

fn tag(tags: &mut std::collections::BTreeMap<String, String>, key: &[&str], text: &str) {
    tags.insert(key.first().copied().unwrap_or_default().to_owned(), text.to_owned());
}

fn metadata_timeout(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    set(&mut draft.settings.metadata.timeout, value::milliseconds(text))
}

/// `name@host` or `name@host:port`.
fn seed(text: &str, host: &str) -> Result<Seed, ValueError> {
    let (node, port) = match text.rsplit_once(':') {
        Some((node, port)) => (node, value::port(port)?),
        None => (text, PEER_PORT),
    };
    Ok(Seed { node: NodeName::parse(node, host).map_err(ValueError::rejected)?, port })
}
