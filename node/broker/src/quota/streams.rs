//! Keeps a stream's oversized segment from blocking its virtual host for good.
//!
//! A segment from before the quota, or one with a very large message, can exceed the quota by itself. Retention deletes
//! it only after further publishes, so its excess must not block those.

use warren_env::time::wall_ms;
use warren_proto::ids::GroupId;

use crate::node::Broker;

/// What the stream would hold at most if all its segments had their present size. `None` if retention sets no bound.
pub(super) fn max_charge(broker: &Broker, group: GroupId) -> Option<u64> {
    let config = broker.metadata.stream_config(group)?;
    let extent = broker.hosts.streams.local_status(group)?.extent?;

    let idle_ms = wall_ms().saturating_sub(extent.last_timestamp_ms);
    let has_expired = config.max_age_ms.is_some_and(|max_age_ms| idle_ms >= max_age_ms);
    let retained = if has_expired { 0 } else { config.max_bytes? };
    Some(retained.saturating_add(config.segment_bytes))
}
