//! Keys for limits and resource alarms.

use serde_json::json;

use super::{Key, key, put, set, toggle};
use crate::config::settings::MemoryStrategy;
use crate::config::value::{self, ValueError};

pub(super) const CLIENTS: &[Key] = &[
    key("max_message_size", "16MiB", "up to 512 MiB")
        .parsed(|d, _, v| match value::bytes(v)? {
            size @ 1..=536_870_912 => {
                d.settings.limits.max_message_size = size;
                Ok(())
            }
            _ => Err(ValueError::malformed(v, "in 1..512MiB")),
        })
        .shown(|s| s.limits.max_message_size.into()),
    key(
        "max_transaction_size",
        "128MiB",
        "publishes that one channel may buffer in a transaction; reply code 406 beyond",
    )
    .parsed(|d, _, v| match value::bytes(v)? {
        0 => Err(ValueError::Must { rule: "be at least 1" }),
        size => {
            d.settings.limits.max_transaction_size = size;
            Ok(())
        }
    })
    .shown(|s| s.limits.max_transaction_size.into()),
    key("max_connections", "infinity", "connections per node")
        .limit(|s| &mut s.limits.max_connections)
        .also(&["connection_max"])
        .shown_parsed(),
    key("ranch_connection_max", "", "the same; the lower limit applies")
        .parsed(|d, _, v| set(&mut d.socket_limit, value::limit(v)))
        .unset("`infinity`"),
    key(
        "runtime_parameters.limits.shovel|federation|federation-upstream|federation-upstream-set",
        "",
        "parameters of that component in the cluster",
    )
    .parsed(|d, key, v| {
        put(&mut d.settings.limits.parameters, key, value::limit(v)?.unwrap_or(u64::MAX));
        Ok(())
    })
    .unset("no limit"),
    key(
        "runtime_parameters.global.max_value_size",
        "",
        "largest value of a global parameter, as JSON. Outside imports, a limit of 64 KiB also applies",
    )
    .parsed(|d, _, v| set(&mut d.settings.limits.global_parameter_size, value::bytes(v).map(Some))),
    key("runtime_parameters.global.max_name_length", "", "bytes of its name. A limit of 255 also applies")
        .limit(|s| &mut s.limits.global_parameter_name)
        .lenient(),
    key("policies.max_name_length", "", "bytes of a policy's name. A limit of 255 also applies")
        .limit(|s| &mut s.limits.policy_name),
    key("policies.max_definition_size", "", "size of a policy's definition, as JSON. A limit of 64 KiB also applies")
        .parsed(|d, _, v| set(&mut d.settings.limits.policy_definition, value::bytes(v).map(Some))),
    key("channel_tx_message_max", "infinity", "publishes in one transaction")
        .limit(|s| &mut s.limits.max_transaction_messages),
    key(
        "queue_types.classic|quorum|stream.enabled",
        "true",
        "`false` refuses new queues of that type through this node",
    )
    .parsed(|d, key, v| {
        toggle(&mut d.settings.limits.disabled_queue_types, key, !value::boolean(v)?);
        Ok(())
    }),
    key("channel_max_per_node", "infinity", "channels per node")
        .limit(|s| &mut s.limits.channels_of_node)
        .shown_parsed(),
    key("consumer_max_per_channel", "infinity", "consumers per channel")
        .limit(|s| &mut s.limits.consumers_of_channel)
        .shown_parsed(),
    key("vhost_max", "infinity", "virtual hosts in the cluster").limit(|s| &mut s.limits.vhosts).shown_parsed(),
    key("cluster_queue_limit", "infinity", "queues in the cluster").limit(|s| &mut s.limits.queues).shown_parsed(),
    key("cluster_exchange_limit", "infinity", "exchanges in the cluster, including the built-in ones")
        .limit(|s| &mut s.limits.exchanges)
        .shown_parsed(),
];

pub(super) const ALARMS: &[Key] = &[
    key("vm_memory_high_watermark.relative", "", "fraction of the machine's memory, or of the container's limit")
        .parsed(|d, _, v| set(&mut d.memory_relative, value::number(v, 1.0).map(Some)))
        .unset("`0.6`"),
    key("vm_memory_high_watermark.absolute", "", "a size; overrides the fraction")
        .parsed(|d, _, v| set(&mut d.memory_absolute, value::bytes(v).map(Some))),
    key("total_memory_available_override_value", "", "replaces the detected memory")
        .parsed(|d, _, v| match value::bytes(v)? {
            0 => Err(ValueError::Must { rule: "be more than 0" }),
            size => set(&mut d.settings.alarms.total_memory, Ok(Some(size))),
        })
        .shown(|s| json!(s.alarms.total_memory)),
    key("vm_memory_calculation_strategy", "rss", "resident memory, or `allocated`")
        .parsed(|d, _, v| {
            let known = [
                ("rss", MemoryStrategy::Resident),
                ("allocated", MemoryStrategy::Allocated),
                // These strategies ask Erlang's allocators. The closest equivalent is the figure of this process's
                // allocator.
                ("erlang", MemoryStrategy::Allocated),
                ("legacy", MemoryStrategy::Allocated),
            ];
            set(&mut d.settings.alarms.strategy, value::word(v, &known))
        })
        .shown(|s| s.alarms.strategy.name().into()),
    key(
        "memory_monitor_interval",
        "2500ms",
        "the longest time between memory checks; they are more frequent near the watermark",
    )
    .interval(|s| &mut s.alarms.memory_interval)
    .shown_parsed(),
    key("memory_budget", "", "[memory for caches and buffers](../guides/memory.md), at least `48MiB`")
        .parsed(|d, _, v| match value::bytes(v)? {
            ..warren_broker::budget::MIN_BYTES => Err(ValueError::Must { rule: "be at least 48MiB" }),
            size => set(&mut d.settings.alarms.budget, Ok(Some(size))),
        })
        .unset("up to half the watermark")
        .shown(|s| json!(s.alarms.budget)),
    key(
        "cpu_cores",
        "",
        "replaces the detected number of cores, which sizes the pools of threads and the default budget",
    )
    .parsed(|d, _, v| set(&mut d.settings.cpu_cores, value::integer(v, 1..=1024).map(|n| Some(n as usize))))
    .shown(|s| json!(s.cpu_cores)),
    key("disk_free_limit.absolute", "", "free space to keep; overrides the next key if both are set")
        .parsed(|d, _, v| set(&mut d.disk_absolute, value::bytes(v).map(Some)))
        .unset("a tenth of the volume, at most `1GB`"),
    key("disk_free_limit.relative", "", "the same as a multiple of the memory")
        .parsed(|d, _, v| set(&mut d.disk_relative, value::number(v, f64::MAX).map(Some))),
];
