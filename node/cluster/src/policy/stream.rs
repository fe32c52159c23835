//! Merges a stream's arguments and policies. A policy wins, so that retention can be changed without redeclaring.

use serde_json::Value;
use warren_metastore::records::Definition;
use warren_proto::peer::StreamConfig;
use warren_proto::stream::parse_age;
use warren_proto::table::FieldTable;

const DEFAULT_SEGMENT_BYTES: u64 = 500_000_000;
const DEFAULT_FILTER_BYTES: u64 = 16;

fn number(key: &str, arguments: &FieldTable, policies: &Definition) -> Option<u64> {
    policies.get(key).and_then(Value::as_u64).or_else(|| arguments.get(&format!("x-{key}"))?.as_int()?.try_into().ok())
}

/// What a stream's arguments and its merged policies make together.
pub fn stream_config(arguments: &FieldTable, policies: &Definition) -> StreamConfig {
    let number = |key| number(key, arguments, policies);
    let age = policies.get("max-age").and_then(Value::as_str).or_else(|| arguments.get("x-max-age")?.as_str());
    StreamConfig {
        max_bytes: number("max-length-bytes"),
        max_age_ms: age.and_then(parse_age),
        segment_bytes: number("stream-max-segment-size-bytes")
            .filter(|bytes| *bytes > 0)
            .unwrap_or(DEFAULT_SEGMENT_BYTES),
        filter_bytes: number("stream-filter-size-bytes").unwrap_or(DEFAULT_FILTER_BYTES) as u32,
    }
}

/// The replicas of a new stream; by default, one on every node.
pub fn initial_cluster_size(arguments: &FieldTable, policies: &Definition) -> usize {
    number("initial-cluster-size", arguments, policies)
        .filter(|size| *size > 0)
        .map_or(usize::MAX, |size| size as usize)
}
