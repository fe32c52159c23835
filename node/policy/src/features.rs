//! Deduplication, message groups and holding queues, from arguments and policies.

use serde_json::Value;
use warren_metastore::projections::Applied;
use warren_metastore::records::{Definition, Hold, QueueKind};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::quorum::{Deduplication, Features};

use super::sources::Sources;

/// Memory for the deduplication keys of one queue, on each of its nodes.
const MAX_KEY_BYTES: u64 = 96 << 20;
/// The most deduplication keys that one queue keeps.
pub const MAX_DEDUPLICATION_KEYS: u64 = MAX_KEY_BYTES / Deduplication::KEY_BYTES;

/// Whether a quorum queue has message groups.
pub fn has_message_groups(arguments: &FieldTable) -> bool {
    arguments.get("x-message-groups").and_then(FieldValue::as_bool) == Some(true)
}

/// Set if these are the arguments of a holding queue.
pub fn hold(arguments: &FieldTable) -> Option<Hold> {
    Hold::of_type(arguments.get(Hold::ARGUMENT)?.as_str()?)
}

/// The features of a quorum queue's machine. `policies` is its [effective definition](super::merged).
pub fn quorum_features(arguments: &FieldTable, policies: &Definition) -> Features {
    let sources = Sources { kind: QueueKind::Quorum, arguments, policies };
    let forwards = hold(arguments).is_some();
    // RabbitMQ's plugin spells its policy keys with `x-`.
    let is_on = ["message-deduplication", "x-message-deduplication"].into_iter().find_map(|key| sources.boolean(key))
        == Some(true);
    let least = |key: &str| {
        let as_in_plugin = policies.get(&format!("x-{key}")).and_then(Value::as_u64);
        sources.number(key).into_iter().chain(as_in_plugin).min()
    };
    let deduplication = is_on.then(|| Deduplication {
        // By default, a holding queue remembers keys without a time limit. It forwards messages at once, so keys that
        // left with their messages would deduplicate nothing.
        ttl_ms: least("cache-ttl").unwrap_or(if forwards { u64::MAX } else { 0 }),
        max_keys: least("cache-size").filter(|size| *size > 0).unwrap_or(u64::MAX).min(MAX_DEDUPLICATION_KEYS),
    });

    let batch_size = arguments.get("x-group-batch-size").and_then(FieldValue::as_int);
    let group_followers = batch_size.and_then(|size| u16::try_from(size).ok()).unwrap_or(1).saturating_sub(1);
    Features { deduplication, forwards, group_followers, pause: Default::default() }
}

/// How a classic queue deduplicates. RabbitMQ's plugin ignores `x-cache-ttl` on a queue, and its users publish a key
/// again as soon as its message has left. So only the policy key `cache-ttl`, which the plugin lacks, sets a window.
pub fn classic_deduplication(arguments: &FieldTable, policies: &Definition) -> Option<Deduplication> {
    let ttl_ms = policies.get("cache-ttl").and_then(Value::as_u64).unwrap_or(0);
    quorum_features(arguments, policies).deduplication.map(|rules| Deduplication { ttl_ms, ..rules })
}

/// The features of a deduplicating exchange's queue, with the policies of that exchange.
pub fn exchange_features(mut arguments: FieldTable, applied: &Applied) -> Features {
    // Let a policy replace the argument, or an exchange's deduplication window could never grow. An operator policy can
    // only shrink the window.
    for key in ["cache-size", "cache-ttl"] {
        let argument = format!("x-{key}");
        if applied.definition().is_some_and(|policy| policy.contains_key(key) || policy.contains_key(&argument)) {
            arguments.remove(&argument);
        }
    }
    quorum_features(&arguments, &super::merged(applied))
}
