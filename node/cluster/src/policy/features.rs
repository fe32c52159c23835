//! Deduplication, message groups and holding queues, from arguments and policies.

use serde_json::Value;
use warren_metastore::records::{Definition, Hold};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::quorum::{Deduplication, Features};

use super::effective::Sources;

/// Memory for the deduplication keys of one queue, on each of its nodes.
const MAX_KEY_BYTES: u64 = 96 << 20;
/// The same in keys.
pub const MAX_DEDUPLICATION_KEYS: u64 = MAX_KEY_BYTES / Deduplication::KEY_BYTES;
/// The policy keys of deduplication. The second is how RabbitMQ's plugin spells the first.
pub const DEDUPLICATION_KEYS: [&str; 4] =
    ["message-deduplication", "x-message-deduplication", "cache-size", "cache-ttl"];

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
    let (sources, forwards) = (Sources { arguments, policies }, hold(arguments).is_some());
    let by_policy = || DEDUPLICATION_KEYS[..2].iter().find_map(|key| policies.get(*key)).and_then(Value::as_bool);
    let is_on = arguments.get("x-message-deduplication").and_then(FieldValue::as_bool).or_else(by_policy) == Some(true);
    let deduplication = is_on.then(|| Deduplication {
        // An exchange's messages leave at once, so without a window it would know no key.
        ttl_ms: sources.least("cache-ttl").unwrap_or(if forwards { u64::MAX } else { 0 }),
        max_keys: sources.least("cache-size").unwrap_or(u64::MAX).min(MAX_DEDUPLICATION_KEYS),
    });
    let batch_size = arguments.get("x-group-batch-size").and_then(FieldValue::as_int);
    let group_followers = batch_size.and_then(|size| u16::try_from(size).ok()).unwrap_or(1).saturating_sub(1);
    Features { deduplication, forwards, group_followers, pause: Default::default() }
}
