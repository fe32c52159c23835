//! Keys for limits and resource alarms.

use super::{Draft, Key, more_than_zero, put, set, toggle};
use crate::config::settings::MemoryStrategy;
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    ("max_transaction_size", "128MiB", |d, _, v| match value::bytes(v)? {
        0 => Err(ValueError::Must { rule: "be at least 1" }),
        size => {
            d.settings.limits.max_transaction_size = size;
            Ok(())
        }
    }),
    ("max_message_size", "16MiB", |d, _, v| match value::bytes(v)? {
        size @ 1..=536_870_912 => {
            d.settings.limits.max_message_size = size;
            Ok(())
        }
        _ => Err(ValueError::malformed(v, "in 1..512MiB")),
    }),
    ("max_connections", "infinity", max_connections),
    ("connection_max", "", max_connections),
    ("ranch_connection_max", "", |d, _, v| set(&mut d.socket_limit, value::limit(v))),
    ("runtime_parameters.limits.shovel|federation|federation-upstream|federation-upstream-set", "", |d, key, v| {
        put(&mut d.settings.limits.parameters, key, value::limit(v)?.unwrap_or(u64::MAX));
        Ok(())
    }),
    ("channel_tx_message_max", "infinity", |d, _, v| {
        set(&mut d.settings.limits.max_transaction_messages, value::limit(v))
    }),
    ("queue_types.classic|quorum|stream.enabled", "true", |d, key, v| {
        toggle(&mut d.settings.limits.disabled_queue_types, key, !value::boolean(v)?);
        Ok(())
    }),
    ("channel_max_per_node", "infinity", |d, _, v| set(&mut d.settings.limits.channels_of_node, value::limit(v))),
    ("consumer_max_per_channel", "infinity", |d, _, v| {
        set(&mut d.settings.limits.consumers_of_channel, value::limit(v))
    }),
    ("vhost_max", "infinity", |d, _, v| set(&mut d.settings.limits.vhosts, value::limit(v))),
    ("cluster_queue_limit", "infinity", |d, _, v| set(&mut d.settings.limits.queues, value::limit(v))),
    ("cluster_exchange_limit", "infinity", |d, _, v| set(&mut d.settings.limits.exchanges, value::limit(v))),
    ("vm_memory_high_watermark.relative", "", |d, _, v| set(&mut d.memory_relative, value::number(v, 1.0).map(Some))),
    ("vm_memory_high_watermark.absolute", "", |d, _, v| set(&mut d.memory_absolute, value::bytes(v).map(Some))),
    ("total_memory_available_override_value", "", |d, _, v| match value::bytes(v)? {
        0 => Err(ValueError::Must { rule: "be more than 0" }),
        size => set(&mut d.settings.alarms.total_memory, Ok(Some(size))),
    }),
    ("vm_memory_calculation_strategy", "rss", |d, _, v| {
        let known = [
            ("rss", MemoryStrategy::Resident),
            ("allocated", MemoryStrategy::Allocated),
            // What Erlang's own allocators say is nearest to what this one says.
            ("erlang", MemoryStrategy::Allocated),
            ("legacy", MemoryStrategy::Allocated),
        ];
        set(&mut d.settings.alarms.strategy, value::word(v, &known))
    }),
    ("memory_budget", "", |d, _, v| match value::bytes(v)? {
        ..warren_broker::budget::MIN_BYTES => Err(ValueError::Must { rule: "be at least 48MiB" }),
        size => set(&mut d.settings.alarms.budget, Ok(Some(size))),
    }),
    ("cpu_cores", "", |d, _, v| set(&mut d.settings.cpu_cores, value::integer(v, 1..=1024).map(|n| Some(n as usize)))),
    ("memory_monitor_interval", "2500ms", |d, _, v| set(&mut d.settings.alarms.memory_interval, more_than_zero(v))),
    ("disk_free_limit.relative", "", |d, _, v| set(&mut d.disk_relative, value::number(v, f64::MAX).map(Some))),
    ("disk_free_limit.absolute", "", |d, _, v| set(&mut d.disk_absolute, value::bytes(v).map(Some))),
    ("runtime_parameters.global.max_value_size", "", |d, _, v| {
        set(&mut d.settings.limits.global_parameter_size, value::bytes(v).map(Some))
    }),
];

fn max_connections(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    set(&mut draft.settings.limits.max_connections, value::limit(text))
}
