//! Merges a stream's arguments and policies. A policy wins, so that retention can be changed without redeclaring.

use warren_metastore::records::{Definition, QueueKind};
use warren_proto::peer::StreamConfig;
use warren_proto::stream::parse_age;
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::stream::MAX_INITIAL_OFFSET;

use super::sources::Sources;

/// The argument that gives the offset of a new stream's first message.
pub const INITIAL_OFFSET_ARGUMENT: &str = "x-stream-initial-offset";

const DEFAULT_SEGMENT_BYTES: u64 = 500_000_000;
const DEFAULT_FILTER_BYTES: u64 = 16;
/// Under a quota, a segment may take at most the quota divided by this, because retention never deletes a stream's
/// newest segment.
const SEGMENTS_PER_QUOTA: u64 = 256;
/// A small retention limit never shrinks segments below this size, since each segment costs files and syncs. A small
/// quota still can.
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

/// What a stream's arguments and its merged policies make together.
pub fn stream_config(arguments: &FieldTable, policies: &Definition) -> StreamConfig {
    let sources = Sources { kind: QueueKind::Stream, arguments, policies };
    StreamConfig {
        max_bytes: sources.number("max-length-bytes"),
        max_age_ms: sources.text("max-age").and_then(parse_age),
        segment_bytes: sources
            .number("stream-max-segment-size-bytes")
            .filter(|bytes| *bytes > 0)
            .unwrap_or(DEFAULT_SEGMENT_BYTES),
        filter_bytes: sources.number("stream-filter-size-bytes").unwrap_or(DEFAULT_FILTER_BYTES) as u32,
    }
}

/// Closes segments early enough that what is past retention takes only a small part of the virtual host's quota.
pub fn stream_config_under_quota(config: StreamConfig, quota: u64) -> StreamConfig {
    if config.max_bytes.is_none() && config.max_age_ms.is_none() {
        return config;
    }

    let by_retention = config.max_bytes.unwrap_or(u64::MAX).max(SMALL_SEGMENT_BYTES);
    let by_quota = (quota / SEGMENTS_PER_QUOTA).max(1);
    StreamConfig { segment_bytes: config.segment_bytes.min(by_retention).min(by_quota), ..config }
}

/// The replicas of a new stream; by default, one on every node.
pub fn initial_cluster_size(arguments: &FieldTable, policies: &Definition) -> usize {
    let sources = Sources { kind: QueueKind::Stream, arguments, policies };
    sources.number("initial-cluster-size").filter(|size| *size > 0).map_or(usize::MAX, |size| size as usize)
}

/// The initial offset that a stream's arguments ask for, if they have a valid one.
pub fn initial_offset(arguments: &FieldTable) -> Option<u64> {
    parse_offset(arguments.get(INITIAL_OFFSET_ARGUMENT)?)
}

/// Reads an initial offset. It may be given as text, since JavaScript's numbers lose precision above 2^53.
pub fn parse_offset(value: &FieldValue) -> Option<u64> {
    let number = value.as_int().or_else(|| value.as_str()?.parse::<i64>().ok())?;
    u64::try_from(number).ok().filter(|offset| *offset <= MAX_INITIAL_OFFSET)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_shortens_only_the_segments_that_retention_can_delete() {
        let plain = stream_config(&FieldTable::new(), &Definition::new());
        let segment = |config| stream_config_under_quota(config, 25_600_000_000).segment_bytes;

        assert_eq!(segment(plain), DEFAULT_SEGMENT_BYTES);
        assert_eq!(segment(StreamConfig { max_age_ms: Some(1), ..plain }), 100_000_000);
        assert_eq!(segment(StreamConfig { max_bytes: Some(1), ..plain }), SMALL_SEGMENT_BYTES);
        assert_eq!(segment(StreamConfig { max_bytes: Some(1), segment_bytes: 1000, ..plain }), 1000);
    }
}
